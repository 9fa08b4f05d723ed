//! A move from three members of etcd to three members of etcd-rs and back, under load.

use std::path::Path;
use std::process::Command;

use api::etcdserverpb as pb;
use api::v3lockpb::LockRequest;
use e2e::load::{Load, Plan};
use e2e::{Cluster, Member, Session, Shape, Shell, Target, Watcher, eventually, free_port, get, pairs, put};
use etcd_rs_e2e as e2e;
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::{fails, succeeds};
use crate::SOME;

const LEASE: i64 = 7;
const ROOT: [&str; 1] = ["--user=root:secret"];

/// A CA, and a certificate for servers and for the user root.
struct Certificates(TempDir);

impl Certificates {
    fn make() -> Self {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../contrib/make-certs");
        let output = Command::new(script).env("CN", "root").arg(directory.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Self(directory)
    }

    /// The flags with these names for the CA, the certificate and its key.
    fn flags(&self, names: [&str; 3]) -> Vec<String> {
        let files = ["ca.crt", "etcd.crt", "etcd.key"].map(|file| self.0.path().join(file));
        names.iter().zip(files).map(|(name, file)| format!("--{name}={}", file.display())).collect()
    }

    /// Gives a member a second client port with TLS, and returns its URL. The test itself uses the plain port.
    fn secure(&self, member: &mut Member) -> String {
        let url = format!("https://127.0.0.1:{}", free_port());
        member.add_flags(self.flags(["trusted-ca-file", "cert-file", "key-file"]));
        let listen = format!("--listen-client-urls={url},{}", member.client_url());
        member.add_flags([listen, format!("--advertise-client-urls={url}"), "--client-cert-auth".to_owned()]);
        url
    }
}

/// Starts three members of which the first one copies the source, and waits until all of them vote.
async fn start_standby(source: &str, certificates: &Certificates) -> Cluster {
    let mut standby = Cluster::stopped(Target::Binary, Shape { peer_tls: true, ..Shape::calm() }).await;
    let first = format!("--initial-cluster={}={}", standby[0].name(), standby[0].peer_url());
    for number in standby.numbers() {
        let member = &mut standby[number];
        member.add_flags([first.clone(), "--auto-join".to_owned(), format!("--standby-of={source}")]);
        // With authentication, only a peer certificate lets a member join by itself.
        member.add_flags(certificates.flags(["peer-trusted-ca-file", "peer-cert-file", "peer-key-file"]));
        member.add_flags(["--peer-auto-tls=false", "--peer-client-cert-auth"].map(String::from));
        member.add_flags(certificates.flags(["standby-cacert", "standby-cert", "standby-key"]));
    }
    standby.launch_all().await;
    // A member that joins from a snapshot lacks the earlier tokens, so each attempt logs in again.
    eventually("three voters that know a token", async || {
        let token = standby[0].authenticate("root", "secret").await.ok()?;
        standby.show(&token);
        for number in standby.numbers() {
            let session = standby.session(number);
            session.kv().range(get("count")).await.ok()?;
            let list = session.cluster().member_list(pb::MemberListRequest::default()).await.ok()?;
            let voters = list.into_inner().members.iter().filter(|member| !member.is_learner).count();
            (voters == 3).then_some(())?;
        }
        Some(())
    })
    .await;
    standby
}

/// Writes, reads and renews through all members until `end`, and tolerates no failure. Returns the number of puts.
async fn insist(members: Vec<Session>, mut end: oneshot::Receiver<()>) -> usize {
    let mut count = 0;
    while end.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        let member = |offset: usize| &members[(count + offset) % members.len()];
        member(0).kv().put(put("count", &count.to_string())).await.unwrap();
        let read = member(1).kv().range(get("count")).await.unwrap().into_inner();
        assert_eq!(pairs(&read.kvs), [format!("count={count}")]);
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
        let mut renewed = member(2).lease().lease_keep_alive(renewal).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 900);
        count += 1;
    }
    count
}

async fn hash(session: &Session, revision: i64) -> u32 {
    let request = pb::HashKvRequest { revision };
    let hashed = async || session.maintenance().hash_kv(request).await.ok();
    eventually("a hash", hashed).await.into_inner().hash
}

