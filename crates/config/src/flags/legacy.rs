//! Harmless flags that later releases of etcd have removed. They have no effect, and let the unit of an etcd 3.4 or 3.5 start
//! etcd-rs. As variables and as keys of the file they are unknown, which is only a warning.

use super::table::{Flag, Kind, flag};
use crate::Config;

fn any(_: &mut Config, _: &str) -> Result<(), String> {
    Ok(())
}

const PROXY: &str = "No effect: there is no v2 proxy.";
const LEVELS: &str = "No effect: use --log-level.";

pub(super) const FLAGS: &[Flag] = &[
    flag("proxy", Kind::Choice(&["off"]), "off", PROXY, any),
    flag("proxy-dial-timeout", Kind::Text, "", PROXY, any),
    flag("proxy-failure-wait", Kind::Text, "", PROXY, any),
    flag("proxy-read-timeout", Kind::Text, "", PROXY, any),
    flag("proxy-refresh-interval", Kind::Text, "", PROXY, any),
    flag("proxy-write-timeout", Kind::Text, "", PROXY, any),
    flag("debug", Kind::Switch, "false", LEVELS, any),
    flag("log-output", Kind::Text, "", "No effect: use --log-outputs.", any),
    flag("log-package-levels", Kind::Text, "", LEVELS, any),
    flag(
        "experimental-backend-bbolt-freelist-type",
        Kind::Text,
        "",
        "No effect: the database is not bbolt.",
        any,
    ),
];
