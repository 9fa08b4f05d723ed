//! The few fields of an object on which a restore depends, from protobuf or from JSON.

use std::collections::BTreeSet;
use std::fmt;

use serde::Deserialize;

use super::wire::{self, WireField, each, fields, first, integer};
use crate::go::printable;

/// An encrypted value begins with this mark, and then has `PROVIDER:VERSION:KEY_NAME:`.
const ENCRYPTED: &[u8] = b"k8s:enc:";

#[derive(Debug, Default)]
pub(crate) struct Object {
    pub(crate) kind: String,
    pub(crate) uid: String,
    /// Whether it has a deletion timestamp.
    pub(crate) is_terminating: bool,
    pub(crate) owners: Vec<Owner>,
    /// What a Service has allocated. Other kinds have nothing.
    pub(crate) addresses: BTreeSet<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Owner {
    pub(crate) name: String,
    pub(crate) uid: String,
    #[serde(rename = "controller")]
    pub(crate) is_controller: bool,
}

/// What only one Service of a cluster can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    Ip(std::net::IpAddr),
    NodePort(i64),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonObject {
    api_version: String,
    kind: String,
    metadata: JsonMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct JsonMetadata {
    uid: String,
    deletion_timestamp: Option<String>,
    owner_references: Option<Vec<Owner>>,
}

impl Object {
    /// `None` if the value is encrypted, or is no object.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        if value.starts_with(b"{") { Self::from_json(value) } else { Self::from_protobuf(value) }
    }

    fn from_protobuf(value: &[u8]) -> Option<Self> {
        let [object_type, object] = wire::unwrap(value)?;
        let metadata = fields(first(&object, 1)?)?;
        let owner = |owner: Vec<WireField<'_>>| Owner {
            name: text(&owner, 3),
            uid: text(&owner, 4),
            is_controller: integer(&owner, 6) != 0,
        };
        let is_service = text(&object_type, 1) == "v1" && text(&object_type, 2) == "Service";
        let spec = first(&object, 2).filter(|_| is_service).and_then(fields).unwrap_or_default();
        let ips = each(&spec, 3).chain(each(&spec, 18)).filter_map(|ip| str::from_utf8(ip).ok());
        let ports = each(&spec, 1).filter_map(fields).map(|port| integer(&port, 5));
        Some(Self {
            kind: text(&object_type, 2),
            uid: text(&metadata, 5),
            is_terminating: first(&metadata, 9).is_some_and(|timestamp| !timestamp.is_empty()),
            owners: each(&metadata, 13).filter_map(fields).map(owner).collect(),
            addresses: addresses(ips, ports.chain([integer(&spec, 12)])),
        })
    }

    fn from_json(value: &[u8]) -> Option<Self> {
        let JsonObject { api_version, kind, metadata } = serde_json::from_slice(value).ok()?;
        let is_service = api_version == "v1" && kind == "Service";
        let service: serde_json::Value =
            if is_service { serde_json::from_slice(value).ok()? } else { ().into() };
        let spec = &service["spec"];
        let list = |name: &str| spec[name].as_array().into_iter().flatten();
        let ips = list("clusterIPs").chain([&spec["clusterIP"]]).filter_map(|ip| ip.as_str());
        let ports = list("ports").map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
        Some(Self {
            kind,
            uid: metadata.uid,
            is_terminating: metadata.deletion_timestamp.is_some(),
            owners: metadata.owner_references.unwrap_or_default(),
            addresses: addresses(ips, ports.filter_map(serde_json::Value::as_i64)),
        })
    }
}

/// A headless Service has the IP `None`, and a port without a node port has 0.
fn addresses<'a>(ips: impl Iterator<Item = &'a str>, ports: impl Iterator<Item = i64>) -> BTreeSet<Address> {
    let ips = ips.filter_map(|ip| ip.parse().ok()).map(Address::Ip);
    ips.chain(ports.filter(|port| *port != 0).map(Address::NodePort)).collect()
}

