//! Responses of the v2 API, and how they are printed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Output;
use super::http::{HttpResponse, failure};
use crate::failure::Result;
use crate::output::out_line;

/// The result of a request, or a change. The fields are in the order in which etcdctl prints them.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Response {
    pub(super) action: String,
    pub(super) node: Node,
    prev_node: Option<Node>,
    #[serde(skip)]
    index: u64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Node {
    pub(super) key: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) dir: bool,
    pub(super) value: String,
    nodes: Option<Vec<Self>>,
    created_index: u64,
    pub(super) modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
}

impl Response {
    pub(super) fn parse(answer: &HttpResponse) -> Result<Self> {
        let parsed = serde_json::from_slice(&answer.body);
        let parsed: Self = parsed.map_err(|error| failure(4, &format!("invalid response: {error}")))?;
        Ok(Self { index: answer.index, ..parsed })
    }

    pub(super) fn print(&self, output: Output) -> Result {
        let node = &self.node;
        let prev = self.prev_node.as_ref().map_or("", |prev| &prev.value);
        let is_deletion = self.action == "delete";
        let text = match output {
            Output::Simple if is_deletion => format!("PrevNode.Value: {prev}"),
            Output::Simple => node.value.clone(),
            Output::Json => serde_json::to_string(self).expect("texts and numbers can be written"),
            Output::Extended => {
                let mut lines = vec![
                    format!("Key: {}", node.key),
                    format!("Created-Index: {}", node.created_index),
                    format!("Modified-Index: {}", node.modified_index),
                ];
                if self.prev_node.is_some() {
                    lines.push(format!("PrevNode.Value: {prev}"));
                }
                lines.push(format!("TTL: {}", node.ttl.unwrap_or_default()));
                lines.push(format!("Index: {}", self.index));
                if !is_deletion {
                    lines.extend([String::new(), node.value.clone()]);
                }
                lines.join("\n")
            }
        };
        Ok(out_line(text)?)
    }

    /// Prints the names of the nodes in a directory, or the name of a file.
    pub(super) fn list(&self, with_slash: bool) -> Result {
        if !self.node.dir {
            out_line(&self.node.key)?;
        }
        self.node.list(with_slash)
    }
}

impl Node {
    fn list(&self, with_slash: bool) -> Result {
        for node in self.nodes.iter().flatten() {
            let slash = if node.dir && with_slash { "/" } else { "" };
            out_line(format!("{}{slash}", node.key))?;
            node.list(with_slash)?;
        }
        Ok(())
    }
}

/// An error of the server.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Refusal {
    #[serde(rename(deserialize = "errorCode"))]
    pub(super) code: u16,
    message: String,
    cause: String,
    index: u64,
}

impl Refusal {
    pub(super) fn parse(answer: &HttpResponse) -> Self {
        serde_json::from_slice(&answer.body).unwrap_or_else(|_| {
            let message = String::from_utf8_lossy(&answer.body).trim().to_owned();
            let hint = if answer.status == 404 { " (is the v2 API enabled?)" } else { "" };
            Self {
                message: format!("unexpected status {}: {message}{hint}", answer.status),
                ..Self::default()
            }
        })
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be written")
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, message, cause, index } = self;
        if *code == 0 { f.write_str(message) } else { write!(f, "{code}: {message} ({cause}) [{index}]") }
    }
}
