//! Golden scripts: entries go in, and responses, events, commits and stored tables come out.
//!
//! A line is one entry, or several if they are separated by ` ; `. The entries of a line are passed to the state
//! machine together. Words with `=` are options; `by=USER` and `term=N` are valid for every request.
//!
//! | requests | |
//! |---|---|
//! | `put KEY VALUE [lease=ID] [prev=1] [keep=value]`, `delete KEY [end=KEY]`, `compact REVISION` | keys |
//! | `txn [KEY VALUE] then OP, OP else OP`, with `put`, `delete` and `get KEY [rev=N]` | transactions |
//! | `grant ID TTL`, `revoke ID`, `expire ID...` | leases |
//! | `raise ALARM MEMBER`, `disarm ALARM MEMBER`, `full MEMBER`, `free MEMBER` | alarms |
//! | `found ID...`, `add ID [learner=1]`, `promote ID`, `remove ID`, `keep ID`, `version TEXT` | members |
//! | `user NAME`, `role NAME`, `give USER ROLE`, `take USER ROLE`, `permit ROLE KEY`, `auth on`, `auth off` | users |
//! | `quota PREFIX [bytes=N] [keys=N] [history=N]` | quotas by prefix |
//!
//! | other commands | |
//! |---|---|
//! | `show TABLE...` | prints `keys`, `leases`, `alarms`, `members`, `users`, `quotas` or `position` |
//! | `delete-compacted N` | deletes about that many records of the last compaction, which nothing else does |
//! | `flush`, `crash` | makes the commits durable; loses all others and opens the state again |
//! | `save`, `load` | copies the flushed state; loads that copy as a snapshot |

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{self as pb, AlarmType};
use api::internal::auth_change::Change;
use api::mvccpb::KeyValue;
use api::{ClusterId, MemberId, internal};
use auth::Identity;
use backend::{Backend as _, MemBackend};
use bytes::Bytes;
use etcd_rs_state::{
    Command, Entry, Event, Observer, OpOutput, Options, Outcome, Output, ReplicatedState, StateMachine,
};
use mvcc::{ChangeKind, RangeOptions};
use prost::Message as _;

