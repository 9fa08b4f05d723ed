//! The work of an attempt on the disk, in both directions: reads the old data, and creates the new data beside it.
//!
//! Both steps block their thread. A conversion writes only to the directory of its attempt, so the parent can abandon it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use datadir::takeover::{Layout, LockedEtcd, LockedEtcdRs, Record, RestoredEtcd, SourceLog, Store};
use datadir::{MemberRecord, StoppedMember};
use tokio::runtime::Handle;

use super::etcd;
use super::obstacles::{self, DataCheck};
use super::peers::Peers;
use super::port::Shared;
use super::protocol::Plan;
use super::status::{Digest, Report};
use crate::error::{Error, Result};

/// Keeps the old program from starting until it is dropped.
pub(super) type Lock = Box<dyn Send>;

/// The data that an attempt replaces.
#[derive(Debug)]
pub(super) enum OldData {
    Etcd(Box<LockedEtcd>),
    EtcdRs(Box<StoppedMember>),
}

impl OldData {
    /// Locks and reads the data. `work` is the directory of the attempt.
    pub(super) fn read(layout: &Layout, target: Store, work: &Path) -> Result<(Self, Lock)> {
        let data_dir = &layout.data_dir;
        let wal_dir = layout.wal_dir.as_deref();
        if target == Store::EtcdRs {
            let data = LockedEtcd::open(data_dir, wal_dir)?;
            let lock = data.lock()?;
            return Ok((Self::Etcd(Box::new(data)), Box::new(lock)));
        }
        let lock = LockedEtcdRs::open(data_dir)?;
        let data = Handle::current().block_on(lock.read(wal_dir, work))?;
        Ok((Self::EtcdRs(Box::new(data)), Box::new(lock)))
    }

    /// # Errors
    /// The data belongs to another member than the one that has greeted.
    pub(super) fn report(&self, member_id: u64, cluster_id: u64) -> Result<Report> {
        let members =
            self.members().into_iter().map(|member| if member.is_learner { 0 } else { member.id }).collect();
        let (ids, report) = match self {
            Self::Etcd(data) => {
                let report = Report {
                    log_end: data.log_end(),
                    term: data.term(),
                    base: data.base(),
                    members,
                    life: BTreeMap::new(),
                };
                ((data.identity().member_id.get(), data.identity().cluster_id.get()), report)
            }
            Self::EtcdRs(data) => {
                let known = data.provenance();
                let mut life = known.incarnations.clone();
                life.insert(0, known.start ^ known.forced_mark);
                (
                    (known.member_id, known.cluster_id),
                    Report { log_end: data.log_end(), members, life, ..Report::default() },
                )
            }
        };
        if ids != (member_id, cluster_id) {
            return Err(Error::DataDir(
                "the data directory belongs to another member now. Restart this member".to_owned(),
            ));
        }
        Ok(report)
    }

    fn members(&self) -> Vec<MemberRecord> {
        match self {
            Self::Etcd(data) => data.members(),
            Self::EtcdRs(data) => data.provenance().members.clone(),
        }
    }
}

/// The input of one member's conversion.
#[derive(Debug)]
pub(super) struct Conversion {
    pub(super) layout: Layout,
    pub(super) work: PathBuf,
    pub(super) plan: Plan,
    /// The record for the new directory, without the new id of the cluster.
    pub(super) record: Record,
    pub(super) restore_tool: PathBuf,
    pub(super) data_check: DataCheck,
    /// Whether the etcd of a rollback accepts keys in its v2 store.
    pub(super) has_v2_store: bool,
    pub(super) quota: Option<u64>,
    pub(super) peers: Peers,
    pub(super) shared: Shared,
}

#[derive(Debug)]
pub(super) enum Converted {
    /// A sealed directory.
    Sealed { path: PathBuf, record: Record, digest: Digest },
    /// etcd could not serve the new data, or the operator must accept a risk. Only a restart of this member removes the obstacle.
    Unfit(String),
}

