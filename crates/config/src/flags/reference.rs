//! Generates docs/reference/flags.md from the table of flags.
//!
//! After a change of the table, run `UPDATE_GOLDEN=1 cargo test -p etcd-rs-config --lib flags_page`.

use std::fmt::Write as _;

use super::table::{Flag, Kind, SECTIONS};

const INTRODUCTION: &str = "\
# Flags of a member

This page is generated from the table of flags. [Configuration](../configuration.md) explains variables, units and the
configuration file.
";

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (section, flags) in SECTIONS {
        write!(page, "\n## {section}\n\n| flag | value | default | meaning |\n|---|---|---|---|\n").unwrap();
        page.extend(flags.iter().map(row));
    }
    page
}

fn row(flag: &Flag) -> String {
    let code = |text: &str| match text {
        "" => String::new(),
        _ => format!("`{}`", text.replace('|', "\\|")),
    };
    let value = match flag.kind {
        Kind::Choice(names) => names.join("|"),
        kind => kind.placeholder().to_owned(),
    };
    let help = flag.help.replace('|', "\\|");
    format!("| `--{}` | {} | {} | {help} |\n", flag.name, code(&value), code(flag.default))
}

#[test]
fn the_flags_page_is_up_to_date() {
    testing::golden::compare(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/flags.md"), &page());
}
