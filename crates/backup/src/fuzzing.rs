//! The entry points for fuzzing: they read any bytes and panic if an invariant breaks.

use bytes::Bytes;

use crate::name::{Kind, Name};
use crate::seal::{Opener, Sealer};
use crate::segment::Segment;
use crate::store::responses;
use crate::{Catalog, Keys, Target, times};

/// Opens the bytes as an object, which a changed seed must not be. As contents, they must come back.
pub fn object(bytes: &[u8]) {
    let keys = Keys::none();
    let open = |object: &[u8]| Opener::new(&keys, "seed", object, Vec::new())?.finish();
    assert!(open(bytes).ok().is_none_or(|contents| contents == b"contents"));
    assert_eq!(open(&Sealer::new(&keys, "seed").push(bytes, true)).ok().as_deref(), Some(bytes));
}

/// Reads a line with a name, and the contents of that segment. A valid segment ends where its name says.
pub fn segment(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let Some(name) = parts.next().and_then(|line| Name::parse(std::str::from_utf8(line).ok()?)) else {
        return;
    };
    let contents = Bytes::copy_from_slice(parts.next().unwrap_or_default());
    if let Ok(end) = Segment::new(name, contents).and_then(Segment::end) {
        assert_eq!((end.revision, end.time), (name.last, name.until));
    }
}

/// Reads the lines as a listing. Ranges must ascend, and the retention must leave a snapshot.
pub fn listing(bytes: &[u8]) {
    let catalog =
        Catalog::new(String::from_utf8_lossy(bytes).lines().map(|line| (line.to_owned(), 1)).collect());
    drop(catalog.problems());
    for range in catalog.ranges() {
        assert!(range.from.revision <= range.to.revision);
        drop(catalog.route_to(Target::Time(range.to.time)));
        drop(catalog.route_to(Target::Revision(range.to.revision)));
    }
    let snapshots: usize = catalog.chains.iter().map(|chain| chain.snapshots.len()).sum();
    assert!(snapshots == 0 || catalog.retained(i64::MAX).iter().any(|name| name.kind == Kind::Snapshot));
}

/// Reads the bytes as a cloud's listing, which may only lose entries, and as its error.
pub fn response(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(responses::usable_listing(&text).ok().is_none_or(|page| page.len() <= text.len()));
    assert!(!responses::summary(&text, &["secret".to_owned()]).contains("secret"));
}

/// Reads the bytes as a key file, a duration and a time. A time since 1970 must be read as it is written.
pub fn text(bytes: &[u8]) {
    assert!(Keys::parse(bytes).ok().is_none_or(|keys| !keys.ids().is_empty()));
    let text = String::from_utf8_lossy(bytes);
    drop(times::parse_duration(&text));
    if let Ok(time @ 0..250_000_000_000_000) = times::parse(&text, 1_800_000_000_000) {
        assert_eq!(times::parse(&times::format(time), 0).ok(), Some(time));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("backup_object", object);
        testing::smoke::run("backup_segment", segment);
        testing::smoke::run("backup_listing", listing);
        testing::smoke::run("backup_response", response);
        testing::smoke::run("backup_text", text);
    }
}
