//! The format `table`: the ASCII border of etcdctl 3.2 to 3.6 with the columns of 3.7.
//!
//! Titles are centred and cells are right-aligned. Cells of more than thirty characters are wrapped at spaces
//! into lines of similar length.

use api::etcdrs::v1::Limits;
use api::etcdserverpb::StatusResponse;

use super::simple::{hash_kv_row, member_row, offline_hash_row, quota_name, snapshot_row, status_row};
use super::size::like;
use super::{Answer, Health};

/// The maximum width of a cell before it is wrapped.
const CELL_MAX: usize = 30;

const MEMBERS: &[&str] = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
const HEALTH: &[&str] = &["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const STATUS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];
const HASH_KV: &[&str] = &["ENDPOINT", "HASH", "HASH REVISION"];
const OFFLINE_HASH: &[&str] = &["HASH", "HASH REVISION", "COMPACT REVISION"];
const QUOTAS: &[&str] = &["PREFIX", "SIZE", "MAXIMUM", "KEYS", "MAXIMUM", "HISTORY", "MAXIMUM"];
const SNAPSHOT: &[&str] = &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

/// Returns whether the format supports this answer.
pub(super) fn print(out: &mut Vec<u8>, answer: &Answer<'_>) -> bool {
    let (titles, rows): (_, Vec<Vec<String>>) = match answer {
        Answer::Members(response) => (MEMBERS, response.members.iter().map(member_row).collect()),
        Answer::Health(endpoints) => (HEALTH, endpoints.iter().map(health_row).collect()),
        Answer::Status(endpoints) => (STATUS, endpoints.iter().map(status_row).collect()),
        Answer::HashKv(endpoints) => (HASH_KV, endpoints.iter().map(hash_kv_row).collect()),
        Answer::SnapshotStatus(status) => (SNAPSHOT, vec![snapshot_row(status)]),
        Answer::OfflineHash(hash) => (OFFLINE_HASH, vec![offline_hash_row(hash)]),
        Answer::Quotas(response) => (QUOTAS, response.limits.iter().map(quota_row).collect()),
        _ => return false,
    };
    out.extend_from_slice(draw(titles, &rows).as_bytes());
    true
}

fn quota_row(limits: &Limits) -> Vec<String> {
    let quota = &limits.quota.clone().unwrap_or_default();
    let history = |bytes: i64| like(limits.history_bytes, bytes);
    let size = |bytes: i64| like(quota.bytes, bytes);
    let limit = |limit: i64, text: String| if limit == 0 { "none".to_owned() } else { text };
    vec![
        quota_name(quota),
        size(quota.bytes_used),
        limit(quota.bytes, size(quota.bytes)),
        quota.keys_used.to_string(),
        limit(quota.keys, quota.keys.to_string()),
        if limits.history_bytes == 0 { String::new() } else { history(limits.history_bytes_used) },
        limit(limits.history_bytes, history(limits.history_bytes)),
    ]
}

/// The table of `endpoint status` with a last column for the version of etcd-rs at each endpoint.
pub(crate) fn status_with_builds(endpoints: &[(String, StatusResponse)], builds: Vec<String>) -> String {
    let row = |(endpoint, build)| [status_row(endpoint), vec![build]].concat();
    let rows: Vec<Vec<String>> = endpoints.iter().zip(builds).map(row).collect();
    draw(&[STATUS, &["ETCD-RS VERSION"]].concat(), &rows)
}

fn health_row(health: &Health) -> Vec<String> {
    vec![
        health.endpoint.clone(),
        health.error.is_none().to_string(),
        health.took(),
        health.error.clone().unwrap_or_default(),
    ]
}

fn draw(titles: &[&str], rows: &[Vec<String>]) -> String {
    let cells: Vec<Vec<Vec<String>>> =
        rows.iter().map(|row| row.iter().map(|cell| wrap(cell)).collect()).collect();
    let widths: Vec<usize> = (0..titles.len())
        .map(|column| {
            let lines = cells.iter().flat_map(|row| &row[column]).map(|line| width(line));
            lines.chain([width(titles[column])]).max().unwrap_or(0)
        })
        .collect();

    let border: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect();
    let border = format!("{border}+\n");
    let heading: String =
        titles.iter().zip(&widths).map(|(title, &width)| format!("| {} ", centred(title, width))).collect();
    let body: String = cells.iter().map(|row| draw_row(row, &widths)).collect();
    format!("{border}{heading}|\n{border}{body}{border}")
}

fn draw_row(cells: &[Vec<String>], widths: &[usize]) -> String {
    let height = cells.iter().map(Vec::len).max().unwrap_or(0);
    let mut text = String::new();
    for line in 0..height {
        for (cell, &width) in cells.iter().zip(widths) {
            let part = cell.get(line).map_or("", String::as_str);
            text.push_str(&format!("| {part:>width$} "));
        }
        text.push_str("|\n");
    }
    text
}

/// Centres the text; an odd space goes to the right.
fn centred(text: &str, room: usize) -> String {
    let space = room.saturating_sub(width(text));
    let left = space / 2;
    format!("{}{text}{}", " ".repeat(left), " ".repeat(space - left))
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Wraps a wide cell at its spaces. No line exceeds `CELL_MAX`, or the longest word if that is longer.
/// Minimizes the sum of the squared free space of all lines but the last.
fn wrap(cell: &str) -> Vec<String> {
    if width(cell) <= CELL_MAX {
        return vec![cell.to_owned()];
    }
    let words: Vec<&str> = cell.split(' ').collect();
    let limit = words.iter().map(|word| width(word)).max().unwrap_or(0).max(CELL_MAX);
    // best[i]: the cost of wrapping the words from i on, and the end of their first line.
    let mut best = vec![(0, words.len()); words.len() + 1];
    for first in (0..words.len()).rev() {
        best[first] = (first + 1..=words.len())
            .map(|end| (words[first..end].join(" "), end))
            .filter(|(line, _)| width(line) <= limit)
            .map(|(line, end)| {
                let space = if end == words.len() { 0 } else { (limit - width(&line)).pow(2) };
                (space + best[end].0, end)
            })
            .min_by_key(|&(cost, _)| cost)
            .unwrap_or((0, words.len()));
    }
    let mut lines = Vec::new();
    let mut first = 0;
    while first < words.len() {
        let end = best[first].1;
        lines.push(words[first..end].join(" "));
        first = end;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_are_centred_and_cells_are_right_aligned() {
        let table =
            draw(&["ID", "NAME"], &[vec!["12345".into(), "n".into()], vec!["1".into(), String::new()]]);
        assert_eq!(
            table,
            "+-------+------+\n\
             |  ID   | NAME |\n\
             +-------+------+\n\
             | 12345 |    n |\n\
             |     1 |      |\n\
             +-------+------+\n"
        );
    }

    #[test]
    fn a_wide_cell_is_wrapped_at_spaces() {
        assert_eq!(
            wrap("memberID:10276657743932975437 alarm:NOSPACE"),
            ["memberID:10276657743932975437", "alarm:NOSPACE"]
        );
        assert_eq!(wrap("context deadline exceeded"), ["context deadline exceeded"]);
        let url = "http://a-rather-long-name.example.com:2379";
        assert_eq!(wrap(url), [url]);
        let table = draw(&["E"], &[vec!["0123456789 0123456789 0123456789 x".into()]]);
        assert_eq!(table.lines().count(), 6, "{table}");
    }
}
