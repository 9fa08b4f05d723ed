//! The ids with which members have served. There is one cluster, and the id of a lost disk never returns.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::trace::check;

#[derive(Default)]
pub(crate) struct Ids {
    cluster: Option<String>,
    lost: BTreeSet<String>,
}

/// The ids of the member and of its cluster, once a data directory has them.
pub(crate) fn stored(data_dir: &Path) -> Option<(String, String)> {
    let text = fs::read_to_string(data_dir.join("member/IDENTITY")).ok()?;
    let (member, cluster) = text.trim_end().split_once(' ')?;
    Some((member.to_owned(), cluster.to_owned()))
}

impl Ids {
    /// Checks a member that begins to serve.
    pub(crate) fn serves(&mut self, data_dir: &Path) {
        let (member, cluster) = stored(data_dir).expect("a member that serves has ids");
        check!(!self.lost.contains(&member), "member {member} serves again although it has lost its disks");
        let first = self.cluster.get_or_insert_with(|| cluster.clone());
        check!(*first == cluster, "two clusters: member {member} serves in {cluster}, others in {first}");
    }

    /// Records that a data directory is about to be lost.
    pub(crate) fn loses(&mut self, data_dir: &Path) {
        self.lost.extend(stored(data_dir).map(|(member, _)| member));
    }
}
