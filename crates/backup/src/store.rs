//! The place of a backup: a directory, or a prefix in S3, Google Cloud Storage or Azure Blob Storage.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _, RetryConfig};

use crate::name::{Name, Object};
use crate::seal::{Opener, Sealer};
use crate::segment::Segment;
use crate::{Backup, Catalog, Error, Result, blocking};

/// Large objects are read and written in parts of this size, so that each request ends within its timeout.
const PART_BYTES: usize = 8 << 20;
/// A file that a directory store has not finished after this time belongs to a killed process.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The place of a backup. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    location: Arc<str>,
    directory: Option<PathBuf>,
}

impl Store {
    /// Opens a directory, or `s3://`, `gs://` or `az://` with a bucket and a prefix. The variables `AWS_*`, `GOOGLE_*`
    /// and `AZURE_*` give credentials and endpoints. Without credentials, requests use those of the cloud's machine.
    ///
    /// # Errors
    /// The location is invalid, or the directory does not exist.
    pub fn open(location: &str) -> Result<Self> {
        let invalid = |error: &dyn std::error::Error| {
            Error::Invalid(format!("cannot open {location}: {}", causes(error)))
        };
        let (objects, directory): (Arc<dyn ObjectStore>, _) = match Place::parse(location)? {
            Place::Directory(path) => {
                fs::read_dir(path).map_err(|error| invalid(&error))?;
                let files = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(&error))?;
                (Arc::new(files.with_fsync(true).with_automatic_cleanup(true)), Some(path.into()))
            }
            Place::Cloud { scheme, bucket, prefix } => {
                let prefix = Path::parse(prefix).map_err(|error| invalid(&error))?;
                (
                    Arc::new(PrefixStore::new(
                        cloud(scheme, bucket).map_err(|error| invalid(&error))?,
                        prefix,
                    )),
                    None,
                )
            }
        };
        Ok(Self { objects, location: location.into(), directory })
    }

    /// Like [`open`](Self::open), but creates a missing directory, which only its owner can read.
    ///
    /// # Errors
    /// The location is invalid, or the directory cannot be created.
    pub fn create(location: &str) -> Result<Self> {
        if let Place::Directory(path) = Place::parse(location)? {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            let synced = created.and_then(|()| File::open(format!("{path}/.."))?.sync_all());
            // The parent of an existing directory may be closed to this user.
            if let Err(error) = synced
                && fs::read_dir(path).is_err()
            {
                return Err(Error::io(format!("cannot create {path}"))(error));
            }
        }
        Self::open(location)
    }

    /// Lists the backup. No object is read, so this needs no key.
    ///
    /// # Errors
    /// The store failed.
    pub async fn catalog(&self) -> Result<Catalog> {
        let first = Catalog::new(self.list().await?);
        if first.problems().is_empty() {
            return Ok(first);
        }
        // A listing is not atomic: it may have a new object and lack the one before. The next listing has that one.
        let newest = first.objects().map(|object| object.name.until).max().unwrap_or(i64::MAX);
        let mut listing = self.list().await?;
        listing.retain(|(name, _)| Name::parse(name).is_none_or(|name| name.until <= newest));
        Ok(Catalog::new(listing))
    }

    async fn list(&self) -> Result<Vec<(String, u64)>> {
        let listing = self.objects.list(None).map_ok(|meta| (meta.location.to_string(), meta.size));
        listing.try_collect().await.map_err(|error| self.failed("list", &error))
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    pub(crate) async fn put(&self, name: &Name, object: Bytes) -> Result<()> {
        let put = self.objects.put(&path(name), object.into()).await;
        put.map(drop).map_err(|error| self.failed("write to", &error))
    }

    /// Deletes objects. Another `run` may have deleted them already.
    pub(crate) async fn delete(&self, names: &[Name]) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(path(name))).collect();
        let mut results = self.objects.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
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

    async fn get(&self, object: &Object, offset: u64) -> Result<Bytes> {
        let (name, end) = (object.name, object.bytes.min(offset + PART_BYTES as u64));
        if offset == end {
            return Ok(Bytes::new());
        }
        self.objects.get_range(&path(&name), offset..end).await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => {
                Error::broken(format!("{name} was deleted while it was read"))
            }
            error => self.failed(&format!("read {name} from"), &error),
        })
    }

    fn failed(&self, verb: &str, error: &object_store::Error) -> Error {
        Error::Store(format!("cannot {verb} {}: {}", self.location, causes(error)))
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
        let first = self.store.get(object, 0).await?;
        let mut opener = Opener::new(&self.keys, &object.name.to_string(), &first, sink)?;
        for offset in (0..object.bytes).step_by(PART_BYTES).skip(1) {
            show(offset);
            let part = self.store.get(object, offset).await?;
            opener = blocking(move || opener.push(&part).map(|()| opener)).await?;
        }
        blocking(|| opener.finish()).await
    }

    pub(crate) async fn segment(&self, object: &Object) -> Result<Segment> {
        Segment::new(object.name, self.download(object, Vec::new(), |_| {}).await?.into())
    }

    /// Saves a file as an object, and returns the object's size. The object appears only when it is complete.
    pub(crate) async fn upload(&self, name: &Name, file: &Arc<File>) -> Result<u64> {
        let failed = |error| self.store.failed("write to", &error);
        let length = file.metadata().map_err(self.temp_error())?.len();
        let mut sealer = Sealer::new(&self.keys, &name.to_string());
        let (mut pending, mut offset, mut size) = (Vec::new(), 0, 0);
        let mut parts: Option<Box<dyn MultipartUpload>> = None;
        let result = async {
            while offset < length {
                let mut piece =
                    vec![0; usize::try_from(length - offset).unwrap_or(usize::MAX).min(PART_BYTES)];
                let (file, at, sealed) = (Arc::clone(file), offset, &mut pending);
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
                while pending.len() > PART_BYTES {
                    let upload = match &mut parts {
                        Some(upload) => upload,
                        None => {
                            parts.insert(self.store.objects.put_multipart(&path(name)).await.map_err(failed)?)
                        }
                    };
                    let rest = pending.split_off(PART_BYTES);
                    upload.put_part(std::mem::replace(&mut pending, rest).into()).await.map_err(failed)?;
                }
            }
            let Some(upload) = &mut parts else { return self.store.put(name, pending.into()).await };
            upload.put_part(pending.into()).await.map_err(failed)?;
            upload.complete().await.map(drop).map_err(failed)
        }
        .await;
        if let (Err(_), Some(upload)) = (&result, &mut parts) {
            drop(upload.abort().await);
        }
        result.map(|()| size)
    }
}

