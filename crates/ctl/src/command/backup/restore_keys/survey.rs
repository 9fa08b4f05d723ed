//! Reads the selected values once before the first write, and compares those of Kubernetes with the live cluster.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Pages};
use prost::bytes::Bytes;

use super::addresses::{self, Clash};
use super::meanwhile::Meanwhile;
use super::namespace::is_transient;
use super::order::{Node, Order, order};
use super::selection::Selection;
use super::source::Source;
use crate::command::Session;
use crate::command::backup::counted;
use crate::command::key_range::KeyRange;
use crate::failure::{Failure, Result};
use crate::go::{printable, quote};
use crate::kubernetes::{Address, Object, Root, encryption};
use crate::output::err_line;

/// The number of old keys between two looks at the signals.
const PAGE_KEYS: u16 = 256;
/// The first page of live values. One value mostly settles the question.
const LIVE_PAGE_KEYS: u32 = 16;

#[derive(Default)]
pub(super) struct Survey {
    /// The number of selected keys in the source.
    pub(super) keys: u64,
    /// The keys of the namespaces that need no order: the newer ones, and those that are left out.
    pub(super) unordered: Vec<Bytes>,
    /// The other keys of the namespaces.
    pub(super) order: Order,
    /// The Services whose address another Service has now.
    pub(super) displaced: BTreeSet<Bytes>,
}

/// What the old objects of one resource need.
#[derive(Default)]
struct Resource {
    /// One key for each [`encryption`] of the values.
    encryptions: BTreeMap<Option<String>, Bytes>,
    addresses: BTreeMap<Address, Bytes>,
}

/// The old objects so far.
#[derive(Default)]
struct Objects {
    /// By the prefix of their keys.
    resources: BTreeMap<String, Resource>,
    nodes: Vec<Node>,
    left_out: Vec<Bytes>,
    /// The number of objects in the namespaces that cannot be read, by their resource.
    unreadable: BTreeMap<String, u64>,
    /// The names of the CustomResourceDefinitions that the namespaces need.
    definitions: BTreeSet<String>,
}

impl Survey {
    pub(super) async fn take(
        session: &Session,
        client: &Client,
        selection: &Selection,
        source: &Source,
        meanwhile: &Meanwhile,
    ) -> Result<Self> {
        let mut survey = Self::default();
        let mut objects = Objects::default();
        for mut range in selection.outline() {
            while let page @ [.., last] = &source.keys(&range, PAGE_KEYS)?[..] {
                for key in page.iter().filter(|key| selection.contains(key)) {
                    survey.keys += 1;
                    objects.add(selection, key, &source.get(key)?.unwrap_or_default().value);
                }
                range.start = KeyRange::after(last);
                tokio::task::yield_now().await;
            }
        }
        let mut clashes = Vec::new();
        for (prefix, resource) in std::mem::take(&mut objects.resources) {
            clashes.extend(resource.check(session, client, &prefix).await?);
        }
        survey.displaced = addresses::displaced(clashes, selection, source, meanwhile)?;
        objects.warn(session, client, &selection.root).await?;
        survey.unordered = objects.left_out;
        for key in meanwhile.existed.iter().filter(|key| selection.in_namespace(key).is_some()) {
            survey.unordered.extend(source.get(key)?.is_none().then(|| Bytes::from(key.clone())));
        }
        survey.order = order(&objects.nodes);
        Ok(survey)
    }
}

impl Objects {
    fn add(&mut self, selection: &Selection, key: &Bytes, value: &[u8]) {
        let Some(parts) = selection.root.parse(key).or_else(|| Root::guess(key).parse(key)) else { return };
        let mut object = Object::read(value);
        let encryption = encryption(value);
        let is_in_namespace = selection.in_namespace(key).is_some();
        let is_left_out = (is_in_namespace && is_transient(parts, object.as_ref()))
            || object.as_ref().is_some_and(|object| object.is_terminating);
        if !is_left_out && (object.is_some() || encryption.is_some()) {
            let resource = self.resources.entry(parts.resource_prefix.to_owned()).or_default();
            resource.encryptions.entry(encryption).or_insert_with(|| key.clone());
            let addresses = object.iter_mut().flat_map(|object| std::mem::take(&mut object.addresses));
            resource.addresses.extend(addresses.map(|address| (address, key.clone())));
        }
        if !is_in_namespace {
            return;
        }
        if is_left_out {
            return self.left_out.push(key.clone());
        }
        if object.is_none() {
            *self.unreadable.entry(parts.resource.to_owned()).or_default() += 1;
        }
        if let Some((group, plural)) = parts.resource.split_once('/').filter(|(group, _)| group.contains('.'))
        {
            self.definitions.insert(format!("{plural}.{group}"));
        }
        self.nodes.push(Node::new(key, parts, object));
    }

    async fn warn(&self, session: &Session, client: &Client, root: &Root) -> Result {
        for (resource, count) in &self.unreadable {
            let unknown = match &**resource {
                "namespaces" => "deletion timestamps",
                "services/specs" => "owners and IPs",
                _ => "owners",
            };
            let objects = counted(count, "encrypted object");
            let resource = printable(resource.as_bytes());
            err_line(format!(
                "Note: {resource} has {objects}. The values return intact, but their {unknown} cannot be read."
            ));
        }
        for name in &self.definitions {
            let key = root.join(&format!("apiextensions.k8s.io/customresourcedefinitions/{name}"));
            if session.within(client.get(key).count_only()).await?.count == 0 {
                let name = printable(name.as_bytes());
                err_line(format!(
                    "Warning: Kubernetes shows no {name} until their CustomResourceDefinition is back"
                ));
            }
        }
        Ok(())
    }
}

impl Resource {
    /// Returns the addresses that other Services have now. Fails if no live value shows that the API server can read an
    /// old value, because one such value fails each list of its resource, in all namespaces.
    async fn check(mut self, session: &Session, client: &Client, prefix: &str) -> Result<Vec<Clash>> {
        let mut clashes = Vec::new();
        let mut example = None;
        let mut pages =
            client.get(prefix.to_owned()).prefix().pages(LIVE_PAGE_KEYS).byte_budget(Pages::BYTE_BUDGET);
        let is_plain = self.addresses.is_empty() && self.encryptions.keys().all(Option::is_none);
        while !(self.encryptions.is_empty() && self.addresses.is_empty()) {
            let page = match session.next_page(&mut pages).await {
                // An application may store such JSON too, as a user who can read only its own prefix.
                Err(error) if is_plain && error.is(api::status::PERMISSION_DENIED) => None,
                page => page?,
            };
            let Some(page) = page else { break };
            for live in &page.kvs {
                let encryption = encryption(&live.value);
                self.encryptions.remove(&encryption);
                example = Some(encryption);
                clashes.extend(Clash::list(&self.addresses, live));
            }
        }
        let (Some(live), Some((old, key))) = (example, self.encryptions.pop_first()) else {
            return Ok(clashes);
        };
        let [old, live] = [old, live].map(|provider| provider.unwrap_or_else(|| "identity".to_owned()));
        Err(Failure::error(format!(
            "{} is stored with the encryption {old}, which no live value of {} has; the API server uses {live}. \
             If it cannot read one value, it lists none; nothing was written",
            quote(&key),
            quote(prefix.as_bytes())
        ))
        .with_hint(format!(
            "Make {old} the first provider in the EncryptionConfiguration of all API servers, and create one object of \
             that resource. Then repeat the command."
        )))
    }
}