fn last_number(line: &str) -> i64 {
    line.split_whitespace().last().unwrap().parse().unwrap()
}

/// Regression: the standby could not read the metrics of an etcd with TLS, and so refused each promotion.
#[test]
fn clients_go_on_while_a_cluster_moves_from_etcd_and_back() {
    e2e::run_alone(Box::pin(async {
        let certificates = Certificates::make();
        let mut source = Cluster::stopped(Target::Real, Shape { peer_tls: true, ..Shape::calm() }).await;
        let urls: Vec<_> = source.numbers().map(|number| certificates.secure(&mut source[number])).collect();
        source.launch_all().await;
        Session::anonymous(&source[0]).enable("secret").await;
        let old = Session::login(&source[0], "root", "secret").await;
        old.add_user("ann", "pw").await;
        old.lease().lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 900 }).await.unwrap();

        let standby = Box::pin(start_standby(&urls.join(","), &certificates)).await;
        let ctl = Shell::ours(&standby[1]).with(&ROOT);
        let new = standby.session(2);
        let lock = LockRequest { name: "lock".into(), lease: LEASE };
        let held = new.locks().lock(lock).await.unwrap().into_inner().key;
        let is_held = async |session: &Session| {
            let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
            let lease = session.lease().lease_time_to_live(request).await.unwrap().into_inner();
            assert_eq!((lease.granted_ttl, lease.keys), (900, vec![held.clone()]));
        };
        let create = pb::WatchCreateRequest { key: "count".into(), ..Default::default() };
        let (mut watcher, _) = Watcher::open_by(&new, create).await;
        // Short leases would run out at the restored etcd if the machine is busy.
        let mut load = Load::start(&standby, &Plan { clients: 4, leases: 0, ..Plan::default() });
        let (end, ended) = oneshot::channel();
        let sessions = standby.numbers().map(|number| standby.session(number)).collect();
        let insisting = tokio::spawn(insist(sessions, ended));
        let mut events = watcher.next().await.events;
        load.goes_on(SOME).await;

        // A lease without keys is in no watch event.
        old.lease().lease_grant(pb::LeaseGrantRequest { id: 8, ttl: 800 }).await.unwrap();
        let promoted = last_number(&succeeds(&ctl, "standby promote").await);
        load.goes_on(SOME).await;
        end.send(()).unwrap();
        let count = insisting.await.unwrap();
        is_held(&new).await;
        assert!(succeeds(&ctl, "lease timetolive 8").await.contains("granted with TTL(800s)"));
        standby[0].authenticate("ann", "pw").await.unwrap();
        let last = old.kv().range(get("count")).await.unwrap().into_inner().header;
        assert_eq!(e2e::revision(last.as_ref()), promoted);
        assert_eq!(hash(&old, promoted).await, hash(&new, promoted).await);
        let refusal = old.kv().put(put("count", "lost")).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: corrupt cluster");
        drop(source);

        let fenced = last_number(&succeeds(&ctl, "standby fence").await);
        fails(&ctl, "put count lost", "corrupt cluster").await;
        let snapshot = standby[0].scratch().join("snapshot");
        ctl.says(&["snapshot", "save", snapshot.to_str().unwrap()]);
        let (mut restored, output) = Member::restored(Target::Real, &snapshot, &[]);
        assert!(output.status.success(), "{output:?}");
        let url = certificates.secure(&mut restored);
        restored.launch().await;
        assert_eq!(last_number(&succeeds(&ctl, &format!("standby follow {url}")).await), fenced);
        load.goes_on(SOME).await;
        let back = Session::login(&restored, "root", "secret").await;
        back.kv().put(put("count", &count.to_string())).await.unwrap();
        let last = new.kv().put(put("count", &(count + 1).to_string())).await.unwrap().into_inner().header;
        let last = e2e::revision(last.as_ref());
        assert_eq!(hash(&back, last).await, hash(&new, last).await);
        is_held(&back).await;

        events.extend(watcher.events(count + 2 - events.len()).await);
        let watched: Vec<_> = events.into_iter().filter_map(|event| event.kv).collect();
        assert_eq!(pairs(&watched), (0..count + 2).map(|value| format!("count={value}")).collect::<Vec<_>>());
        load.end(&standby).await.holds(&standby).await;
    }));
}
