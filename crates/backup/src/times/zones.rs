//! The names of time zones, as `date` and systemd print them.

use std::path::Path;

/// The names that have one meaning in the tz database.
const UNIQUE: &str = "Z+00 UTC+00 GMT+00 WET+00 WEST+01 BST+01 CET+01 CEST+02 MET+01 MEST+02 EET+02 EEST+03 MSK+03 \
    WAT+01 CAT+02 SAST+02 EAT+03 IDT+03 PKT+05 WIB+07 WITA+08 WIT+09 HKT+08 JST+09 KST+09 AWST+08 ACST+0930 ACDT+1030 \
    AEST+10 AEDT+11 CHST+10 NZST+12 NZDT+13 NST-0330 NDT-0230 AST-04 ADT-03 EST-05 EDT-04 MST-07 MDT-06 PDT-07 AKST-09 \
    AKDT-08 HST-10 HDT-09 SST-11";

/// The other names, each with an offset and the start of the POSIX rule of the zones that mean this offset.
const SHARED: [(&str, &str, &str); 10] = [
    ("CST", "-0600", "CST6"),
    ("CST", "-0500", "CST5"),
    ("CST", "+0800", "CST-8"),
    ("CDT", "-0500", "CST6"),
    ("CDT", "-0400", "CST5"),
    ("IST", "+0530", "IST-5:30"),
    ("IST", "+0200", "IST-2"),
    ("IST", "+0100", "IST-1"),
    ("PST", "-0800", "PST8"),
    ("PST", "+0800", "PST-8"),
];

/// The offset of a name in capitals. If several zones share the name, the zone of this host must be one of them.
pub(super) fn offset(name: &str) -> Option<&'static str> {
    let unique = UNIQUE
        .split(' ')
        .find_map(|zone| zone.strip_prefix(name).filter(|offset| offset.starts_with(['+', '-'])));
    let is_local =
        |start| rule(&std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned())).starts_with(start);
    unique.or_else(|| SHARED.iter().find(|zone| zone.0 == name && is_local(zone.2)).map(|zone| zone.1))
}

/// What to write for a shared name that the zone of this host does not have.
pub(super) fn choice(name: &str) -> Option<String> {
    let offsets: Vec<_> = SHARED.iter().filter(|zone| zone.0 == name).map(|zone| zone.1).collect();
    (!offsets.is_empty() && offset(name).is_none())
        .then(|| format!("replace {name} by {}", offsets.join(" or ")))
}

/// The POSIX rule for a value of `TZ`, which is such a rule or names a file that ends with one.
fn rule(zone: &str) -> String {
    let file = std::fs::read(Path::new("/usr/share/zoneinfo").join(zone.trim_start_matches(':')));
    String::from_utf8_lossy(&file.unwrap_or_default()).lines().next_back().unwrap_or(zone).to_owned()
}