fn path(name: &Name) -> Path {
    Path::from(name.to_string())
}

/// The text of an error, with the causes that the text does not include.
fn causes(error: &dyn std::error::Error) -> String {
    let (mut text, mut source) = (error.to_string(), error.source());
    while let Some(cause) = source {
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        source = cause.source();
    }
    text
}

#[derive(Debug, PartialEq, Eq)]
enum Place<'a> {
    Directory(&'a str),
    Cloud { scheme: &'a str, bucket: &'a str, prefix: &'a str },
}

impl<'a> Place<'a> {
    fn parse(location: &'a str) -> Result<Self> {
        // A mistyped URL must not become a directory.
        let is_scheme =
            |word: &str| !word.is_empty() && word.chars().all(|letter| letter.is_ascii_alphanumeric());
        let place = match location.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) {
            None => Some(Self::Directory(location)),
            Some(("file", rest)) => rest.strip_prefix("//").map(Self::Directory),
            Some((scheme @ ("s3" | "gs" | "az"), rest)) => rest.strip_prefix("//").map(|rest| {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                Self::Cloud { scheme, bucket, prefix }
            }),
            Some(_) => None,
        };
        place.filter(|place| !matches!(place, Self::Directory("") | Self::Cloud { bucket: "", .. })).ok_or_else(|| {
            Error::Invalid(format!(
                "{location:?} is not a location; write a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                 az://CONTAINER/PREFIX, and the address of an S3 server into AWS_ENDPOINT_URL"
            ))
        })
    }
}

fn cloud(scheme: &str, bucket: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    // reqwest needs a default. If the process has one, it stays.
    drop(tokio_rustls::rustls::crypto::ring::default_provider().install_default());
    // `run` repeats requests itself and reports each failure, and the other commands should not hang.
    let retry =
        RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(60), ..RetryConfig::default() };
    Ok(match scheme {
        "s3" => {
            let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
            let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
            if endpoints
                .iter()
                .filter_map(|key| builder.get_config_value(key))
                .any(|url| url.starts_with("http://"))
            {
                builder = builder.with_allow_http(true);
            }
            Arc::new(builder.build()?)
        }
        "gs" => Arc::new(
            GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry).build()?,
        ),
        _ => {
            Arc::new(MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry).build()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_known_url() {
        let read = |text| Place::parse(text).ok();
        assert_eq!(read("backups/a:b"), Some(Place::Directory("backups/a:b")));
        assert_eq!(read("file:///var/b"), Some(Place::Directory("/var/b")));
        assert_eq!(read("s3://b/x/y"), Some(Place::Cloud { scheme: "s3", bucket: "b", prefix: "x/y" }));
        assert_eq!(read("az://b"), Some(Place::Cloud { scheme: "az", bucket: "b", prefix: "" }));
        for text in ["", "s3://", "s3:/b", "s3:b", "S3://b", "https://host/b", "gs:///x", "file://"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
