use super::*;

const LIBRARY: &str = "
    mod inner {
        #[derive(Clone, Debug)]
        pub struct Config { pub name: String }
        pub enum Command { Put { key: u8 }, Get }
        #[non_exhaustive] pub struct Options { pub size: u64 }
        #[non_exhaustive] pub enum Error { Full }
        pub trait Store { fn get(&self); }
        struct Private { one: u8 }
    }
    mod methods {
        use crate::Config;
        impl Config { pub fn open(path: &std::path::Path) -> Self {} }
    }
    macro_rules! codes { ($($name:ident = $code:literal;)*) => { $(pub const $name: u8 = $code;)* } }
    codes! { FIRST = 1; }
    pub use inner::{Command, Config, Error, Options, Store};
";

/// The violations after a replacement in the paths and texts of a small crate.
fn after(old: &str, new: &str) -> Vec<String> {
    let files = [("crates/x/Cargo.toml", "[features]\nfast = []\n"), ("crates/x/src/lib.rs", LIBRARY)];
    assert!(files.iter().any(|(path, text)| path.contains(old) || text.contains(old)), "{old}");
    let [released, current] = [old, new].map(|with| {
        facts::list(
            &files.map(|(path, text)| File { path: path.replace(old, with), text: text.replace(old, with) }),
        )
        .unwrap()
    });
    assert_eq!(Listing::parse(&released.text()), released);
    released.violations(&current)
}

#[test]
fn a_change_that_breaks_a_program_is_reported() {
    for (old, new, expected) in [
        (
            "name: String",
            "name: String, pub more: u8",
            "x::Config: released programs rely on `has only 1 fields`",
        ),
        ("name: String", "name: String, private: u8", "has only 1 fields"),
        ("pub struct Config", "#[non_exhaustive] pub struct Config", "has only 1 fields"),
        (", Get", ", Get, Delete", "has only 2 variants"),
        ("key: u8", "key: u8, value: u8", "::Put .key: u8"),
        ("size: u64", "size: u32", ".size: u64"),
        ("Clone, ", "", "impl Clone"),
        ("-> Self", "-> Option<Self>", "fn open(&Path) -> Self"),
        ("pub fn open", "pub(crate) fn open", "fn open"),
        ("fn get(&self);", "fn get(&self); fn put(&self);", "requires only (get)"),
        ("Error, ", "", "x::Error: released, but missing"),
        ("FIRST", "ONE", "FIRST=1"),
        ("fast", "quick", "feature fast"),
        ("crates/x", "crates/support/x", "folder crates/x"),
        ("pub use", "pub enum New { One } pub use", "x::New: a new public type must be #[non_exhaustive]"),
    ] {
        let found = after(old, new);
        assert!(found.len() == 1 && found[0].contains(expected), "{new}: {found:?}");
    }
}

#[test]
fn additions_and_private_changes_pass() {
    for (old, new) in [
        ("size: u64", "size: u64, pub more: u8"),
        ("Full", "Full, Empty"),
        ("fn get(&self);", "fn get(&self); fn put(&self) {}"),
        ("pub fn open(path: &std::path::Path", "pub const fn open(dir: &Path"),
        ("FIRST = 1;", "FIRST = 1; SECOND = 2;"),
        ("one: u8", "two: u8"),
        ("inner", "moved"),
        ("Config, ", "Config, Config as Settings, "),
    ] {
        assert_eq!(after(old, new), [""; 0], "{new}");
    }
}

#[test]
fn a_crate_may_export_its_modules_from_another_crate() {
    let list = |outer: &str, inner: &str| {
        let files = [
            ("x/Cargo.toml", ""),
            ("x/src/lib.rs", outer),
            ("x-core/Cargo.toml", ""),
            ("x-core/src/lib.rs", inner),
        ];
        facts::list(&files.map(|(path, text)| File { path: format!("crates/{path}"), text: text.to_owned() }))
            .unwrap()
    };
    let code = "pub mod keys { pub fn get() {} }";
    let after = |inner| list(code, "").violations(&list("pub use x_core::*;", inner));
    assert_eq!(after(code), [""; 0]);
    assert_eq!(after("pub mod keys {}"), ["x::keys::get: released, but missing"]);
}
