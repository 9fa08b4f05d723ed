//! What etcd's data says against a conversion. The takeover, the switch and `migrate-from-etcd` all apply these checks.

use std::path::Path;

use api::etcdserverpb::{AlarmMember, AlarmType};
use backend::{Backend, Table};
use boltdb::Reader;
use prost::Message as _;
use snapshot::buckets::{ALARM, AUTH};
use state::alarms::alarm_of;

use crate::error::{Error, Result};
use crate::etcd_dir::EtcdDir;
use crate::import::each;

/// The state of an etcd, as far as it decides about a conversion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EtcdFacts {
    /// Whether the alarm CORRUPT is raised.
    pub is_corrupt: bool,
    /// Whether the v3 API has authentication.
    pub has_auth: bool,
    /// Whether only the v2 API has authentication.
    pub has_only_v2_auth: bool,
}

/// A reason not to convert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The name of the check.
    pub check: &'static str,
    /// What is wrong.
    pub cause: &'static str,
    /// What the operator can do, in whole sentences.
    pub remedy: &'static str,
}

const CORRUPT: Obstacle = Obstacle {
    check: "alarms",
    cause: "the alarm CORRUPT is raised in etcd",
    remedy: "Replace the member that it names, and run `etcdctl alarm disarm`.",
};

const ONLY_V2_AUTH: Obstacle = Obstacle {
    check: "auth",
    cause: "only etcd's v2 API has authentication, so any client of the v3 API could read and change the v2 keys",
    remedy: "Create the same users in the v3 API and enable its authentication, or turn the v2 authentication off.",
};

impl EtcdFacts {
    /// Reads a directory on which etcd may run. The v2 store needs a replay of the log, so it is read only `with_v2`.
    ///
    /// # Errors
    /// A file is missing or damaged, or etcd has changed it meanwhile.
    pub fn peek(data_dir: &Path, wal_dir: Option<&Path>, with_v2: bool) -> Result<Self> {
        let database = Reader::open(data_dir.join("member/snap/db"))?;
        let mut is_corrupt = false;
        each(&database, ALARM, |record| {
            is_corrupt |=
                AlarmMember::decode(record.key).is_ok_and(|alarm| alarm.alarm() == AlarmType::Corrupt);
            Ok(())
        })?;
        let has_auth = has_auth(&database)?;
        let has_only_v2_auth = with_v2
            && !has_auth
            && EtcdDir::open_unlocked(data_dir, wal_dir)?.v2_store()?.has_authentication();
        Ok(Self { is_corrupt, has_auth, has_only_v2_auth })
    }

    /// Reads a converted state, which also has the last entries of the log.
    pub(crate) fn of_state(backend: &dyn Backend, v2: &v2::Replay) -> Result<Self> {
        let mut is_corrupt = false;
        let mut alarms = backend.scan(Table::Alarm, &[], None)?;
        while let Some((key, _)) = alarms.next()? {
            is_corrupt |= alarm_of(key).is_some_and(|(alarm, _)| alarm == i32::from(AlarmType::Corrupt));
        }
        let has_auth = auth::AuthStore::open(backend)?.enabled();
        Ok(Self { is_corrupt, has_auth, has_only_v2_auth: !has_auth && v2.has_authentication() })
    }

    /// All reasons not to convert.
    pub fn obstacles(self) -> impl Iterator<Item = Obstacle> {
        self.is_corrupt.then_some(CORRUPT).into_iter().chain(self.has_only_v2_auth.then_some(ONLY_V2_AUTH))
    }

    /// # Errors
    /// The first obstacle, with its remedy.
    pub fn check(self) -> Result<()> {
        let Some(Obstacle { cause, remedy, .. }) = self.obstacles().next() else { return Ok(()) };
        Err(Error::DataDir(format!("{cause}. {}", remedy.trim_end_matches('.'))))
    }
}

/// Whether the v3 API of a database has authentication.
pub(super) fn has_auth(database: &Reader<std::fs::File>) -> Result<bool> {
    let Some(bucket) = database.bucket(AUTH)? else { return Ok(false) };
    Ok(bucket.get(b"authEnabled")?.is_some_and(|value| value == [1]))
}
