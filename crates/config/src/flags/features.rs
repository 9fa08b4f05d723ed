//! etcd's feature gates: those that can be changed, and why the others are fixed.

use std::collections::BTreeMap;

use super::value::boolean;
use crate::Config;

/// The gates that cannot be changed: their value, and why the other value has no effect.
const FIXED: &[(&str, bool, &str)] = &[
    ("TxnModeWriteWithSharedBuffer", true, "No effect: there is no such buffer."),
    ("LeaseCheckpoint", true, CHECKPOINTS),
    ("LeaseCheckpointPersist", true, CHECKPOINTS),
    (
        "SetMemberLocalAddr",
        false,
        "No effect: the operating system chooses the source address of peer connections.",
    ),
    ("FastLeaseKeepAlive", true, "No effect: lease renewals wait for the log only when they must."),
    ("PriorityRequest", false, "No effect: an overloaded member refuses requests of all kinds."),
    ("NonBlockingDefrag", true, "No effect: a defragmentation never blocks requests."),
];

const CHECKPOINTS: &str = "No effect: leases are always checkpointed.";

/// The gates with the stage beta in etcd; the others are alpha.
const BETA: &[&str] = &["TxnModeWriteWithSharedBuffer", "FastLeaseKeepAlive", "NonBlockingDefrag"];

/// Names that select all gates of a stage.
const ALL: &[(&str, &str)] = &[("AllAlpha", "ALPHA"), ("AllBeta", "BETA")];

/// A feature gate of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The name in `--feature-gates`.
    pub name: &'static str,
    /// The stage in etcd.
    pub stage: &'static str,
    /// Whether the feature is on in this member.
    pub enabled: bool,
}

/// Returns all gates with their values.
pub fn features(config: &Config) -> Vec<Feature> {
    let switched = [
        ("InitialCorruptCheck", config.initial_corrupt_check),
        ("StopGRPCServiceOnDefrag", config.stop_grpc_service_on_defrag),
        ("CompactHashCheck", config.compact_hash_check),
    ];
    let stage = |name| if BETA.contains(&name) { "BETA" } else { "ALPHA" };
    let all = switched.into_iter().chain(FIXED.iter().map(|(name, enabled, _)| (*name, *enabled)));
    all.map(|(name, enabled)| Feature { name, stage: stage(name), enabled }).collect()
}

/// Sets the gates that can be changed, and ignores the others.
pub(super) fn gates(config: &mut Config, value: &str) -> Result<(), String> {
    for (name, on) in asked(value)? {
        match name {
            "InitialCorruptCheck" => config.initial_corrupt_check = on,
            "StopGRPCServiceOnDefrag" => config.stop_grpc_service_on_defrag = on,
            "CompactHashCheck" => config.compact_hash_check = on,
            _ => {}
        }
    }
    Ok(())
}

/// Returns the fixed gates for which the flag requests another value.
pub(super) fn ignored_gates(flag: &str, value: &str) -> Vec<&'static str> {
    if flag != "feature-gates" {
        return Vec::new();
    }
    let asked = asked(value).unwrap_or_default();
    let ignored = FIXED.iter().filter(|(name, fixed, _)| asked.get(name).is_some_and(|on| on != fixed));
    ignored.map(|(name, ..)| *name).collect()
}

/// Returns why a gate is fixed.
pub(super) fn why_fixed(gate: &str) -> Option<&'static str> {
    FIXED.iter().find(|(name, ..)| *name == gate).map(|(.., why)| *why)
}

