//! The value of an endpoint's key: the JSON of Go's `client/v3/naming/endpoints`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A registered address.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint {
    /// The address as it was registered, usually `host:port`.
    pub address: String,
    /// What the server says about itself; `Value::Null` if nothing.
    pub metadata: Value,
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// 0: the endpoint is added. Go's client writes no other value, and ignores it.
    #[serde(rename = "Op", default)]
    op: u8,
    #[serde(rename = "Addr", default)]
    address: String,
    #[serde(rename = "Metadata", default)]
    metadata: Value,
}

pub(crate) fn encode(endpoint: &Endpoint) -> Vec<u8> {
    let Endpoint { address, metadata } = endpoint.clone();
    serde_json::to_vec(&Record { op: 0, address, metadata }).expect("the keys of all maps are strings")
}

/// Returns `None` for a value that is not an endpoint. Go's client ignores such keys, too.
pub(crate) fn decode(value: &[u8]) -> Option<Endpoint> {
    let Record { address, metadata, .. } = serde_json::from_slice(value).ok()?;
    (!address.is_empty()).then_some(Endpoint { address, metadata })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_are_those_of_gos_client() {
        let endpoint = Endpoint { address: "10.0.0.1:80".to_owned(), metadata: json!({"zone": "a"}) };
        let record = br#"{"Op":0,"Addr":"10.0.0.1:80","Metadata":{"zone":"a"}}"#;
        assert_eq!(encode(&endpoint), record);
        assert_eq!(decode(record), Some(endpoint));
        let without = decode(br#"{"Op":0,"Addr":"a:1","Metadata":null}"#).unwrap();
        assert_eq!(without, Endpoint { address: "a:1".to_owned(), metadata: Value::Null });
    }

    #[test]
    fn other_values_are_no_endpoints() {
        for value in [&b""[..], b"10.0.0.1:80", b"{}", br#"{"Addr":7}"#] {
            assert_eq!(decode(value), None, "{}", value.escape_ascii());
        }
    }
}
