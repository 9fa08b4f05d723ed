//! Simple tokens and JWTs: where they are valid, and when they become invalid.

use std::path::Path;
use std::process::Command;

use api::authpb::{Permission, permission::Type};
use api::etcdserverpb as pb;
use e2e::{Member, Session, Settings, Target, Watcher, eventually, get, put, refused, run_alone};
use tempfile::TempDir;
use tonic::Code;

use etcd_rs_e2e as e2e;

const INVALID: &str = "etcdserver: invalid auth token";
const OLD: &str = "etcdserver: revision of auth store is old";

/// Adds `ann`, who can read and write the keys from `a` to `b`, and enables authentication. All members that
/// are prepared like this have the same auth revision.
async fn prepare(member: &Member) {
    let anonymous = Session::anonymous(member);
    anonymous.add_user("ann", "ann's own").await;
    anonymous.add_role("anns").await;
    let key = "a".into();
    let range_end = "b".into();
    anonymous.permit("anns", Permission { perm_type: Type::Readwrite.into(), key, range_end }).await;
    anonymous.grant_role("ann", "anns").await;
    anonymous.enable("root's own").await;
}

/// Starts a member that issues JWTs with these options.
async fn with_jwt(target: Target, options: &str) -> Member {
    let flag: &'static str = format!("--auth-token=jwt,{options}").leak();
    let flags: &'static [&'static str] = vec![flag].leak();
    let member = Member::start_with(target, Settings { flags, ..Settings::default() }).await;
    prepare(&member).await;
    member
}

/// Creates a key pair, and returns the options with its files.
fn key_pair(directory: &Path) -> [String; 2] {
    let [private, public] =
        ["private.pem", "public.pem"].map(|name| directory.join(name).display().to_string());
    for words in [
        &["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out", &private][..],
        &["pkey", "-in", &private, "-pubout", "-out", &public][..],
    ] {
        let made = Command::new("openssl").args(words).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
    [format!("priv-key={private}"), format!("pub-key={public}")]
}

/// After a crash, the log is replayed and contains old tokens. They must be as invalid as after a regular
/// stop.
#[test]
fn a_simple_token_does_not_come_back_after_a_crash() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        prepare(&member).await;
        let token = member.authenticate("ann", "ann's own").await.unwrap();
        Session::with_token(&member, &token).kv().put(put("a", "1")).await.unwrap();
        member.kill();
        member.launch().await;
        let ann = Session::with_token(&member, &token);
        refused(ann.kv().range(get("a")).await, Code::Unauthenticated, INVALID);
        let ann = Session::login(&member, "ann", "ann's own").await;
        assert_eq!(ann.kv().range(get("a")).await.unwrap().into_inner().kvs[0].value, "1");
    });
}

/// A JWT is valid without any state in the member. It contains the auth revision, so any change of users or
/// roles makes it too old for requests on keys, but not for those reserved for root.
async fn a_jwt_is_valid_until_users_change(target: Target) {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let [private, public] = key_pair(directory.path());
    let mut member = with_jwt(target, &format!("sign-method=RS256,{private},{public}")).await;
    let ann = member.authenticate("ann", "ann's own").await.unwrap();
    let root = member.authenticate("root", "root's own").await.unwrap();
    assert_eq!(ann.split('.').count(), 3, "{ann}");
    member.stop("TERM").await;
    member.launch().await;
    let session = Session::with_token(&member, &ann);
    session.kv().put(put("a", "1")).await.unwrap();
    refused(session.kv().put(put("c", "1")).await, Code::PermissionDenied, "etcdserver: permission denied");

    // The claims of another user with the same signature.
    let parts: Vec<&str> = ann.split('.').collect();
    let claims = root.split('.').nth(1).unwrap();
    for forged in [format!("{}.{claims}.{}", parts[0], parts[2]), format!("{}.{}.", parts[0], parts[1])] {
        refused(
            Session::with_token(&member, &forged).kv().range(get("a")).await,
            Code::Unauthenticated,
            INVALID,
        );
    }

    let root = Session::with_token(&member, &root);
    root.add_role("another").await;
    refused(session.kv().put(put("a", "2")).await, Code::InvalidArgument, OLD);
    refused(session.kv().range(get("a")).await, Code::InvalidArgument, OLD);
    root.add_role("one more").await;
    let ann = Session::login(&member, "ann", "ann's own").await;
    assert_eq!(ann.kv().range(get("a")).await.unwrap().into_inner().kvs[0].value, "1");
}

