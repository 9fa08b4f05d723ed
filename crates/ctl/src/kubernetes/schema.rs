//! The names and types of the fields in the stable API groups. The console reads the same table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The fields of a message by their numbers: the name, and optionally the type and then `list` or `map`.
pub(super) type Schema = BTreeMap<u64, Vec<&'static str>>;

static MESSAGES: LazyLock<BTreeMap<&str, Schema>> = LazyLock::new(|| {
    let (_, json) =
        include_str!("kubernetes-fields.js").split_once(" = ").expect("the table is one constant");
    serde_json::from_str(json.trim_end_matches([';', '\n'])).expect("the constant is JSON")
});

/// The schema of a type in the table; an empty one for any other name.
pub(super) fn of_type(name: &str) -> &'static Schema {
    static UNKNOWN: Schema = Schema::new();
    MESSAGES.get(name).unwrap_or(&UNKNOWN)
}

/// The schema of a kind. Of other kinds than the stable ones, only the metadata is known.
pub(super) fn of_kind(api_version: &str, kind: &str) -> &'static Schema {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    // The table has `rbac` for `rbac.authorization.k8s.io`.
    let package = group.strip_suffix(".k8s.io").and_then(|group| group.split('.').next()).unwrap_or(group);
    MESSAGES.get(&*format!("{package}.{version}.{kind}")).unwrap_or(of_type("meta.v1.PartialObjectMetadata"))
}
