//! `check cluster` where each member is content, and only a client or a comparison shows the fault.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{blames, named, passes, repeating, report, shown};
use crate::e2e::{
    self, Cluster, Member, Running, Session, Shape, Shell, Target, eventually, free_port, programs, run_alone,
};

fn both(members: [&Member; 2]) -> Shell {
    Shell::ours(members[0]).to(&members.map(Member::client_url).join(","))
}

fn has_text(report: &Value, text: &str) -> bool {
    report["findings"].to_string().contains(text)
}

/// Regression: the check asked one endpoint, and passed. Without the cluster flags, even the IDs are equal.
#[test]
fn endpoints_of_separate_clusters_fail_and_two_urls_of_one_member_pass() {
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let mut members = [(); 3].map(|()| Member::stopped(target));
            for member in &mut members[..2] {
                let url = "http://localhost:2380";
                member.add_flags([
                    format!("--initial-advertise-peer-urls={url}"),
                    format!("--initial-cluster={}={url}", member.name()),
                ]);
                member.add_flags(["--advertise-client-urls=http://twin.invalid:2379".to_owned()]);
            }
            for member in &mut members {
                member.launch().await;
            }
            let [first, twin, other] = &members;
            for second in [twin, other] {
                shown(&both([first, second]), &["check", "cluster"], |report| {
                    has_text(report, "separate clusters")
                })
                .await;
            }
            let url = other.client_url();
            let aliases = Shell::ours(other).to(&format!("{url},{}", url.replace("127.0.0.1", "localhost")));
            shown(&aliases, &["check", "cluster"], |report| {
                report["ok"] == true && passes(report, "endpoints")
            })
            .await;
        }
    });
}

#[test]
fn a_standby_passes_beside_its_source_until_it_loses_it() {
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let mut source = Member::start(target).await;
            let mut standby = Member::stopped(Target::Binary);
            standby.add_flags([format!("--standby-of={}", source.client_url())]);
            standby.launch().await;
            for order in [[&source, &standby], [&standby, &source]] {
                let found = shown(&both(order), &["check", "cluster"], |report| report["ok"] == true).await;
                assert!(named(&found["unchecked"], "endpoints").is_some(), "{found}");
            }
            source.kill();
            blames(&standby, &["standby"], &standby).await;
        }
    });
}

/// Regression: an etcd passed although one member had other data. The revisions differ under load, or only the values.
#[test]
fn a_diverged_member_of_etcd_is_named() {
    run_alone(async {
        let source = Member::start(Target::Real).await;
        let other = Member::start(Target::Real).await;
        let save = |member: &Member, name: &str| {
            let file = source.scratch().join(name);
            Shell::ours(member).says(&["snapshot", "save", file.to_str().unwrap()]);
            file
        };
        let early = save(&source, "early");
        for number in 0..30 {
            source.put("key", &number.to_string()).await;
            other.put("key", "other").await;
        }
        let [late, different] =
            [(&source, "late"), (&other, "different")].map(|(member, name)| save(member, name));
        for (odd, evidence) in
            [(&early, Some("went back")), (&different, Some("hashes differ")), (&late, None)]
        {
            let cluster = Cluster::start_on(Target::Real, async |member, all| {
                let is_odd = all.starts_with(&format!("{}=", member.name()));
                let mut restore = Command::new(e2e::real_utl());
                restore
                    .args(["snapshot", "restore"])
                    .arg(if is_odd { odd } else { &late })
                    .arg("--data-dir")
                    .arg(member.data_dir());
                restore.args([
                    "--name",
                    member.name(),
                    "--initial-cluster",
                    all,
                    "--initial-advertise-peer-urls",
                    member.peer_url(),
                ]);
                assert!(restore.output().unwrap().status.success());
            })
            .await;
            let put = async || drop(cluster[1].kv().put(e2e::put("load", "")).await);
            let is_compared = |report: &Value| named(&report["unchecked"], "agreement").is_none();
            let found = repeating(put, report(&cluster[1], is_compared)).await;
            assert_eq!(
                named(&found["findings"], "agreement"),
                evidence.map(|_| vec![cluster[0].name()]),
                "{found}"
            );
            assert!(has_text(&found, evidence.unwrap_or_default()), "{found}");
        }
    });
}

