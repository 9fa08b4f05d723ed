//! Fuzz target for the configuration file.

use super::{Contents, contents};
use crate::flags::{StartupNotices, derive};

/// Checks that an accepted file results in a consistent configuration, and that every error names a line.
pub fn file(bytes: &[u8]) {
    let Contents { mut config, given, .. } = match contents(&String::from_utf8_lossy(bytes)) {
        Ok(contents) => contents,
        Err(refusal) => {
            assert!(refusal.starts_with("line "), "{refusal}");
            return;
        }
    };
    drop(derive(&mut config, &given, &mut StartupNotices::default()));
    if config.check().is_ok() {
        assert!(config.min_lease_ttl() >= 1);
        assert!(config.request_timeout() > config.election_timeout);
    }
}
