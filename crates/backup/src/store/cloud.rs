//! The clients of the clouds, with their settings from the environment.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::ca_bundle::CaBundle;

type OpenError = Box<dyn std::error::Error + Send + Sync>;

/// A prefix in a bucket.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Bucket<'a> {
    pub(super) scheme: &'a str,
    pub(super) name: &'a str,
    pub(super) prefix: &'a str,
}

impl Bucket<'_> {
    pub(super) fn open(&self, with_checksums: bool) -> Result<Arc<dyn ObjectStore>, OpenError> {
        // `run` repeats requests itself and reports each failure, and the other commands should not hang.
        let retry =
            RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(60), ..RetryConfig::default() };
        // The store limits each request by its size.
        let options = ClientOptions::new().with_timeout_disabled();
        // The three builders have the same methods, but no trait.
        macro_rules! configured {
            ($builder:expr, $prefix:literal, $options:expr) => {
                settings($prefix)?.into_iter().fold(
                    $builder.with_client_options($options).with_retry(retry),
                    |builder, (key, value)| builder.with_config(key, value),
                )
            };
        }
        let objects: Arc<dyn ObjectStore> = match self.scheme {
            "s3" => {
                let mut builder = configured!(AmazonS3Builder::new(), "AWS_", options)
                    .with_http_connector(CaBundle::from_env()?);
                let is_http =
                    |key| builder.get_config_value(&key).is_some_and(|url| url.starts_with("http://"));
                if is_http(AmazonS3ConfigKey::Endpoint) || is_http(AmazonS3ConfigKey::S3Endpoint) {
                    builder = builder.with_allow_http(true);
                }
                if with_checksums {
                    builder = builder.with_checksum_algorithm(Checksum::SHA256);
                }
                Arc::new(builder.with_bucket_name(self.name).build()?)
            }
            "gs" => Arc::new(
                configured!(GoogleCloudStorageBuilder::from_env(), "GOOGLE_", options)
                    .with_http_connector(CaBundle::default())
                    .with_bucket_name(self.name)
                    .build()?,
            ),
            _ => Arc::new(
                configured!(MicrosoftAzureBuilder::from_env(), "AZURE_", options)
                    .with_http_connector(CaBundle::default())
                    .with_container_name(self.name)
                    .build()?,
            ),
        };
        Ok(Arc::new(PrefixStore::new(objects, Path::parse(self.prefix)?)))
    }
}

/// The variables with a prefix that a builder knows, without the line end that secrets often have.
fn settings<K: FromStr>(prefix: &str) -> Result<Vec<(K, String)>, String> {
    let known = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        let value = value.to_str()?.trim();
        let key = name.to_ascii_lowercase().parse().ok()?;
        Some(
            fault(name, value)
                .map_or_else(|| Ok((key, value.to_owned())), |fault| Err(format!("{name} {fault}"))),
        )
    });
    known.collect()
}

/// What is wrong with a setting. object_store panics if a value does not fit into a URL or a header.
fn fault(name: &str, value: &str) -> Option<&'static str> {
    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
    if has(&["ENDPOINT", "BASE_URL", "FULL_URI", "AUTHORITY_HOST"]) && !has(&["_USE_"]) {
        let is_url = ["http://", "https://"]
            .iter()
            .filter_map(|scheme| value.strip_prefix(scheme))
            .any(|rest| !rest.starts_with('/'))
            && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte))
            && reqwest::Url::parse(value).is_ok();
        (!is_url).then_some("is not a URL such as https://host:9000")
    } else if has(&["REGION", "ACCOUNT_NAME"]) {
        (!value.is_empty() && !is_plain_name(value))
            .then_some("may have only letters, digits, dots and dashes")
    } else {
        let may_have_lines = has(&["SERVICE_ACCOUNT_KEY", "CERTIFICATE"]);
        (!may_have_lines && value.contains(char::is_control))
            .then_some("has a line break or a control character")
    }
}

pub(super) fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_fit_no_request_are_refused() {
        for url in ["", "host:9000", "http://", "http:///b", "http://a b", "\"http://a\"", "http://a:port"] {
            assert!(fault("AWS_ENDPOINT_URL", url).is_some(), "{url}");
        }
        assert!(fault("AWS_REGION", "EU (Paris)").is_some() && fault("AWS_SESSION_TOKEN", "a\nb").is_some());
        for (name, value) in [
            ("AWS_ENDPOINT_URL_S3", "https://[::1]:9000/s3"),
            ("AZURE_USE_FABRIC_ENDPOINT", "true"),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", "{\n}"),
        ] {
            assert_eq!(fault(name, value), None, "{name}");
        }
    }
}