#[test]
fn scripts_match_their_recorded_output() {
    testing::golden::run(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts"), Script::new, Script::run);
}

/// Member 1 of a cluster.
struct Script {
    backend: Arc<MemBackend>,
    machine: StateMachine,
    saved: Option<Arc<MemBackend>>,
    printed: Transcript,
}

/// The output of a command. It receives the events, so they appear in order with the commits.
#[derive(Default)]
struct Transcript(RefCell<String>);

impl Transcript {
    fn line(&self, line: impl AsRef<str>) {
        self.0.borrow_mut().extend([line.as_ref(), "\n"]);
    }
}

impl Observer for Transcript {
    fn is_proposer(&self, _proposer: u64) -> bool {
        true
    }

    fn is_awaited(&self, _request_id: u64) -> bool {
        true
    }

    fn notify(&self, event: Event) {
        if !matches!(event, Event::CommitStarted | Event::TxnStarted) {
            self.line(format!("event {event:?}"));
        }
    }
}

fn open(backend: &Arc<MemBackend>) -> StateMachine {
    let options = Options::new(MemberId::new(1), ClusterId::new(2));
    StateMachine::open(Arc::clone(backend) as _, options).expect("the state is valid")
}

impl Script {
    fn new() -> Self {
        let backend = Arc::new(MemBackend::forgetful());
        Self { machine: open(&backend), backend, saved: None, printed: Transcript::default() }
    }

    fn run(&mut self, line: &str) -> String {
        let words = Words::of(line);
        match words.plain[0] {
            "show" => words.plain[1..].iter().for_each(|table| self.show(table)),
            "flush" => self.backend.flush().expect("memory does not fail"),
            "delete-compacted" => {
                let compaction = self.machine.interrupted_compaction().expect("a compaction is unfinished");
                let more = compaction.run_chunk(words.number(1)).expect("memory does not fail");
                self.printed.line(format!("records deleted: {}, more: {more}", compaction.deleted()));
            }
            "crash" => {
                self.backend = Arc::new(self.backend.crash());
                self.machine = open(&self.backend);
            }
            "save" => self.saved = Some(Arc::new(self.backend.crash())),
            "load" => {
                self.backend = self.saved.take().expect("a state was saved");
                self.machine.load(Arc::clone(&self.backend) as _, &self.printed).expect("the state is valid");
            }
            _ => self.apply(line),
        }
        self.printed.0.take()
    }

    fn apply(&mut self, line: &str) {
        let first = self.machine.meta().last().map_or(0, |last| last.index + 1);
        let entry = |(index, text)| Entry::new(1, index, command(text, self.machine.state()).entry());
        let mut entries: Vec<Entry> = (first..).zip(line.split(" ; ")).map(entry).collect();
        while !entries.is_empty() {
            let outcome = self.machine.apply(entries.clone(), Duration::default, &self.printed);
            let outcome = outcome.expect("no entry is fatal");
            entries.drain(..outcome.entries);
            self.print(&outcome, line.contains(" ; "));
        }
    }

    fn print(&self, outcome: &Outcome, with_boundary: bool) {
        for (_, response) in &outcome.responses {
            self.printed
                .line(response.as_ref().map_or_else(|status| format!("refused: {}", status.text()), output));
        }
        for changes in &outcome.commit.changes {
            let keys = changes.changes.iter().map(|change| {
                format!("{}{}", if change.kind == ChangeKind::Put { "+" } else { "-" }, text(&change.key))
            });
            self.printed.line(format!("  changes at {}: {}", changes.main, list(keys)));
        }
        for compaction in &outcome.compactions {
            self.printed.line(format!("  compaction at {} to run", compaction.revision()));
        }
        if with_boundary {
            self.printed.line(format!("committed entries: {}", outcome.entries));
        }
    }

    fn show(&self, table: &str) {
        let state = self.machine.state();
        let meta = self.machine.meta();
        let content = match table {
            "keys" => pairs(&state.reader.range(&RangeOptions::prefix(Bytes::new())).expect("a range").kvs),
            "leases" => list(state.lessor.leases().into_iter().map(|id| {
                let keys = state.lessor.keys(id).expect("the lease exists");
                format!("{}:{}", id.get(), list(keys.iter().map(|key| text(key))))
            })),
            "alarms" => alarms(&state.alarms.list(AlarmType::None)),
            "members" => {
                let members = &state.members;
                let name =
                    |member: pb::Member| format!("{}{}", member.id, if member.is_learner { "?" } else { "" });
                let ids = list(members.list().into_iter().map(name));
                let removed = members.removed();
                format!("{ids} removed={removed:?} role={:?} version={:?}", members.role(), members.version())
            }
            "users" => {
                let rules = state.users.rules();
                let names = list(rules.users().map(str::to_owned));
                format!("{names} enabled={} revision={}", rules.enabled(), rules.revision())
            }
            "quotas" => {
                let quotas = state.prefix_quotas.read();
                list(quotas.iter().map(|quota| {
                    let history = quotas.history(&quota.prefix);
                    let history =
                        history.map(|history| format!(",history={}/{}", history.used(), history.limit()));
                    let history = history.unwrap_or_default();
                    format!("{}:bytes={},keys={}{history}", text(&quota.prefix), quota.bytes, quota.keys)
                }))
            }
            "position" => {
                format!("index={} hash={:016x} features={}", meta.index(), meta.hash(), meta.features)
            }
            other => panic!("unknown table {other}"),
        };
        self.printed.line(format!("{table}: {content}"));
    }
}

/// The words of a request.
struct Words<'a> {
    plain: Vec<&'a str>,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> Words<'a> {
    fn of(text: &'a str) -> Self {
        let plain = text.split_whitespace().filter(|word| !word.contains('=')).collect();
        Self { plain, options: text.split_whitespace().filter_map(|word| word.split_once('=')).collect() }
    }

    fn string(&self, at: usize) -> String {
        self.plain[at].to_owned()
    }

    fn number<N: std::str::FromStr>(&self, at: usize) -> N {
        self.plain[at].parse().ok().expect("a number")
    }

    fn numbers<N: std::str::FromStr>(&self) -> impl Iterator<Item = N> {
        (1..self.plain.len()).map(|at| self.number(at))
    }

    /// The value of an option, or the default of its type.
    fn option<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        let found = self.options.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.parse().ok().expect("a valid option")).unwrap_or_default()
    }

    fn put(&self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.string(1).into(),
            value: self
                .plain
                .get(2)
                .map(|value| Bytes::copy_from_slice(value.as_bytes()))
                .unwrap_or_default(),
            lease: self.option("lease"),
            prev_kv: self.option::<u8>("prev") == 1,
            ignore_value: self.option::<String>("keep") == "value",
            ignore_lease: false,
        }
    }

    fn delete(&self) -> pb::DeleteRangeRequest {
        let key = self.string(1).into();
        let range_end = self.option::<String>("end").into();
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.option::<u8>("prev") == 1 }
    }

    fn alarm(&self, action: AlarmAction) -> Command {
        let alarm = AlarmType::from_str_name(self.plain[1]).expect("an alarm").into();
        Command::alarm(&pb::AlarmRequest { action: action.into(), member_id: self.number(2), alarm })
    }

    fn auth_change(&self) -> Change {
        let name = self.string(1);
        match self.plain[0] {
            "auth" if name == "on" => Change::Enable(pb::AuthEnableRequest {}),
            "auth" => Change::Disable(pb::AuthDisableRequest {}),
            "user" => Change::UserAdd(pb::AuthUserAddRequest { name, ..Default::default() }),
            "role" => Change::RoleAdd(pb::AuthRoleAddRequest { name }),
            "give" => {
                Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role: self.string(2) })
            }
            "take" => Change::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role: self.string(2) }),
            "permit" => {
                let key = self.string(2).into();
                let perm =
                    Some(Permission { perm_type: Type::Readwrite.into(), key, range_end: Bytes::new() });
                Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
            }
            other => panic!("unknown command {other}"),
        }
    }
}

