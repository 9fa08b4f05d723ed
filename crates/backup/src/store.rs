//! The place of a backup: a directory, or a prefix in S3, Google Cloud Storage or Azure Blob Storage.

mod ca_bundle;
mod cloud;
mod ends;
mod listing;
mod place;
mod privacy;
pub(crate) mod responses;
mod secrets;

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _, PutResult};

use self::place::Place;
use crate::listed::Stamp;
use crate::name::{Name, Object};
use crate::seal::{self, Opener, Sealer};
use crate::segment::Segment;
use crate::{Backup, Error, Result, blocking};

/// Large objects are read and written in parts of this size, so that each request ends within its timeout.
const PART_BYTES: usize = 8 << 20;
/// S3 and Google Cloud Storage take 10,000 parts. The rest is for what sealing adds.
const PARTS_MAX: u64 = 9000;
/// A request to a cloud may take this long, and the time that its bytes need on the slowest link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const SLOWEST_BYTES_PER_SECOND: u64 = 16_000;
/// A file that a directory store has not finished after this time belongs to a killed process.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The place of a backup. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The client for writes, once the bucket has demanded checksums. Some servers refuse them.
    with_checksums: Arc<OnceLock<Arc<dyn ObjectStore>>>,
    location: Arc<str>,
    directory: Option<PathBuf>,
    /// The absolute path of the directory, if the objects that are written there are not encrypted.
    plain_directory: Option<PathBuf>,
}

