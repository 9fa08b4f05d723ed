//! Generates docs/configuration.md from the table of flags.
//!
//! After a change of the table, run `UPDATE_GOLDEN=1 cargo test -p etcd-rs-server --lib configuration_page`.

use std::fmt::Write as _;

use super::table::{Flag, Kind, SECTIONS};

const INTRODUCTION: &str = "\
# Configuration

Flags, `ETCD_*` variables and the keys of the configuration file are the same as in etcd 3.7. This page is generated
from the table of flags.

| source | example | rule |
|---|---|---|
| flag | `--data-dir /var/lib/etcd-rs`, `-data-dir=/var/lib/etcd-rs` | an unknown flag is an error |
| environment | `ETCD_DATA_DIR=/var/lib/etcd-rs` | a flag and its variable together are an error |
| file | `--config-file etcd.yml` or `ETCD_CONFIG_FILE` | all other flags and variables are ignored |

White space and quotes around a value are ignored, so an environment file may have CRLF. A password loses only its
line ending. A value of `BYTES` may have a unit: `512MiB` or `512Mi` count in powers of 1024, and `2GB` or `2G` in powers
of 1000.

In the file, the TLS and discovery flags are grouped as in etcd:

```sh
contrib/make-certs certs    # certificates for a trial
cat >etcd.yml <<END
name: node1
data-dir: /var/lib/etcd-rs/node1
listen-client-urls: https://localhost:2379
advertise-client-urls: https://localhost:2379
client-transport-security:
  cert-file: certs/etcd.crt
  key-file: certs/etcd.key
END

etcd-rs --config-file etcd.yml
```

<!-- test: etcd-rs-ctl --endpoints=https://localhost:2379 --cacert=certs/ca.crt endpoint health -->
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
fn the_configuration_page_is_up_to_date() {
    testing::golden::compare(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md"), &page());
}