fn command(text: &str, state: &ReplicatedState) -> Command {
    let words = Words::of(text);
    let member = |id| pb::Member { id, is_learner: words.option::<u8>("learner") == 1, ..Default::default() };
    let command = match words.plain[0] {
        "put" => Command::put(words.put().encode_to_vec().into()),
        "delete" => Command::delete_range(words.delete().encode_to_vec().into()),
        "txn" => Command::txn(txn(text).encode_to_vec().into()),
        "compact" => {
            Command::compaction(&pb::CompactionRequest { revision: words.number(1), physical: false })
        }
        "grant" => Command::lease_grant(&pb::LeaseGrantRequest { id: words.number(1), ttl: words.number(2) }),
        "revoke" => Command::lease_revoke(&pb::LeaseRevokeRequest { id: words.number(1) }),
        "expire" => Command::lease_expire(&internal::LeaseExpire { ids: words.numbers().collect() }),
        "raise" => words.alarm(AlarmAction::Activate),
        "disarm" => words.alarm(AlarmAction::Deactivate),
        verb @ ("full" | "free") => {
            Command::quota_alarm(&internal::QuotaAlarm { member_id: words.number(1), raised: verb == "full" })
        }
        "found" => {
            Command::members_found(&internal::MembersFound { members: words.numbers().map(member).collect() })
        }
        "add" => Command::member_add(&internal::MemberAdd { member: Some(member(words.number(1))) }),
        "promote" => Command::member_promote(&internal::MemberPromote { id: words.number(1) }),
        "remove" => Command::member_remove(&internal::MemberRemove { id: words.number(1) }),
        "keep" => {
            Command::members_keep(&internal::MembersKeep { member: Some(member(words.number(1))), mark: 7 })
        }
        "version" => Command::cluster_version_set(&internal::ClusterVersionSet { version: words.string(1) }),
        "quota" => {
            let bytes = words.option("bytes");
            let keys = words.option("keys");
            let quota = internal::PrefixQuota { prefix: words.string(1).into(), bytes, keys };
            match words.option("history") {
                0 => Command::prefix_quota_set(&quota),
                history_bytes => {
                    Command::history_quota_set(&internal::HistoryQuota { quota: Some(quota), history_bytes })
                }
            }
        }
        _ => Command::auth_change(words.auth_change()),
    };
    // The user has the auth revision from before the line, as if its requests had been checked on arrival.
    let username = words.option::<String>("by");
    let revision = state.users.rules().revision();
    let identity = (!username.is_empty()).then(|| Identity { username: username.into(), revision });
    command.by(identity).in_term(words.option("term"))
}

