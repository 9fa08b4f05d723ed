//! Lists a store, object by object. A month has half a million objects, so each caller keeps only what it needs.

use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use futures_util::StreamExt as _;
use object_store::ObjectStore as _;
use tokio::sync::mpsc;

use super::Store;
use crate::catalog::CatalogBuilder;
use crate::listed::{Listed, Stamp, is_hidden};
use crate::name::{ChainId, Name};
use crate::{Catalog, Result, blocking};

/// The number of names that are passed on together, and the size of a cloud's message with as many names.
const PAGE_NAMES: usize = 1000;
pub(super) const PAGE_BYTES: usize = 400 * PAGE_NAMES;

impl Store {
    /// Lists the backup. No object is read, so this needs no key.
    ///
    /// # Errors
    /// The store failed.
    pub async fn catalog(&self) -> Result<Catalog> {
        let first = self.catalog_until(i64::MAX).await?;
        if first.problems().is_empty() {
            return Ok(first);
        }
        // A listing is not atomic: it may have a new object and lack the one before. The next listing has that one.
        let newest = first.objects().map(|object| object.name.until).max().unwrap_or(i64::MAX);
        drop(first);
        self.catalog_until(newest).await
    }

    async fn catalog_until(&self, time: i64) -> Result<Catalog> {
        let mut builder = CatalogBuilder::default();
        let add = |listed| match listed {
            Listed::Object { object, .. } if object.name.until > time => {}
            listed => builder.add(listed),
        };
        self.list(None, add).await?;
        Ok(builder.finish())
    }

    /// A catalog with all snapshots, but with only the first and the last segments of each chain.
    pub(crate) async fn outline(&self) -> Result<Catalog> {
        let mut builder = CatalogBuilder::default();
        self.list(None, |listed| builder.add_to_outline(listed)).await?;
        Ok(builder.finish())
    }

    /// The cluster id of each chain.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub async fn clusters(&self) -> Result<Vec<u64>> {
        Ok(self.chains().await?.iter().map(|chain| chain.cluster).collect())
    }

    /// The chains, without a look at their objects.
    pub(crate) async fn chains(&self) -> Result<Vec<ChainId>> {
        if let Some(directory) = self.directory.clone() {
            let ids = move || {
                Ok(entries(&directory)?.flatten().filter_map(|entry| ChainId::parse(&entry.0)).collect())
            };
            return blocking(ids).await.map_err(|error: io::Error| self.failed("list", &error));
        }
        let listing = self.within(PAGE_BYTES, self.objects.list_with_delimiter(None)).await?;
        let folders = listing.map_err(|error| self.failed("list", &error))?.common_prefixes;
        Ok(folders.iter().filter_map(|folder| ChainId::parse(folder.as_ref())).collect())
    }

    /// Visits everything, or the objects of one chain that start at a revision or later, in no order.
    pub(crate) async fn list(
        &self,
        part: Option<(ChainId, i64)>,
        mut visit: impl FnMut(Listed),
    ) -> Result<()> {
        let part = part.map(|(chain, start)| (chain.directory(), format!("{start:012}")));
        if let Some(root) = self.directory.clone() {
            let (sender, mut pages) = mpsc::channel(1);
            let read = blocking(move || {
                let (folder, first) = part.map(|(folder, first)| (folder + "/", first)).unwrap_or_default();
                walk(&root, &folder, &first, &sender)
            });
            let receive = async {
                while let Some(page) = pages.recv().await {
                    page.into_iter().for_each(&mut visit);
                }
            };
            return tokio::join!(read, receive).0.map_err(|error| self.failed("list", &error));
        }
        let mut listing = match part {
            Some((folder, first)) => self
                .objects
                .list_with_offset(Some(&folder.as_str().into()), &format!("{folder}/{first}").into()),
            None => self.objects.list(None),
        };
        while let Some(meta) = self.within(PAGE_BYTES, listing.next()).await? {
            let meta = meta.map_err(|error| self.failed("list", &error))?;
            let written = meta.last_modified.timestamp_millis();
            let stamp = Stamp::of_tag(meta.size, meta.e_tag.as_deref());
            Listed::new(meta.location.into(), meta.size, written, stamp).into_iter().for_each(&mut visit);
        }
        Ok(())
    }
}

/// The entries of a directory with their names. The retention may have deleted the directory.
fn entries(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<(String, DirEntry)>> + use<>> {
    let named = |entry: DirEntry| (entry.file_name().to_string_lossy().into_owned(), entry);
    Ok(existing(fs::read_dir(directory))?.into_iter().flatten().map(move |entry| entry.map(named)))
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Sends the files of a folder from the name `first` on. object_store would fail at a foreign folder that it cannot read.
fn walk(root: &Path, folder: &str, first: &str, pages: &mpsc::Sender<Vec<Listed>>) -> io::Result<()> {
    let send = |page| pages.blocking_send(page).map_err(|_| io::Error::from(ErrorKind::Interrupted));
    let mut page = Vec::new();
    for entry in entries(&root.join(folder))? {
        let (name, entry) = entry?;
        if name.as_str() < first || is_hidden(&name) {
            continue;
        }
        let is_foreign =
            || ChainId::parse(&name).is_none() && Name::parse(&format!("{folder}{name}")).is_none();
        let added = existing(fs::metadata(entry.path())).and_then(|metadata| {
            let Some(metadata) = metadata else { return Ok(()) };
            if metadata.is_dir() && folder.is_empty() {
                return walk(root, &format!("{name}/"), "", pages);
            }
            let written =
                metadata.mtime().saturating_mul(1000).saturating_add(metadata.mtime_nsec() / 1_000_000);
            let stamp = Stamp::of_file(metadata.len(), &metadata);
            page.extend(Listed::new(format!("{folder}{name}"), metadata.len(), written, stamp));
            Ok(())
        });
        if added.is_err() && !is_foreign() {
            added.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        }
        if page.len() == PAGE_NAMES {
            send(std::mem::take(&mut page))?;
        }
    }
    send(page)
}