/// With only the public key, a member accepts the tokens of other members but cannot sign its own.
async fn a_public_key_verifies_tokens(target: Target) -> (Member, String) {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let [private, public] = key_pair(directory.path());
    let signer = with_jwt(target, &format!("sign-method=PS384,{private}")).await;
    let verifier = with_jwt(target, &format!("sign-method=PS384,{public}")).await;
    let text = "auth: token signing attempted with verify-only key";
    let status = verifier.authenticate("ann", "ann's own").await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unknown, text));
    let token = signer.authenticate("ann", "ann's own").await.unwrap();
    Session::with_token(&verifier, &token).kv().put(put("a", "1")).await.unwrap();
    (verifier, token)
}

fn watched(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() }
}

/// Checks that a watch is rejected with this reason, and that the stream can be used for another one.
async fn may_not_watch(session: &Session, key: &str, reason: &str) {
    let (mut watcher, first) = Watcher::open_by(session, watched(key)).await;
    for answer in [first, watcher.create(watched(key)).await] {
        assert!(answer.created && answer.canceled, "{answer:?}");
        assert_eq!((answer.watch_id, &*answer.cancel_reason), (-1, reason));
    }
}

/// The reason of a rejected watch shows whether to log in, to log in again, or to use another key. Existing
/// watches continue.
async fn a_rejected_watch_has_a_reason(target: Target) {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let [private, public] = key_pair(directory.path());
    let member = with_jwt(target, &format!("sign-method=RS256,{private},{public}")).await;
    let root = Session::login(&member, "root", "root's own").await;
    let ann = Session::login(&member, "ann", "ann's own").await;
    let (mut watcher, created) = Watcher::open_by(&ann, watched("a")).await;
    assert!(created.created && !created.canceled, "{created:?}");

    let reason = |code: &str, text: &str| format!("rpc error: code = {code} desc = {text}");
    let anonymous = Session::anonymous(&member);
    let stranger = Session::with_token(&member, "x");
    may_not_watch(&anonymous, "a", &reason("InvalidArgument", "etcdserver: user name is empty")).await;
    may_not_watch(&stranger, "a", &reason("Unauthenticated", INVALID)).await;
    may_not_watch(&ann, "c", &reason("PermissionDenied", "etcdserver: permission denied")).await;
    root.add_role("another").await;
    may_not_watch(&ann, "a", &reason("InvalidArgument", OLD)).await;

    let root = Session::login(&member, "root", "root's own").await;
    root.kv().put(put("a", "1")).await.unwrap();
    assert_eq!(watcher.events(1).await[0].kv.as_ref().unwrap().value, "1");
}

mod jwt {
    use super::*;

    #[test]
    fn a_jwt_of_etcd_rs_is_valid_until_users_change() {
        run_alone(a_jwt_is_valid_until_users_change(Target::Binary));
    }

    #[test]
    fn a_jwt_of_etcd_is_valid_until_users_change() {
        run_alone(a_jwt_is_valid_until_users_change(Target::Real));
    }

    #[test]
    fn etcd_rs_returns_the_reason_of_a_rejected_watch() {
        run_alone(a_rejected_watch_has_a_reason(Target::Binary));
    }

    #[test]
    fn etcd_returns_the_reason_of_a_rejected_watch() {
        run_alone(a_rejected_watch_has_a_reason(Target::Real));
    }

    #[test]
    fn etcd_verifies_without_signing() {
        run_alone(async { drop(a_public_key_verifies_tokens(Target::Real).await) });
    }

    /// A real etcd without a signing key cannot create a token for itself, so its leases do not expire while
    /// authentication is enabled. etcd-rs expires them.
    #[test]
    fn etcd_rs_verifies_without_signing_and_its_leases_expire() {
        run_alone(async {
            let (member, token) = a_public_key_verifies_tokens(Target::Binary).await;
            let ann = Session::with_token(&member, &token);
            eventually("a put before its lease expires", async || {
                let grant = pb::LeaseGrantRequest { ttl: 1, id: 0 };
                let lease = ann.lease().lease_grant(grant).await.unwrap().into_inner().id;
                ann.kv().put(pb::PutRequest { lease, ..put("a", "leased") }).await.ok()
            })
            .await;
            eventually("the expiry of a lease", async || {
                let found = ann.kv().range(get("a")).await.unwrap().into_inner();
                found.kvs.is_empty().then_some(())
            })
            .await;
        });
    }
}