impl Conversion {
    pub(super) fn run(mut self, old: OldData) -> Result<Converted> {
        let source = self.work.join("source");
        let new = self.work.join("new");
        backend::size_thread_pools();
        self.layout.discard()?;
        self.get_source(&old, &source)?;
        let digest = match old {
            OldData::Etcd(data) => {
                let source = SourceLog { entries: source, end: self.plan.log_end, term: self.plan.term };
                let incarnation = crate::member::life::random(host::Host::REAL);
                let converting = data.convert(&source, self.record.attempt, incarnation, &new);
                let (digest, facts) = Handle::current().block_on(converting)?;
                facts.check()?;
                let risks = match self.data_check.accepted_risks(facts) {
                    Ok(risks) => risks,
                    Err(why) => return Ok(Converted::Unfit(why)),
                };
                for risk in risks {
                    tracing::warn!(risk, "ETCD_TAKEOVER_TO accepts a change for clients");
                }
                digest
            }
            OldData::EtcdRs(data) => {
                drop(data);
                // The copy of the old data would take up space.
                drop(std::fs::remove_dir_all(self.work.join("member")));
                self.restore(&source, &new)?;
                let restored = RestoredEtcd::new(&new);
                // etcd's tool has checked the hash of the snapshot, so the digest covers only what has changed since.
                let mut digest = restored.complete(&self.record.members, self.has_v2_store)?;
                let bytes = restored.database_bytes()?;
                if let Err(why) = obstacles::room_for_etcd(bytes, self.quota, self.layout.wal_dir.as_deref())
                {
                    return Ok(Converted::Unfit(why));
                }
                self.record.new_cluster_id = LockedEtcd::open(&new, None)?.identity().cluster_id.get();
                digest.insert("cluster id".to_owned(), self.record.new_cluster_id);
                digest
            }
        };
        let path = new.join("member");
        Layout::seal(&path, &self.record)?;
        Ok(Converted::Sealed { path, record: self.record, digest })
    }

    /// Writes and offers the file that all members convert, or gets it from the source.
    fn get_source(&self, old: &OldData, path: &Path) -> Result<()> {
        let Record { attempt, member_id, ref members, .. } = self.record;
        if let Some(source) =
            members.iter().find(|member| member.id == self.plan.source && member.id != member_id)
        {
            let copied = Handle::current().block_on(self.peers.download(source, &self.shared, attempt, path));
            return copied.map_err(Error::io(format!("write {}", path.display())));
        }
        match old {
            OldData::Etcd(data) => data.write_entries(self.plan.base, path)?,
            OldData::EtcdRs(data) => LockedEtcdRs::write_snapshot(data, path)?,
        }
        *self.shared.offered.lock() = Some((attempt, path.to_owned()));
        Ok(())
    }

    /// The attempt is the token of the cluster, so the new members have new ids, and refuse all earlier ones.
    fn restore(&self, snapshot: &Path, data_dir: &Path) -> Result<()> {
        let Record { attempt, member_id, ref members, .. } = self.record;
        // Real names need not be unique. Each etcd publishes its name when it starts.
        let entries = members
            .iter()
            .flat_map(|member| member.peer_urls.iter().map(|url| format!("{:x}={url}", member.id)));
        let own = members
            .iter()
            .filter(|member| member.id == member_id)
            .flat_map(|member| member.peer_urls.clone());
        let flags = [
            format!("--name={member_id:x}"),
            format!("--initial-cluster={}", entries.collect::<Vec<_>>().join(",")),
            format!("--initial-advertise-peer-urls={}", own.collect::<Vec<_>>().join(",")),
            format!("--initial-cluster-token={attempt:016x}"),
        ];
        let tool = &self.restore_tool;
        let output = etcd::run(tool, |command| {
            command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(data_dir).args(flags)
        });
        let output = output.map_err(Error::io(format!("run {}", tool.display())))?;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(Error::DataDir(format!(
            "{} has failed ({}): {}",
            tool.display(),
            output.status,
            etcd::cause(&said)
        )))
    }
}
