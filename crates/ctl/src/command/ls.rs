//! `ls`: one level of keys. A prefix that runs past the end of a page is counted by the server, and then skipped.

mod page_size;

use api::etcdrs::v1::UsageRequest;
use api::mvccpb::KeyValue;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mvcc::{RangeOptions, end_of_level};
use serde_json::json;

use self::page_size::{PageSize, SMALL};
use super::du::{SEPARATOR, is_json, request};
use super::{Command, Invocation};
use crate::failure::Result;
use crate::flags::Flag;
use crate::go::printable;
use crate::output::out;

pub(super) static COMMAND: Command =
    Command::new("ls", "[options] [prefix]", "Lists one level of keys", run!(run))
        .long(
            "Lists the keys and prefixes one level below a prefix such as /app/. A prefix\n\
         shows the number of its keys, and a key shows a dash. In JSON, names are base64.",
        )
        .flags(&[Flag::string("separator", SEPARATOR, "the text that ends a level")]);

async fn run(invocation: Invocation) -> Result {
    let UsageRequest { prefix, separator, .. } = request(&invocation, "ls")?;
    let (session, _) = invocation.session()?;
    let is_json = is_json(&session, "ls")?;
    let client = session.connect().await?;
    let level =
        |kv: &KeyValue| end_of_level(&kv.key, prefix.len(), &separator).map(|end| kv.key.slice(..end));
    let RangeOptions { key, range_end, .. } = RangeOptions::prefix(prefix.clone());
    let mut from = Some(if key.is_empty() { vec![0] } else { key.into() });
    let mut limit = SMALL;
    let mut is_etcd = None;
    let mut is_first = true;
    while let Some(first) = from.take() {
        // The current revision is the cheapest, and no compaction interrupts it.
        let get = client.get(first).range_end(range_end.clone()).keys_only();
        let get = get.limit(i64::try_from(limit).expect("a page is small"));
        let page = session.while_responding(&client, "reading", get).await?;
        from = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        let mut groups =
            page.kvs.chunk_by(|a, b| level(a).is_some_and(|name| b.key.starts_with(&name))).peekable();
        let mut text = String::new();
        let mut last_keys = 0;
        let mut skipped = 0;
        while let Some(group) = groups.next() {
            let level = level(&group[0]);
            let mut keys = group.len();
            if let Some(level) = level.as_ref().filter(|_| groups.peek().is_none() && page.more) {
                let counted = session.within(client.get(level.clone()).prefix().count_only()).await?;
                keys = usize::try_from(counted.count).unwrap_or_default();
                last_keys = keys;
                skipped = keys.saturating_sub(group.len());
                let behind = RangeOptions::prefix(level.clone()).range_end;
                from = (behind != range_end).then(|| behind.into());
            }
            let name = level.as_ref().unwrap_or(&group[0].key);
            text += &if is_json {
                let before = if std::mem::take(&mut is_first) { '[' } else { ',' };
                format!(
                    "{before}{}",
                    json!({ "prefix": BASE64.encode(name), "is_key": level.is_none(), "keys": keys })
                )
            } else {
                format!(
                    "{:>8}  {}\n",
                    if level.is_some() { keys.to_string() } else { "-".to_owned() },
                    printable(name)
                )
            };
        }
        out(text)?;
        if from.is_some() {
            if is_etcd.is_none() {
                let total = UsageRequest { prefix: prefix.clone(), ..UsageRequest::default() };
                is_etcd = Some(session.within(client.usage(total)).await.is_err());
            }
            let count = usize::try_from(page.count).unwrap_or_default();
            limit = PageSize {
                is_etcd: is_etcd == Some(true),
                remaining: count.saturating_sub(page.kvs.len() + skipped),
                last_keys,
                key_bytes: page.kvs.iter().map(|kv| kv.key.len()).sum::<usize>() / page.kvs.len(),
            }
            .limit();
        }
    }
    if is_json {
        out(if is_first { "[]\n" } else { "]\n" })?;
    }
    Ok(())
}