/// Parses `Name=true|false` pairs, separated by commas. `AllAlpha` and `AllBeta` set the gates that are not
/// named.
fn asked(value: &str) -> Result<BTreeMap<&'static str, bool>, String> {
    let mut words = Vec::new();
    for gate in value.split(',').map(str::trim).filter(|gate| !gate.is_empty()) {
        let (name, value) = gate.split_once('=').ok_or_else(|| format!("missing bool value for {gate}"))?;
        let name = name.trim();
        let value = value.trim();
        let on = boolean(value).map_err(|why| format!("invalid value {value:?} of {name}: {why}"))?;
        words.push((name, on));
    }
    // Gates with their own name are processed last, and override the others.
    words.sort_by_key(|(name, _)| !ALL.iter().any(|(all, _)| all.eq_ignore_ascii_case(name)));
    let features = features(&Config::default());
    let mut asked = BTreeMap::new();
    for (word, on) in words {
        let stage = ALL.iter().find(|(all, _)| all.eq_ignore_ascii_case(word)).map(|(_, stage)| *stage);
        let is_meant =
            |feature: &&Feature| stage == Some(feature.stage) || feature.name.eq_ignore_ascii_case(word);
        if !features.iter().any(|feature| is_meant(&feature)) {
            let known = features.iter().map(|feature| feature.name).chain(ALL.iter().map(|(all, _)| *all));
            let known: Vec<&str> = known.collect();
            return Err(format!("unrecognized feature gate: {word} (must be one of: {})", known.join(", ")));
        }
        asked.extend(features.iter().filter(is_meant).map(|feature| (feature.name, on)));
    }
    Ok(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_set_by_name() {
        let mut config = Config::default();
        gates(&mut config, "compacthashcheck=yes, InitialCorruptCheck=true,FastLeaseKeepAlive=true").unwrap();
        assert!(config.compact_hash_check && config.initial_corrupt_check);
        gates(&mut config, "CompactHashCheck=false").unwrap();
        assert!(!config.compact_hash_check && config.initial_corrupt_check);
        let enabled = features(&config).into_iter().filter(|feature| feature.enabled);
        assert_eq!(
            enabled.map(|feature| (feature.name, feature.stage)).collect::<Vec<_>>(),
            [
                ("InitialCorruptCheck", "ALPHA"),
                ("TxnModeWriteWithSharedBuffer", "BETA"),
                ("LeaseCheckpoint", "ALPHA"),
                ("LeaseCheckpointPersist", "ALPHA"),
                ("FastLeaseKeepAlive", "BETA"),
                ("NonBlockingDefrag", "BETA"),
            ]
        );
        let mut refused = |value| gates(&mut config, value).unwrap_err();
        assert!(
            refused("Nonsense=true").starts_with("unrecognized feature gate: Nonsense (must be one of: ")
        );
        assert_eq!(refused("CompactHashCheck"), "missing bool value for CompactHashCheck");
        assert!(refused("AllGood=true").starts_with("unrecognized feature gate: AllGood"));
        assert_eq!(
            refused("CompactHashCheck=maybe"),
            "invalid value \"maybe\" of CompactHashCheck: must be true or false"
        );
    }

    /// Members did not start if a fixed gate was given, even with etcd's default value.
    #[test]
    fn fixed_gates_are_accepted_and_keep_their_value() {
        let check = |value, ignored: &[&str]| {
            let mut config = Config::default();
            assert_eq!(gates(&mut config, value), Ok(()), "{value}");
            assert_eq!(ignored_gates("feature-gates", value), ignored, "{value}");
            assert!(ignored.iter().all(|gate| why_fixed(gate).is_some()));
            (config.initial_corrupt_check, config.compact_hash_check)
        };
        assert_eq!(check("LeaseCheckpoint=false", &["LeaseCheckpoint"]), (false, false));
        assert_eq!(check("NonBlockingDefrag=false", &["NonBlockingDefrag"]), (false, false));
        assert_eq!(check("AllBeta=true,LeaseCheckpoint=true", &[]), (false, false));
        // A gate with its own name overrides `AllAlpha`, whatever the order.
        let off = ["SetMemberLocalAddr", "PriorityRequest"];
        assert_eq!(check("CompactHashCheck=false,AllAlpha=true", &off), (true, false));
    }
}