/// Regression: the proxy's list of itself was taken for a cluster with one dead member.
#[test]
fn a_proxy_that_lists_itself_passes() {
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let member = Member::start(target).await;
            let address = format!("127.0.0.1:{}", free_port());
            let flags = [
                ("endpoints", member.client_url()),
                ("listen-addr", &address),
                ("advertise-client-url", &address),
            ];
            let mut command = Command::new(&programs().server);
            let _proxy = Running::new(
                command
                    .args(["grpc-proxy", "start"])
                    .args(flags.map(|(flag, value)| format!("--{flag}={value}"))),
            );
            let ctl = Shell::ours(&member).to(&address);
            eventually("the proxy", async || (ctl.run(&["get", "key"]).code == Some(0)).then_some(())).await;
            for ctl in [ctl.to(&format!("{address},{}", member.client_url())), ctl] {
                let found = shown(&ctl, &["check", "cluster"], |report| report["ok"] == true).await;
                assert!(
                    !passes(&found, "backup") && named(&found["findings"], "reachability").is_none(),
                    "{found}"
                );
            }
        }
    });
}

/// Regression: a member with another signing key passed, because each endpoint was tried with its own token.
#[test]
fn a_member_that_rejects_the_tokens_of_others_is_named() {
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let mut cluster = Cluster::stopped(target, Shape::calm()).await;
            for (number, secret) in ["same", "same", "other"].into_iter().enumerate() {
                let file = cluster[number].scratch().join("secret");
                fs::write(&file, secret).unwrap();
                cluster[number]
                    .add_flags([format!("--auth-token=jwt,priv-key={},sign-method=HS256", file.display())]);
            }
            cluster.launch_all().await;
            Session::anonymous(&cluster[0]).enable("secret").await;
            let root = Shell::ours(&cluster[0]).with(&["--user=root:secret"]);
            let is_named =
                |report: &Value| named(&report["findings"], "endpoints") == Some(vec![cluster[2].name()]);
            assert!(has_text(&shown(&root, &["check", "cluster"], is_named).await, "rejects the tokens"));
        }
    });
}

/// Issues the certificates of the members a and b, and of a client, with the CAs in `dir`.
fn issue(dir: &Path, address: &str) {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../contrib/make-certs"));
    command.arg("--cluster").arg(dir).args(["a=127.0.0.1", &format!("b={address}"), "client"]);
    assert!(command.output().unwrap().status.success());
}

