//! What etcd's data says against a conversion. The takeover, the switch and `migrate-from-etcd` all apply these checks.
//!
//! All three refuse an obstacle. The operator may accept a risk: the takeover waits for consent, the switch asks, and
//! `migrate-from-etcd` warns, because it leaves etcd's data as it is. NOSPACE is neither: the new members keep that alarm, and
//! clear it when the data fits.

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
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct EtcdFacts {
    /// Whether the alarm CORRUPT is raised.
    pub is_corrupt: bool,
    /// Whether the v3 API has authentication.
    pub has_auth: bool,
    /// Whether the v2 API has authentication.
    pub has_v2_auth: bool,
    /// Whether the v2 store has keys, users or roles.
    pub has_v2_data: bool,
    /// Whether the v3 API has keys under the prefix of the v2 API, as a rollback can leave them.
    pub has_left_v2_keys: bool,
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

pub(crate) const ONLY_V2_AUTH: Obstacle = Obstacle {
    check: "auth",
    cause: "only etcd's v2 API has authentication, so any client of the v3 API could read and change the v2 keys",
    remedy: "Create the same users in the v3 API and enable its authentication, or turn the v2 authentication off.",
};

const OPEN_MEMBER_LIST: Obstacle = Obstacle {
    check: "auth",
    cause: "with authentication, etcd-rs lists its members only with a token, which stops Patroni up to 4.1.0 and RabbitMQ 4.2",
    remedy: "Upgrade such clients. For Patroni, `use_proxies: true` in its etcd3 section also works.",
};

const V2_CLIENTS: Obstacle = Obstacle {
    check: "v2",
    cause: "the v3 API has authentication, so etcd-rs refuses each client of the v2 API that has no v3 user",
    remedy: "Give each such client a v3 user with a permission under __etcd_v2/; see v2-api.md.",
};

const LEFT_V2_KEYS: Obstacle = Obstacle {
    check: "v2",
    cause: "a rollback has left v3 keys under __etcd_v2/, which return as keys of the v2 API",
    remedy: "If they are outdated, remove them with `del --prefix __etcd_v2/`.",
};

impl std::fmt::Display for Obstacle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}. {}", self.cause, self.remedy.trim_end_matches('.'))
    }
}

impl EtcdFacts {
    /// Reads a directory on which etcd may run. The v2 store needs a replay of the log, so it is read only `with_v2`.
    /// The keys are not read, so the result never has [left v2 keys](Self::has_left_v2_keys).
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
        let v2 = match with_v2 {
            true => EtcdDir::open_unlocked(data_dir, wal_dir)?.v2_store()?,
            false => v2::Replay::default(),
        };
        Ok(Self { is_corrupt, has_auth: has_auth(&database)?, ..Self::of_v2_store(&v2) })
    }

    /// The facts that a v2 store alone shows.
    fn of_v2_store(v2: &v2::Replay) -> Self {
        Self { has_v2_auth: v2.has_authentication(), has_v2_data: !v2.is_empty(), ..Self::default() }
    }

    /// Reads a converted state, which also has the last entries of the log, before it gets the keys of `v2`.
    pub(crate) fn of_state(reader: &mvcc::Reader, backend: &dyn Backend, v2: &v2::Replay) -> Result<Self> {
        let mut is_corrupt = false;
        let mut alarms = backend.scan(Table::Alarm, &[], None)?;
        while let Some((key, _)) = alarms.next()? {
            is_corrupt |= alarm_of(key).is_some_and(|(alarm, _)| alarm == i32::from(AlarmType::Corrupt));
        }
        let has_auth = auth::AuthStore::open(backend)?.enabled();
        let (start, end) = v2::keys();
        let has_left_v2_keys = reader.count(&start, &end) > 0;
        Ok(Self { is_corrupt, has_auth, has_left_v2_keys, ..Self::of_v2_store(v2) })
    }

    /// All reasons not to convert.
    pub fn obstacles(self) -> impl Iterator<Item = Obstacle> {
        let opens_v2_keys = self.has_v2_auth && !self.has_auth;
        [self.is_corrupt.then_some(CORRUPT), opens_v2_keys.then_some(ONLY_V2_AUTH)].into_iter().flatten()
    }

    /// The changes for clients that the operator may accept. `has_open_member_list` tells whether this release of etcd lists
    /// its members without a token, and `serves_v2` whether the v2 API is enabled.
    pub fn risks(self, has_open_member_list: bool, serves_v2: bool) -> impl Iterator<Item = Obstacle> {
        let risks = [
            (self.has_auth && has_open_member_list).then_some(OPEN_MEMBER_LIST),
            (self.has_auth && self.has_v2_data && serves_v2).then_some(V2_CLIENTS),
            (self.has_left_v2_keys && serves_v2).then_some(LEFT_V2_KEYS),
        ];
        risks.into_iter().flatten()
    }

    /// # Errors
    /// The first obstacle, with its remedy.
    pub fn check(self) -> Result<()> {
        self.obstacles().next().map_or(Ok(()), |obstacle| Err(Error::DataDir(obstacle.to_string())))
    }
}

/// Whether the v3 API of a database has authentication.
pub(crate) fn has_auth(database: &Reader<std::fs::File>) -> Result<bool> {
    let Some(bucket) = database.bucket(AUTH)? else { return Ok(false) };
    Ok(bucket.get(b"authEnabled")?.is_some_and(|value| value == [1]))
}
