//! Fuzz targets for the parsers of user input. They panic if an invariant is violated.

pub use crate::command::fuzzing::{import, line};
use crate::{go, kubernetes, secrets};

/// Parses and formats Go's strings, numbers and durations, and redacts the text.
pub fn go(bytes: &[u8]) {
    assert_eq!(go::unquote(go::quote(bytes).as_bytes()).as_deref(), Some(bytes));
    if let Some(meant) = go::unquote(bytes) {
        assert_eq!(go::unquote(go::quote(&meant).as_bytes()), Some(meant));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    drop((secrets::redact(text), secrets::without_login(text)));
    if let Ok(duration) = go::Duration::parse(text) {
        assert_eq!(go::Duration::parse(&duration.to_string()), Ok(duration));
    }
    for radix in [10, 16] {
        if let Ok(number) = go::parse_int(text, radix) {
            assert_eq!(go::parse_int(&number.to_string(), 10), Ok(number));
        }
    }
    if let Ok(number) = go::parse_flag_int(text) {
        assert_eq!(go::parse_flag_int(&number.to_string()), Ok(number));
    }
}

/// Reads the bytes as a key and as an object. The tree's size is bounded, and a terminal shows the tree as text.
pub fn kubernetes(bytes: &[u8]) {
    std::hint::black_box((kubernetes::Object::read(bytes), kubernetes::encryption(bytes)));
    if let Some(key) = kubernetes::Root::guess(bytes).parse(bytes) {
        assert!(bytes.starts_with(key.resource_prefix.as_bytes()) && bytes.ends_with(key.name.as_bytes()));
    }
    let Some(tree) = kubernetes::tree(bytes) else { return };
    assert!(!tree.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t')));
    assert!(tree.len() <= bytes.len() * (2 * kubernetes::DEPTH_MAX + 64));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("ctl_go", go);
        testing::smoke::run("ctl_line", line);
        testing::smoke::run("ctl_import", import);
        testing::smoke::run("ctl_kubernetes", kubernetes);
    }
}
