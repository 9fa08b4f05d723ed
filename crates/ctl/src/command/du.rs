//! `du`: how many keys and bytes each prefix has.
//!
//! The server tells the size of each prefix at the last level, and this adds them up. They arrive in order, so
//! only the prefixes of the current one are open; the others are complete. Of those the largest are kept,
//! which bounds the memory for any number of keys.

use std::cmp::Reverse;

use api::etcdrs::v1::{Usage, UsageRequest};
use client::{Client, Code, Error};
use mvcc::end_of_level;

use super::{Command, Invocation, Session};
use crate::failure::{Failure, Outcome};
use crate::flags::Flag;
use crate::go::quote;
use crate::output::out;
use crate::printer::{Format, si};

/// The number of prefixes to read at once.
const PAGE: i64 = 10_000;
/// The number of keys to read at once. Values can be large.
const KEYS_PAGE: u32 = 100;

/// How many levels of prefixes are shown by default: the resources of Kubernetes, such as `/registry/pods/`.
const DEPTH: i64 = 2;

/// What ends a level by default.
pub(super) const SEPARATOR: &str = "/";

/// How many prefixes and keys are shown below each prefix.
const SHOWN_MAX: usize = 100;

pub(super) static COMMAND: Command = Command {
    name: "du",
    usage: "[options] [prefix]",
    short: "Shows how much space the keys below each prefix use",
    long: "Shows how much space the keys below each prefix use, largest first: the size\n\
           of their keys and values, their number, and the prefix.\n\
           \n\
           Only current values count. Old revisions use space until a compaction.",
    flags: &[
        Flag::bool("all", "show keys, too").short('a'),
        Flag::uint("depth", "2", "how many levels of prefixes to show"),
        Flag::string("separator", SEPARATOR, "the text that ends a level"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Outcome {
    let request = UsageRequest { limit: PAGE, ..request(&invocation, "du")? };
    let with_keys = invocation.parsed.on("all");
    let (session, _) = invocation.session()?;
    if session.format() != Format::Simple {
        return Err(Failure::bad_feature("du supports only `--write-out=simple`"));
    }
    let client = session.connect().await?;
    let new = || Tree::new(&request, with_keys);
    let tree = match ask(&session, &client, &request, new()).await {
        Err(Error::Rpc { code: Code::Unimplemented, .. }) => read(&session, &client, &request, new()).await?,
        answer => answer?,
    };
    Ok(out(tree.finish().text())?)
}

/// The prefix, separator and depth of a command line.
pub(super) fn request(invocation: &Invocation, command: &str) -> Outcome<UsageRequest> {
    let prefix = match invocation.args() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::bad_args(format!("{command} command accepts one prefix as its argument"))),
    };
    let separator = invocation.parsed.get("separator").unwrap_or(SEPARATOR).as_bytes().to_vec();
    if separator.is_empty() {
        return Err(Failure::bad_args("--separator must not be empty"));
    }
    let depth = number(invocation, "depth", DEPTH);
    Ok(UsageRequest { prefix: prefix.into(), separator: separator.into(), depth, ..UsageRequest::default() })
}

/// The value of an unsigned flag.
pub(super) fn number(invocation: &Invocation, flag: &str, default: i64) -> i64 {
    let given = invocation.parsed.is_set(flag).then(|| invocation.parsed.uint(flag));
    given.map_or(default, |number| i64::try_from(number).unwrap_or(i64::MAX))
}

/// Asks the server for the size of each prefix.
async fn ask(
    session: &Session,
    client: &Client,
    request: &UsageRequest,
    mut tree: Tree,
) -> client::Result<Tree> {
    let mut request = request.clone();
    if request.depth == 0 {
        request.separator.clear();
    }
    loop {
        let page = session.within(client.usage(request.clone())).await?;
        page.total.iter().filter(|_| request.depth == 0).for_each(|total| tree.add(total));
        page.children.iter().for_each(|child| tree.add(child));
        if page.next.is_empty() {
            return Ok(tree);
        }
        request.from = page.next;
    }
}

/// Reads all keys, because an etcd does not know the size of a prefix.
async fn read(
    session: &Session,
    client: &Client,
    request: &UsageRequest,
    mut tree: Tree,
) -> client::Result<Tree> {
    let mut pages = client.get(request.prefix.clone()).prefix().pages(KEYS_PAGE);
    while let Some(page) = session.within(pages.next()).await? {
        for kv in page.kvs {
            let bytes = i64::try_from(kv.key.len() + kv.value.len()).unwrap_or(i64::MAX);
            tree.add(&Usage { prefix: kv.key, keys: 1, bytes, is_key: true });
        }
    }
    Ok(tree)
}

/// A key, or the keys below a prefix.
#[derive(Debug, Default)]
struct UsageNode {
    prefix: Vec<u8>,
    keys: i64,
    bytes: i64,
    /// The largest prefixes below this one; sorted once they are complete.
    children: Vec<Self>,
    /// The number of further prefixes, and their keys and bytes.
    others: (usize, i64, i64),
}

struct Tree {
    separator: Vec<u8>,
    depth: usize,
    /// Whether keys are shown, too.
    with_keys: bool,
    /// The prefixes of the last addition, shortest first.
    open: Vec<UsageNode>,
}

impl Tree {
    fn new(request: &UsageRequest, with_keys: bool) -> Self {
        Self {
            separator: request.separator.to_vec(),
            depth: usize::try_from(request.depth).unwrap_or(usize::MAX),
            with_keys,
            open: vec![UsageNode { prefix: request.prefix.to_vec(), ..UsageNode::default() }],
        }
    }

    /// Adds the next key or prefix in order.
    fn add(&mut self, Usage { prefix, keys, bytes, is_key }: &Usage) {
        while self.open.len() > 1 && self.open.last().is_some_and(|last| !prefix.starts_with(&last.prefix)) {
            self.close();
        }
        while self.open.len() <= self.depth {
            let start = self.open.last().map_or(0, |last| last.prefix.len());
            let Some(end) = end_of_level(prefix, start, &self.separator) else { break };
            self.open.push(UsageNode { prefix: prefix[..end].to_vec(), ..UsageNode::default() });
        }
        for node in &mut self.open {
            node.keys += keys;
            node.bytes += bytes;
        }
        if self.with_keys && *is_key && self.open.len() <= self.depth {
            self.open.push(UsageNode {
                prefix: prefix.to_vec(),
                keys: *keys,
                bytes: *bytes,
                ..UsageNode::default()
            });
            self.close();
        }
    }

    /// Completes the last node.
    fn close(&mut self) {
        let Some(mut node) = self.open.pop() else { return };
        node.keep_largest(SHOWN_MAX);
        if let Some(parent) = self.open.last_mut() {
            parent.children.push(node);
            if parent.children.len() >= 2 * SHOWN_MAX {
                parent.keep_largest(SHOWN_MAX);
            }
        }
    }

    fn finish(mut self) -> UsageNode {
        while self.open.len() > 1 {
            self.close();
        }
        let mut root = self.open.pop().unwrap_or_default();
        root.keep_largest(SHOWN_MAX);
        root
    }
}

impl UsageNode {
    fn keep_largest(&mut self, count: usize) {
        self.children.sort_by_cached_key(|child| (Reverse(child.bytes), child.prefix.clone()));
        for child in self.children.drain(count.min(self.children.len())..) {
            let (prefixes, keys, bytes) = self.others;
            self.others = (prefixes + 1, keys + child.keys, bytes + child.bytes);
        }
    }

    fn text(&self) -> String {
        let mut rows = Vec::new();
        self.rows(0, &mut rows);
        let width = |cells: fn(&Row) -> &String| rows.iter().map(|row| cells(row).len()).max().unwrap_or(0);
        let (sizes, keys) = (width(|row| &row.size), width(|row| &row.keys));
        let line = |row: &Row| {
            let indent = "  ".repeat(row.level);
            format!("{:>sizes$}  {:>keys$}  {indent}{}\n", row.size, row.keys, row.name)
        };
        rows.iter().map(line).collect()
    }

    fn rows(&self, level: usize, rows: &mut Vec<Row>) {
        rows.push(Row::new(level, printable(&self.prefix), self.keys, self.bytes));
        self.children.iter().for_each(|child| child.rows(level + 1, rows));
        let (prefixes, keys, bytes) = self.others;
        if prefixes > 0 {
            let name = format!("({prefixes} smaller ones)");
            rows.push(Row::new(level + 1, name, keys, bytes));
        }
    }
}

struct Row {
    level: usize,
    size: String,
    keys: String,
    name: String,
}

impl Row {
    fn new(level: usize, name: String, keys: i64, bytes: i64) -> Self {
        Self { level, size: si(bytes.unsigned_abs()), keys: keys.to_string(), name }
    }
}

/// The name of a prefix or key; in quotes if it has characters that a terminal would not show.
pub(super) fn printable(name: &[u8]) -> String {
    match std::str::from_utf8(name) {
        Ok("") => "(all keys)".to_owned(),
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => quote(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(depth: i64, with_keys: bool, keys: impl IntoIterator<Item = String>) -> UsageNode {
        let request = UsageRequest { separator: "/".into(), depth, ..UsageRequest::default() };
        let mut tree = Tree::new(&request, with_keys);
        for key in keys {
            let bytes = i64::try_from(key.len()).unwrap() + 5;
            tree.add(&Usage { prefix: key.into(), keys: 1, bytes, is_key: true });
        }
        tree.finish()
    }

    #[test]
    fn prefixes_are_a_tree_sorted_by_size() {
        let keys = ["/a/x/1", "/b/1", "/b/2", "/b/y/1", "/b/z/1", "/b/z/2", "c"].map(str::to_owned);
        let expected = "\
68 B  7  (all keys)
51 B  5    /b/
22 B  2      /b/z/
11 B  1      /b/y/
11 B  1    /a/
11 B  1      /a/x/
";
        assert_eq!(usage(2, false, keys.clone()).text(), expected);
        assert_eq!(usage(0, false, keys.clone()).text(), "68 B  7  (all keys)\n");
        let expected = "\
68 B  7  (all keys)
51 B  5    /b/
11 B  1    /a/
 6 B  1    c
";
        assert_eq!(usage(1, true, keys).text(), expected);
    }

    #[test]
    fn only_the_largest_prefixes_are_kept() {
        let keys = (0..5000).flat_map(|number| {
            let count = if number == 4000 { 2 } else { 1 };
            (0..count).map(move |key| format!("{number:04}/{key}"))
        });
        let root = usage(1, false, keys);
        assert_eq!((root.keys, root.children.len()), (5001, SHOWN_MAX));
        assert_eq!(root.children[0].prefix, b"4000/");
        assert_eq!(root.others.0, 4900);
        let shown: i64 = root.children.iter().map(|child| child.bytes).sum();
        assert_eq!(shown + root.others.2, root.bytes);
    }
}