fn txn(text: &str) -> pb::TxnRequest {
    let (condition, branches) = text.split_once(" then ").expect("a success branch");
    let (success, failure) = branches.split_once(" else ").unwrap_or((branches, ""));
    let op = |text| {
        let words = Words::of(text);
        let request = match words.plain[0] {
            "put" => Request::RequestPut(words.put()),
            "delete" => Request::RequestDeleteRange(words.delete()),
            _ => {
                let key = words.string(1).into();
                let revision = words.option("rev");
                Request::RequestRange(pb::RangeRequest { key, revision, ..Default::default() })
            }
        };
        pb::RequestOp { request: Some(request) }
    };
    let [success, failure] = [success, failure].map(|ops| ops.split_terminator(", ").map(op).collect());
    let condition = Words::of(condition);
    let compare = (condition.plain.len() > 1).then(|| pb::Compare {
        key: condition.string(1).into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(condition.string(2).into())),
        ..Default::default()
    });
    pb::TxnRequest { compare: compare.into_iter().collect(), success, failure }
}

fn output(output: &Output) -> String {
    match output {
        Output::Revision(revision) => format!("done at {revision}"),
        Output::Put { revision, prev } => format!("put at {revision}{}", previous(prev.as_slice())),
        Output::DeleteRange { revision, deleted, prevs } => {
            format!("deleted {deleted} at {revision}{}", previous(prevs))
        }
        Output::Txn(txn) => {
            let ops = txn.ops.iter().map(|op| match op {
                OpOutput::Range(found) => format!("get:{}", pairs(&found.kvs)),
                OpOutput::Put { .. } => "put".to_owned(),
                OpOutput::DeleteRange { deleted, .. } => format!("deleted:{deleted}"),
                OpOutput::Txn(_) => "txn".to_owned(),
            });
            format!("{} at {}: {}", if txn.succeeded { "then" } else { "else" }, txn.revision, list(ops))
        }
        Output::OverQuota(excess) => format!("refused: {excess}"),
        Output::Compaction { revision, .. } => format!("compacted at {revision}"),
        Output::LeaseGrant { id, ttl, .. } => format!("granted {id} for {ttl} s"),
        Output::Alarms { alarms: changed, .. } => format!("changed {}", alarms(changed)),
        other => format!("{other:?}"),
    }
}

fn previous(kvs: &[Bytes]) -> String {
    if kvs.is_empty() { String::new() } else { format!(", previously {}", pairs(kvs)) }
}

fn pairs(kvs: &[Bytes]) -> String {
    list(kvs.iter().map(|kv| {
        let kv = KeyValue::decode(kv.clone()).expect("a key-value pair");
        format!("{}={}@{}", text(&kv.key), text(&kv.value), kv.mod_revision)
    }))
}

fn alarms(alarms: &[pb::AlarmMember]) -> String {
    list(alarms.iter().map(|alarm| format!("{}:{}", alarm.alarm().as_str_name(), alarm.member_id)))
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(" "))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
