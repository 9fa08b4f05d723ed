//! `du`: how many keys and bytes each prefix has, and how much history.
//!
//! The server tells the size of each prefix at the last level, and this adds them up. They arrive in order, so
//! only the prefixes of the current one are open; the others are complete. Of those the largest are kept,
//! which bounds the memory for any number of keys.

use std::cmp::Reverse;

use api::etcdrs::v1::{Space, Usage, UsageRequest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use client::{Client, Code, Error};
use mvcc::end_of_level;
use serde_json::{Value, json};

use super::get::pages_of;
use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::output::out;
use crate::printer::{Format, si};

/// The number of prefixes to read at once.
const PAGE: i64 = 10_000;

/// How many levels of prefixes are shown by default: the resources of Kubernetes, such as `/registry/pods/`.
const DEPTH: i64 = 2;

/// What ends a level by default.
pub(super) const SEPARATOR: &str = "/";

/// How many prefixes and keys are shown below each prefix.
const SHOWN_MAX: usize = 100;

/// A smaller history is not worth the advice to compact it.
const ADVISED_BYTES_MIN: i64 = 64_000;

const KUBERNETES_PREFIX: &[u8] = b"/registry/";

pub(super) static COMMAND: Command = Command {
    name: "du",
    usage: "[options] [prefix]",
    short: "Shows how much space the keys below each prefix use",
    long: "Shows how much space the keys below each prefix use, largest first: the size\n\
           of their keys and values, their number, and the prefix.\n\
           \n\
           If there is history, a column before the prefix shows its size: the values\n\
           that were replaced or deleted since the last compaction. To count it, the\n\
           member visits every revision; with --current the response is immediate.\n\
           \n\
           Each old value counts with its key and about 25 bytes of overhead. In JSON,\n\
           prefixes are base64.",
    flags: &[
        Flag::bool("all", "show keys, too").short('a'),
        Flag::bool("current", "count only current values, not the history"),
        Flag::uint("depth", "2", "how many levels of prefixes to show"),
        Flag::string("separator", SEPARATOR, "the text that ends a level"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let request = UsageRequest { limit: PAGE, ..request(&invocation, "du")? };
    let with_keys = invocation.parsed.on("all");
    let mut with_history = !invocation.parsed.on("current");
    let (session, _) = invocation.session()?;
    let is_json = is_json(&session, "du")?;
    let client = session.connect().await?;
    let new = || Tree::new(&request, with_keys);
    let mut answer = ask(&session, &client, &request, with_history, new()).await;
    // An etcd knows no size.
    if matches!(answer, Err(Error::Rpc { code: Code::Unimplemented, .. })) {
        with_history = false;
        answer = read(&session, &client, &request, new()).await;
    }
    let root = answer?.finish();
    let has_much_history = root.size.needs_compaction();
    let has_kubernetes = has_much_history && has_kubernetes(&session, &client, &request.prefix).await;
    if is_json {
        let mut json = root.json(with_history);
        if with_history {
            json["compaction_advised"] = (has_much_history && !has_kubernetes).into();
        }
        return Ok(out(format!("{json}\n"))?);
    }
    Ok(out(root.text() + &root.advice(has_kubernetes))?)
}

/// Whether this is the store of a Kubernetes cluster. With another `--etcd-prefix`, only the key of its compactor shows that.
/// The user may not be permitted to read either.
async fn has_kubernetes(session: &Session, client: &Client, prefix: &[u8]) -> bool {
    let objects = if prefix.starts_with(KUBERNETES_PREFIX) { prefix } else { KUBERNETES_PREFIX };
    for keys in [client.get(diagnosis::COMPACTION_KEY), client.get(objects.to_vec()).prefix()] {
        if session.within(keys.count_only().serializable()).await.is_ok_and(|found| found.count > 0) {
            return true;
        }
    }
    false
}

/// Whether the output format is JSON. The only other supported format is the simple one.
pub(super) fn is_json(session: &Session, command: &str) -> Result<bool> {
    match session.format() {
        Format::Simple => Ok(false),
        Format::Json => Ok(true),
        _ => Err(Failure::bad_feature(format!(
            "{command} supports only `--write-out=simple` and `--write-out=json`"
        ))),
    }
}

/// The prefix, separator and depth of a command line.
pub(super) fn request(invocation: &Invocation, command: &str) -> Result<UsageRequest> {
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
    with_history: bool,
    mut tree: Tree,
) -> client::Result<Tree> {
    let mut request = request.clone();
    if request.depth == 0 {
        request.separator.clear();
    }
    loop {
        let (total, children, next) = if with_history {
            let page = session.while_responding(client, "counting", client.space(request.clone())).await?;
            (page.total, page.children, page.next)
        } else {
            let page = session.within(client.usage(request.clone())).await?;
            let space = |Usage { prefix, keys, bytes, is_key }| Space {
                prefix,
                is_key,
                keys,
                bytes,
                history_bytes: 0,
            };
            (page.total.map(space), page.children.into_iter().map(space).collect(), page.next)
        };
        total.iter().filter(|_| request.depth == 0).for_each(|total| tree.add(total));
        children.iter().for_each(|child| tree.add(child));
        if next.is_empty() {
            return Ok(tree);
        }
        request.from = next;
    }
}

/// Reads all keys, because an etcd does not know the size of a prefix.
async fn read(
    session: &Session,
    client: &Client,
    request: &UsageRequest,
    mut tree: Tree,
) -> client::Result<Tree> {
    let mut pages = pages_of(client, &request.prefix, 0);
    while let Some(page) = session.while_responding(client, "reading", pages.next()).await? {
        for kv in page.kvs {
            let bytes = i64::try_from(kv.key.len() + kv.value.len()).unwrap_or(i64::MAX);
            tree.add(&Space { prefix: kv.key, keys: 1, bytes, is_key: true, history_bytes: 0 });
        }
    }
    Ok(tree)
}

/// The size of some keys and of their history.
#[derive(Clone, Copy, Debug, Default)]
struct PrefixSize {
    keys: i64,
    bytes: i64,
    history_bytes: i64,
}

impl PrefixSize {
    fn add(&mut self, more: Self) {
        self.keys += more.keys;
        self.bytes += more.bytes;
        self.history_bytes += more.history_bytes;
    }

    /// Whether a compaction would free at least a quarter of the space.
    fn needs_compaction(self) -> bool {
        self.history_bytes >= ADVISED_BYTES_MIN.max(self.bytes / 3)
    }

    fn json(self, with_history: bool) -> Value {
        let mut json = json!({"keys": self.keys, "bytes": self.bytes});
        if with_history {
            json["history_bytes"] = self.history_bytes.into();
        }
        json
    }
}

/// A key, or the keys below a prefix.
#[derive(Debug, Default)]
struct UsageNode {
    prefix: Vec<u8>,
    is_key: bool,
    size: PrefixSize,
    /// The largest prefixes below this one; sorted once they are complete.
    children: Vec<Self>,
    /// The number of further prefixes, and their size.
    others: (usize, PrefixSize),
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
    fn add(&mut self, Space { prefix, is_key, keys, bytes, history_bytes }: &Space) {
        let size = PrefixSize { keys: *keys, bytes: *bytes, history_bytes: *history_bytes };
        while self.open.len() > 1 && self.open.last().is_some_and(|last| !prefix.starts_with(&last.prefix)) {
            self.close();
        }
        while self.open.len() <= self.depth {
            let start = self.open.last().map_or(0, |last| last.prefix.len());
            let Some(end) = end_of_level(prefix, start, &self.separator) else { break };
            self.open.push(UsageNode { prefix: prefix[..end].to_vec(), ..UsageNode::default() });
        }
        for node in &mut self.open {
            node.size.add(size);
        }
        if self.with_keys && *is_key && self.open.len() <= self.depth {
            self.open.push(UsageNode { prefix: prefix.to_vec(), is_key: true, size, ..UsageNode::default() });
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
        let rank =
            |child: &Self| (Reverse(child.size.bytes + child.size.history_bytes), child.prefix.clone());
        self.children.sort_by_cached_key(rank);
        for child in self.children.drain(count.min(self.children.len())..) {
            self.others.0 += 1;
            self.others.1.add(child.size);
        }
    }

    /// The table. It has titles and a column for the history only if there is history.
    fn text(&self) -> String {
        let has_history = self.size.history_bytes > 0;
        let mut rows: Vec<Row> = Vec::new();
        if has_history {
            rows.push(["SIZE", "KEYS", "HISTORY", "PREFIX"].map(str::to_owned));
        }
        self.rows(0, &mut rows);
        let [sizes, counts, histories] =
            [0, 1, 2].map(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0));
        let line = |[size, keys, history, name]: &Row| {
            let history = if has_history { format!("{history:>histories$}  ") } else { String::new() };
            format!("{size:>sizes$}  {keys:>counts$}  {history}{name}\n")
        };
        rows.iter().map(line).collect()
    }

    fn rows(&self, level: usize, rows: &mut Vec<Row>) {
        rows.push(row(level, &printable(&self.prefix), self.size));
        self.children.iter().for_each(|child| child.rows(level + 1, rows));
        let (prefixes, size) = self.others;
        if prefixes > 0 {
            rows.push(row(level + 1, &format!("({prefixes} smaller ones)"), size));
        }
    }

    /// The lines below the table; empty unless there is much history.
    fn advice(&self, has_kubernetes: bool) -> String {
        if !self.size.needs_compaction() {
            return String::new();
        }
        let PrefixSize { bytes, history_bytes, .. } = self.size;
        let advice = if has_kubernetes {
            "kube-apiserver compacts it, and keeps up to ten minutes.\n\
             Allow twice the whole store in --quota-backend-bytes; see docs/kubernetes.md."
        } else {
            "A compaction frees it: etcd-rs-ctl compaction now\n\
             To keep it small, start the members with --auto-compaction-retention."
        };
        format!(
            "\nHistory takes {} of {}. {advice}\n",
            si(history_bytes.unsigned_abs()),
            si((bytes + history_bytes).unsigned_abs()),
        )
    }

    fn json(&self, with_history: bool) -> Value {
        let mut json = self.size.json(with_history);
        json["prefix"] = BASE64.encode(&self.prefix).into();
        json["is_key"] = self.is_key.into();
        json["children"] = self.children.iter().map(|child| child.json(with_history)).collect();
        let (prefixes, size) = self.others;
        if prefixes > 0 {
            json["others"] = size.json(with_history);
            json["others"]["count"] = prefixes.into();
        }
        json
    }
}

/// The size, the number of keys, the size of the history, and the indented name.
type Row = [String; 4];

fn row(level: usize, name: &str, PrefixSize { keys, bytes, history_bytes }: PrefixSize) -> Row {
    [si(bytes.unsigned_abs()), keys.to_string(), si(history_bytes.unsigned_abs()), "  ".repeat(level) + name]
}

/// The name of a prefix or key; in quotes if it has characters that a terminal would not show.
pub(super) fn printable(name: &[u8]) -> String {
    if name.is_empty() { "(all keys)".to_owned() } else { go::printable(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(depth: i64, with_keys: bool, keys: impl IntoIterator<Item = String>) -> UsageNode {
        let request = UsageRequest { separator: "/".into(), depth, ..UsageRequest::default() };
        let mut tree = Tree::new(&request, with_keys);
        for key in keys {
            let bytes = i64::try_from(key.len()).unwrap() + 5;
            tree.add(&Space { prefix: key.into(), keys: 1, bytes, is_key: true, history_bytes: 0 });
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
    fn compaction_is_advised_if_it_frees_a_quarter_and_more_than_a_trifle() {
        let advised = |bytes, history_bytes| PrefixSize { keys: 1, bytes, history_bytes }.needs_compaction();
        assert!(advised(0, 64_000) && advised(3_000_000, 1_000_000));
        assert!(!advised(0, 63_999) && !advised(3_000_000, 999_999));
    }

    #[test]
    fn only_the_largest_prefixes_are_kept() {
        let keys = (0..5000).flat_map(|number| {
            let count = if number == 4000 { 2 } else { 1 };
            (0..count).map(move |key| format!("{number:04}/{key}"))
        });
        let root = usage(1, false, keys);
        assert_eq!((root.size.keys, root.children.len()), (5001, SHOWN_MAX));
        assert_eq!(root.children[0].prefix, b"4000/");
        assert_eq!(root.others.0, 4900);
        let shown: i64 = root.children.iter().map(|child| child.size.bytes).sum();
        assert_eq!(shown + root.others.1.bytes, root.size.bytes);
    }
}
