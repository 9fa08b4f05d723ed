//! The prefixes that `restore-keys` is given, and whether they select any keys.

use backup::{KeyOptions, Restored};

use crate::failure::{Failure, Result};
use crate::flags::Parsed;
use crate::go::quote;

/// One `--prefix`.
pub(super) struct Selection {
    pub(super) options: KeyOptions,
    /// Whether the cluster had keys with the prefix when the command began.
    pub(super) has_live_keys: bool,
}

/// The prefixes in the order of the command line.
pub(super) fn given(parsed: &Parsed) -> Result<Vec<Vec<u8>>> {
    let prefixes = parsed.all("prefix");
    // An empty prefix is mostly a variable that is not set, and would roll all keys back.
    if prefixes.is_empty() || prefixes.iter().any(Vec::is_empty) {
        return Err(Failure::bad_args("backup restore-keys needs --prefix, which must not be empty"));
    }
    Ok(prefixes)
}

/// Fails if a prefix has nothing to restore or to delete, because the prefix or the point is then a mistake.
pub(super) fn expect_keys(selections: &[Selection], restored: &Restored) -> Result {
    for Selection { options, has_live_keys } in selections {
        // A command that is continued may have deleted all newer keys already.
        let deletes = options.delete_newer && (*has_live_keys || !options.existed.is_empty());
        if !deletes && !restored.has_prefix(options.prefix.clone())? {
            return Err(Failure::error(format!(
                "the backup has no key with prefix {} at {}; nothing was written. --to-time and --to-revision select an earlier point",
                quote(&options.prefix),
                restored.point()
            )));
        }
    }
    Ok(())
}

/// Leaves out each prefix that another one includes, so that no key is compared twice.
pub(super) fn disjoint(selections: Vec<Selection>) -> Vec<KeyOptions> {
    let mut kept: Vec<KeyOptions> = Vec::new();
    for Selection { options, .. } in selections {
        if !kept.iter().any(|other| options.prefix.starts_with(&other.prefix)) {
            kept.retain(|other| !other.prefix.starts_with(&options.prefix));
            kept.push(options);
        }
    }
    kept
}