impl Store {
    /// Opens a directory, or `s3://`, `gs://` or `az://` with a bucket and a prefix. The variables `AWS_*`, `GOOGLE_*`
    /// and `AZURE_*` give credentials and endpoints. Without credentials, requests use the identity of the cloud
    /// instance.
    ///
    /// # Errors
    /// The location is invalid, or the directory does not exist.
    pub fn open(location: &str) -> Result<Self> {
        let invalid = |error: &dyn std::error::Error| {
            Error::Invalid(format!("cannot open {}: {}", Self::printable(location), causes(error)))
        };
        let (objects, directory): (Arc<dyn ObjectStore>, _) = match Place::parse(location)? {
            Place::Directory(path) => {
                fs::read_dir(path).map_err(|error| invalid(&error))?;
                let files = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(&error))?;
                (Arc::new(files.with_fsync(true).with_automatic_cleanup(true)), Some(path.into()))
            }
            Place::Cloud(bucket) => (bucket.open(false).map_err(|error| invalid(&*error))?, None),
        };
        Ok(Self::new(objects, location, directory))
    }

    fn new(objects: Arc<dyn ObjectStore>, location: &str, directory: Option<PathBuf>) -> Self {
        let location = location.into();
        let with_checksums = Arc::default();
        Self { objects, with_checksums, location, directory, plain_directory: None }
    }

    /// A location for a message. Words replace it if it may have a password or a token.
    #[must_use]
    pub fn printable(location: &str) -> &str {
        if place::may_have_secret(location) { "the location" } else { location }
    }

    /// Like [`open`](Self::open), but creates a missing directory, which only its owner can read.
    ///
    /// # Errors
    /// The location is invalid, or the directory cannot be created.
    pub fn create(location: &str) -> Result<Self> {
        if let Place::Directory(path) = Place::parse_strictly(location)? {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            let synced = created.and_then(|()| File::open(format!("{path}/.."))?.sync_all());
            // The parent of an existing directory may be closed to this user.
            if let Err(error) = synced
                && fs::read_dir(path).is_err()
            {
                return Err(Error::io(format!("cannot create {}", Self::printable(path)))(error));
            }
        }
        Self::open(location)
    }

    /// The directory that a location names; `None` for a cloud. It touches neither.
    ///
    /// # Errors
    /// [`create`](Self::create) would reject the location as invalid.
    pub fn directory_in(location: &str) -> Result<Option<&str>> {
        Ok(match Place::parse_strictly(location)? {
            Place::Directory(path) => Some(path),
            Place::Cloud(_) => None,
        })
    }

    /// The absolute path of the directory; `None` for a cloud.
    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        self.directory.as_ref()?.canonicalize().ok()
    }

    pub(crate) fn location(&self) -> &str {
        Self::printable(&self.location)
    }

    /// Limits the time of a request that carries this many bytes.
    async fn within<T>(&self, bytes: usize, request: impl Future<Output = T>) -> Result<T> {
        if self.directory.is_some() {
            return Ok(request.await);
        }
        let limit = REQUEST_TIMEOUT + Duration::from_secs(bytes as u64 / SLOWEST_BYTES_PER_SECOND);
        let late = |_| Error::Store(format!("{} has not responded within {limit:?}", self.location()));
        tokio::time::timeout(limit, request).await.map_err(late)
    }

    fn writer(&self) -> &Arc<dyn ObjectStore> {
        self.with_checksums.get().unwrap_or(&self.objects)
    }

    async fn send<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        self.within(bytes, request).await?.map_err(|error| self.failed("write to", &error))
    }

    /// Turns checksums on if a write has failed without one, as in a bucket with Object Lock. Returns whether it did.
    pub(crate) fn adapt_to(&self, error: &Error) -> bool {
        let Ok(Place::Cloud(bucket)) = Place::parse(&self.location) else { return false };
        error.to_string().to_lowercase().contains("content-md5")
            && bucket.open(true).is_ok_and(|objects| self.with_checksums.set(objects).is_ok())
    }

    pub(crate) async fn put(&self, name: &Name, object: Bytes) -> Result<Stamp> {
        let bytes = object.len();
        self.prepare_folder(name.chain).await?;
        let result = self.send(bytes, self.writer().put(&path(name), object.into())).await?;
        Ok(self.stamp(name, bytes as u64, &result).await)
    }

    /// The stamp that listings will have for an object that was just written.
    async fn stamp(&self, name: &Name, bytes: u64, result: &PutResult) -> Stamp {
        let file = self.directory.as_ref().map(|directory| directory.join(name.to_string()));
        let metadata = blocking(|| fs::metadata(file?).ok()).await;
        metadata.map_or_else(
            || Stamp::of_tag(bytes, result.e_tag.as_deref()),
            |file| Stamp::of_file(bytes, &file),
        )
    }

    /// Deletes objects. Another `run` may have deleted them already.
    pub(crate) async fn delete(&self, names: Vec<Name>) -> Result<()> {
        let mut results = self.objects.delete_stream(stream::iter(names).map(|name| Ok(path(&name))).boxed());
        while let Some(result) = self.within(listing::PAGE_BYTES, results.next()).await? {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("delete in", &error)),
            }
        }
        Ok(())
    }

    /// Deletes the unfinished files `NAME#NUMBER` of killed processes from a directory. Listings do not show them.
    pub(crate) fn delete_abandoned(&self) {
        let entries =
            |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let Some(directory) = &self.directory else { return };
        for file in entries(directory.clone()).flat_map(entries) {
            let name = file.strip_prefix(directory).ok().and_then(|name| name.to_str()?.split_once('#'));
            let age = || file.metadata().ok()?.modified().ok()?.elapsed().ok();
            if name.is_some_and(|(name, _)| Name::parse(name).is_some()) && age() > Some(ABANDONED_AFTER) {
                drop(fs::remove_file(&file));
            }
        }
    }

    /// The id of the key that the header of an object names. A damaged or deleted object names none.
    pub(crate) async fn key_of(&self, object: &Object) -> Result<Option<u64>> {
        match self.get(object, 0, seal::HEADER_BYTES).await {
            Err(Error::Broken { .. }) => Ok(None),
            header => Ok(seal::key_id(&header?)),
        }
    }

    async fn get(&self, object: &Object, offset: u64, bytes_max: usize) -> Result<Bytes> {
        let name = object.name;
        let end = object.bytes.min(offset + bytes_max as u64);
        if offset == end {
            return Ok(Bytes::new());
        }
        let path = path(&name);
        let bytes = usize::try_from(end - offset).unwrap_or(bytes_max);
        let request = || self.within(bytes, self.objects.get_range(&path, offset..end));
        // A restore has thousands of requests, so one connection that hangs must not end it.
        let response = match request().await {
            Ok(response) => response,
            Err(_) => request().await?,
        };
        response.map_err(|error| match error {
            object_store::Error::NotFound { .. } => {
                Error::broken(format!("{name} was deleted while it was read"))
            }
            error => self.failed(&format!("read {name} from"), &error),
        })
    }

    fn failed(&self, verb: &str, error: &dyn std::error::Error) -> Error {
        Error::Store(format!("cannot {verb} {}: {}", self.location(), causes(error)))
    }
}