fn text(fields: &[WireField<'_>], number: u64) -> String {
    String::from_utf8_lossy(first(fields, number).unwrap_or_default()).into_owned()
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => write!(f, "the IP {ip}"),
            Self::NodePort(port) => write!(f, "the node port {port}"),
        }
    }
}

/// Whether a value is an object with a deletion timestamp.
pub(crate) fn is_terminating(value: &[u8]) -> bool {
    Object::read(value).is_some_and(|object| object.is_terminating)
}

/// The provider and the name of the key of an encrypted value, such as `aescbc:v1:key1`. The text is safe for a terminal.
pub(crate) fn encryption(value: &[u8]) -> Option<String> {
    let rest = value.strip_prefix(ENCRYPTED)?;
    let (end, _) = rest.iter().enumerate().filter(|(_, byte)| **byte == b':').nth(2)?;
    Some(printable(&rest[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::testing::{field, object};

    #[test]
    fn only_a_deletion_timestamp_makes_an_object_terminating() {
        let pod = |number, time: &[u8]| {
            object("v1", "Pod", &[&field(1, &[&field(1, &[b"web"]), &field(number, &[time])])])
        };
        assert!(is_terminating(&pod(9, b"\x08\x01")));
        assert!(!is_terminating(&pod(9, b"")) && !is_terminating(&pod(8, b"\x08\x01")));
        assert!(is_terminating(
            br#"{"apiVersion":"v1","kind":"Job","metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}"#
        ));
        for other in [
            r#"{"apiVersion":"v1","kind":"Job","metadata":{"deletionTimestamp":null}}"#,
            r#"{"apiVersion":"v1","kind":"Job","spec":{"metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}}"#,
            r#"{"kind":"Job","metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}"#,
            "{deletionTimestamp",
        ] {
            assert!(!is_terminating(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn protobuf_and_json_give_the_same_owners_and_addresses() {
        let owner = field(13, &[&field(3, &[b"shop"]), &field(4, &[b"u1"]), b"\x30\x01"]);
        let ports = [field(1, &[b"\x18\x50\x28\x07"]), field(1, &[b"\x18\x51\x28\x00"])].concat();
        let spec = field(2, &[&ports, &field(3, &[b"10.0.0.1"]), b"\x60\x08", &field(18, &[b"fd00::1"])]);
        let protobuf = object("v1", "Service", &[&field(1, &[&field(5, &[b"u2"]), &owner]), &spec]);
        let json = r#"{"apiVersion": "v1", "kind": "Service",
            "metadata": {"uid": "u2", "ownerReferences": [{"name": "shop", "uid": "u1", "controller": true}]},
            "spec": {"ports": [{"nodePort": 7}, {}], "clusterIP": "10.0.0.1", "clusterIPs": ["fd00::1"], "healthCheckNodePort": 8}}"#;
        for value in [&protobuf, json.as_bytes()] {
            let Object { uid, owners, addresses, .. } = Object::read(value).unwrap();
            assert_eq!(
                (&*uid, &*owners[0].name, &*owners[0].uid, owners[0].is_controller),
                ("u2", "shop", "u1", true)
            );
            let addresses = Vec::from_iter(addresses.iter().map(Address::to_string));
            assert_eq!(
                addresses,
                ["the IP 10.0.0.1", "the IP fd00::1", "the node port 7", "the node port 8"]
            );
        }
        let custom = json.replace("\"v1\"", "\"serving.knative.dev/v1\"");
        assert!(Object::read(custom.as_bytes()).unwrap().addresses.is_empty());
    }

    #[test]
    fn an_encrypted_value_names_its_provider_and_key() {
        assert_eq!(encryption(b"k8s:enc:kms:v2:vault:\x01:\x02").as_deref(), Some("kms:v2:vault"));
        assert_eq!((encryption(b"k8s:enc:kms:v2"), encryption(b"k8s\0")), (None, None));
    }
}
