//! Locations as people type them.

use super::cloud::{Bucket, is_plain_name};
use crate::{Error, Result};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place<'a> {
    Directory(&'a str),
    Cloud(Bucket<'a>),
}

impl<'a> Place<'a> {
    pub(super) fn parse(location: &'a str) -> Result<Self> {
        let is_scheme =
            |word: &str| !word.is_empty() && word.chars().all(|letter| letter.is_ascii_alphanumeric());
        let place = match location.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) {
            None => Some(Self::Directory(location)),
            Some(("file", rest)) => rest.strip_prefix("//").map(Self::Directory),
            Some((scheme @ ("s3" | "gs" | "az"), rest)) => bucket(scheme, rest).map(Self::Cloud),
            Some(_) => None,
        };
        place.filter(|place| *place != Self::Directory("")).ok_or_else(|| invalid(location))
    }

    /// Reads a location for writing. A mistyped URL, another host, or a word that no shell has expanded must not become
    /// a directory below the working directory.
    pub(super) fn parse_strictly(location: &'a str) -> Result<Self> {
        let place = Self::parse(location)?;
        let is_doubtful = |path: &str| {
            let (first, rest) = path.split_once('/').unwrap_or((path, ""));
            let is_scheme =
                ["s3", "s3a", "gs", "gcs", "az", "file", "http", "https"].contains(&&*first.to_lowercase());
            first.contains([':', ';', '"', '\'', '\\', '$'])
                || first.starts_with('~')
                || (is_scheme && rest.starts_with(['/', ':']))
        };
        match location.trim() != location || matches!(place, Self::Directory(path) if is_doubtful(path)) {
            true => Err(invalid(location)),
            false => Ok(place),
        }
    }
}

/// Whether a prefix ends with a query that has a credential, such as a SAS token. It would become a part of each name.
fn has_credential(prefix: &str) -> bool {
    let query = prefix.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
    let mut names = query.split('&').filter_map(|pair| Some(pair.split_once('=')?.0));
    names.any(|name| {
        ["sig", "token", "secret", "key", "pass", "credential"].iter().any(|word| name.contains(word))
    })
}

/// Whether a text may be a URL with a user or a query, or a connection string.
pub(super) fn may_have_secret(location: &str) -> bool {
    let is_bucket = |(scheme, rest)| matches!(scheme, "s3" | "gs" | "az") && bucket(scheme, rest).is_some();
    if location.starts_with('/')
        || location.starts_with("./")
        || location.split_once(':').is_some_and(is_bucket)
    {
        return false;
    }
    location.contains(['@', '?', '=', '#']) || location.split(':').skip(1).any(|rest| !rest.starts_with('/'))
}

/// `rest` follows the colon.
fn bucket<'a>(scheme: &'a str, rest: &'a str) -> Option<Bucket<'a>> {
    let rest = rest.strip_prefix("//")?;
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    (is_plain_name(name) && !has_credential(prefix)).then_some(Bucket { scheme, name, prefix })
}

fn invalid(location: &str) -> Error {
    let (what, credentials) = match may_have_secret(location) {
        true => (
            "the given text".to_owned(),
            ". Credentials belong into the variables AWS_*, GOOGLE_* or AZURE_*",
        ),
        false => (format!("{location:?}"), ""),
    };
    Error::Invalid(format!(
        "{what} is not a location; write /DIRECTORY, ./DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
         az://CONTAINER/PREFIX, and the address of an S3 server into AWS_ENDPOINT_URL{credentials}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_known_url() {
        let read = |text| Place::parse_strictly(text).ok();
        for path in ["backups/a:b", "./host:/b", "/var//b", "s3/b", "my backups"] {
            assert_eq!(read(path), Some(Place::Directory(path)));
        }
        assert_eq!(read("file:///var/b"), Some(Place::Directory("/var/b")));
        assert_eq!(read("s3://b/x/y"), Some(Place::Cloud(Bucket { scheme: "s3", name: "b", prefix: "x/y" })));
        assert_eq!(read("az://b"), Some(Place::Cloud(Bucket { scheme: "az", name: "b", prefix: "" })));
        let refused = "|s3://|s3:/b|s3:b|S3://b|https://host/b|gs:///x|file://| s3://b|s3://b/x\n|\"s3://b\"|'/var/b'|\
                       s3//b|s3;//b|s3+http://b|s3://a b/x|s3://host:9000/b|10.0.0.1:/b|ann@host:b|~/b|${BACKUP}";
        for text in refused.split('|') {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn a_location_without_a_secret_is_shown() {
        for text in ["/mnt/a@b:c", "./a=b", "store", "s3:/b", "s3://b/env=prod/ann@x?region=eu", "${BACKUP}"]
        {
            assert!(!may_have_secret(text), "{text}");
        }
    }
}
