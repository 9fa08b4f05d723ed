//! Fuzz target for the command line.

pub use super::file::fuzzing::file;
use super::value::duration;
use super::{Parsed, parse};
use crate::url::Url;

/// Parses the lines as arguments. Lines of the form `ETCD_X=Y` are environment variables. Each line is also
/// parsed as a duration and as a URL.
pub fn flags(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut args = Vec::new();
    let mut environment = Vec::new();
    for word in text.lines() {
        match word.split_once('=') {
            Some((name, value)) if name.starts_with("ETCD_") => {
                environment.push((name.to_owned(), value.to_owned()));
            }
            _ => args.push(word.to_owned()),
        }
        drop(duration(word));
        if let Ok(url) = Url::parse(word) {
            assert_eq!(Url::parse(&url.to_string()).ok().as_ref(), Some(&url));
            drop(url.address());
        }
    }
    if let Ok(Parsed::Config(config, _)) = parse(args.into_iter(), &environment) {
        assert!(config.check().is_ok(), "an accepted configuration is valid");
        assert!(config.min_lease_ttl() >= 1);
        assert!(config.request_timeout() > config.election_timeout);
    }
}