/// Regression: open connections hid each of these mistakes until the next restart.
#[test]
fn each_botched_renewal_is_named_until_it_is_repaired() {
    run_alone(async {
        let place = Member::stopped(Target::Binary);
        let dir = place.scratch();
        issue(&dir.join("good"), "127.0.0.2");
        issue(&dir.join("untrusted"), "127.0.0.2");
        let copy = |from: &str, to: &str| {
            assert!(Command::new("cp").current_dir(dir).args(["-rT", from, to]).status().unwrap().success());
        };
        for to in ["live", "misnamed", "renewed"] {
            copy("good", to);
        }
        issue(&dir.join("misnamed"), "127.0.0.9");
        issue(&dir.join("renewed"), "127.0.0.2");
        let [clients, peers] =
            [(); 2].map(|()| [1, 2].map(|host| format!("https://127.0.0.{host}:{}", free_port())));
        let _members = [(0, "a"), (1, "b")].map(|(at, name)| {
            let client = &clients[at];
            let peer = &peers[at];
            let flags = format!(
                "--name={name} --listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer} \
                 --initial-advertise-peer-urls={peer} --initial-cluster=a={},b={} --election-timeout=3000 \
                 --cert-file=server.crt --key-file=server.key --trusted-ca-file=ca.crt --client-cert-auth \
                 --peer-cert-file=peer.crt --peer-key-file=peer.key --peer-trusted-ca-file=peer-ca.crt",
                peers[0], peers[1]
            );
            Running::new(Command::new(&programs().server).current_dir(dir.join("live").join(name)).args(flags.split(' ')))
        });
        let client_of = |set: &str| {
            let files =
                [("cacert", "good", "ca.crt"), ("cert", set, "client.crt"), ("key", set, "client.key")];
            let flags =
                files.map(|(flag, set, file)| format!("--{flag}={}/{set}/client/{file}", dir.display()));
            Shell::ours(&place).to(&clients[0]).with(&flags.each_ref().map(String::as_str))
        };
        let ctl = client_of("good");
        eventually("a cluster", async || {
            (ctl.run(&["endpoint", "health", "--cluster"]).code == Some(0)).then_some(())
        })
        .await;
        for (set, files, text) in [
            ("misnamed", &["server.crt", "server.key"][..], "the TLS handshake at"),
            ("untrusted", &["server.crt", "server.key"], "unknown authority"),
            ("renewed", &["server.key"], "its next start fails"),
            ("renewed", &["peer.key"], "its next start fails"),
            ("misnamed", &["peer.crt", "peer.key"], "a new connection to b fails"),
            ("untrusted", &["peer-ca.crt"], "a new connection to a fails"),
        ] {
            for file in files {
                fs::copy(dir.join(set).join("b").join(file), dir.join("live/b").join(file)).unwrap();
            }
            let found = shown(&ctl, &["check", "cluster"], |report| has_text(report, text)).await;
            assert!(found["ok"] == false && !passes(&found, "certificates"), "{set} {files:?}: {found}");
            copy("good/b", "live/b");
            shown(&ctl, &["check", "cluster"], |report| passes(report, "certificates")).await;
        }
        copy("renewed/b", "live/b");
        shown(&ctl, &["check", "cluster"], |report| passes(report, "certificates")).await;

        let locked_out = client_of("untrusted");
        let knock = async || assert_ne!(locked_out.run(&["get", "key"]).code, Some(0));
        let is_named = |report: &Value| {
            report["ok"] == false && has_text(report, "client certificates in the last minute")
        };
        repeating(knock, shown(&ctl, &["check", "cluster"], is_named)).await;
    });
}

/// The user has chosen TLS, so a member's plain URL must not see the password.
#[test]
fn a_password_for_tls_endpoints_goes_to_no_plain_url() {
    run_alone(async {
        let mut member = Member::stopped(Target::Binary);
        let secure = format!("https://127.0.0.1:{}", free_port());
        let urls = format!("--listen-client-urls={},{secure}", member.client_url());
        member.add_flags([urls, "--auto-tls".to_owned()]);
        member.launch().await;
        Session::anonymous(&member).enable("secret").await;
        let ctl = Shell::ours(&member).with(&["--user=root:secret"]);
        let over_tls = ctl.to(&secure).with(&["--user=root:secret", "--insecure-skip-tls-verify"]);
        let is_spared = |report: &Value| report["unchecked"].to_string().contains("gets no password");
        shown(&over_tls, &["check", "cluster"], is_spared).await;
        shown(&ctl, &["check", "cluster"], |report| passes(report, "endpoints")).await;
    });
}

/// Regression: cron took a mistyped flag for a finding.
#[test]
fn a_mistake_in_the_command_line_does_not_exit_like_a_finding() {
    run_alone(async {
        let member = Member::stopped(Target::Binary);
        for line in [
            "check cluster --endpoint=a",
            "--insecure check cluster",
            "check --insecure cluster",
            "check cluster --dial-timeout=5",
        ] {
            let said = Shell::ours(&member).run(&line.split(' ').collect::<Vec<_>>());
            assert_eq!((said.code, &*said.out), (Some(128), ""), "{line}: {said:?}");
        }
    });
}