impl Backup {
    /// Reads and checks an object, and writes its contents. `show` gets the number of bytes read.
    pub(crate) async fn download<W: Write + Send + 'static>(
        &self,
        object: &Object,
        sink: W,
        show: impl Fn(u64),
    ) -> Result<W> {
        let first = self.store.get(object, 0, PART_BYTES).await?;
        let mut opener = Opener::new(&self.keys, &object.name.to_string(), &first, sink)?;
        for offset in (0..object.bytes).step_by(PART_BYTES).skip(1) {
            show(offset);
            let part = self.store.get(object, offset, PART_BYTES).await?;
            opener = blocking(move || opener.push(&part).map(|()| opener)).await?;
        }
        blocking(|| opener.finish()).await
    }

    pub(crate) async fn segment(&self, object: &Object) -> Result<Segment> {
        Segment::new(object.name, self.download(object, Vec::new(), |_| {}).await?.into())
    }

    /// Saves a file as an object, and returns its size and stamp. The object appears only when it is complete.
    pub(crate) async fn upload(&self, name: &Name, file: &Arc<File>) -> Result<(u64, Stamp)> {
        let store = &self.store;
        let length = file.metadata().map_err(self.temp_error())?.len();
        let part_bytes = part_bytes(length);
        store.prepare_folder(name.chain).await?;
        let mut sealer = Sealer::new(&self.keys, &name.to_string());
        let mut pending = Vec::new();
        let mut offset = 0;
        let mut size = 0;
        let mut parts: Option<Box<dyn MultipartUpload>> = None;
        let result = async {
            while offset < length {
                self.show("saving the snapshot", offset, length);
                let mut piece =
                    vec![0; usize::try_from(length - offset).unwrap_or(usize::MAX).min(PART_BYTES)];
                let file = Arc::clone(file);
                let at = offset;
                let sealed = &mut pending;
                offset += piece.len() as u64;
                let is_last = offset == length;
                let seal = move || {
                    file.read_exact_at(&mut piece, at).map(|()| (sealer.push(&piece, is_last), sealer))
                };
                let bytes;
                (bytes, sealer) = blocking(seal).await.map_err(self.temp_error())?;
                size += bytes.len() as u64;
                sealed.extend(bytes);
                // Some stores demand that all parts but the last have the same size.
                while pending.len() > part_bytes {
                    let upload = match &mut parts {
                        Some(upload) => upload,
                        None => parts.insert(store.send(0, store.writer().put_multipart(&path(name))).await?),
                    };
                    let rest = pending.split_off(part_bytes);
                    store
                        .send(part_bytes, upload.put_part(std::mem::replace(&mut pending, rest).into()))
                        .await?;
                }
            }
            let Some(upload) = &mut parts else { return self.store.put(name, pending.into()).await };
            store.send(pending.len(), upload.put_part(pending.into())).await?;
            let result = store.send(part_bytes, upload.complete()).await?;
            Ok(store.stamp(name, size, &result).await)
        }
        .await;
        if let (Err(_), Some(upload)) = (&result, &mut parts) {
            drop(store.send(0, upload.abort()).await);
        }
        result.map(|stamp| (size, stamp))
    }
}

/// The size of the parts in which a file of this length is uploaded.
fn part_bytes(length: u64) -> usize {
    usize::try_from(length.div_ceil(PARTS_MAX).next_multiple_of(1 << 20))
        .unwrap_or(usize::MAX)
        .max(PART_BYTES)
}

fn path(name: &Name) -> Path {
    Path::from(name.to_string())
}

/// The text of an error, with the causes that the text does not include, and without secrets.
fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        source = cause.source();
    }
    secrets::hide(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a snapshot above 78 GiB had more parts than S3 takes.
    #[test]
    fn only_a_very_large_file_has_larger_parts() {
        assert_eq!([0, 70 << 30].map(part_bytes), [PART_BYTES; 2]);
        for length in [78 << 30, 100 << 30, 4 << 40] {
            assert!(length + length / 10 < 10_000 * part_bytes(length) as u64, "{length}");
        }
    }

    /// Regression: each request had 30 s, so a slow link never carried a part.
    #[tokio::test(start_paused = true)]
    async fn the_timeout_of_a_request_grows_with_its_size() {
        let objects = Arc::new(object_store::memory::InMemory::new());
        let store = Store::new(objects, "memory", None);
        let slow = || tokio::time::sleep(Duration::from_secs(300));
        assert!(store.within(PART_BYTES, slow()).await.is_ok() && store.within(1000, slow()).await.is_err());
    }
}
