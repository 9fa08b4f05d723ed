//! Unusual certificates that Go accepts, and Go's alerts.

use e2e::{Target, eventually, free_port};

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours, theirs};
use crate::program;

/// Regression: a member did not start with a key on P-521, and refused all certificates of such a CA.
#[tokio::test]
async fn keys_and_authorities_may_be_on_p521() {
    let certificates = Certificates::make();
    let new = |curve: &str, name: &str| {
        format!(
            "req -x509 -days 30 -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key -out {name}.crt -subj /CN={name}"
        )
    };
    certificates.openssl(&new("P-521", "ca"));
    let issued = "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1";
    let clients = [("P-521", "sha256"), ("P-521", "sha384"), ("P-256", "sha512")];
    for (curve, hash) in clients {
        certificates.openssl(&format!("{} {issued} -{hash}", new(curve, hash)));
    }
    certificates.openssl(&format!("{} {issued} -sha512", new("P-521", "etcd")));
    // One key is in SEC1, the others are in PKCS #8.
    certificates.openssl("ec -in sha384.key -out sha384.key");
    for (target, version) in [(Target::Binary, "TLS1.2"), (Target::Binary, "TLS1.3"), (Target::Real, "")] {
        let mut flags = certificates.client_side();
        flags.extend((target == Target::Binary).then(|| format!("--tls-max-version={version}")));
        let server = Server::start(target, &flags).await;
        for (_, name) in clients {
            let mut client = certificates.trusting();
            client.push(format!("--cert={}", certificates.path(&format!("{name}.crt"))));
            client.push(format!("--key={}", certificates.path(&format!("{name}.key"))));
            for program in [ours(), theirs()] {
                assert_eq!(server.says(&program, &client, "put greeting hello"), "OK\n", "{version} {name}");
            }
        }
    }
}

#[tokio::test]
async fn a_ca_on_a_smaller_curve_may_sign_with_sha512() {
    let certificates = Certificates::none();
    for curve in ["P-256", "P-384"] {
        let new = format!("req -x509 -days 30 -sha512 -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes");
        certificates.openssl(&format!("{new} -keyout ca.key -out ca.crt -subj /CN=ca"));
        let issued = "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1";
        certificates.openssl(&format!("{new} -keyout etcd.key -out etcd.crt -subj /CN=etcd {issued}"));
        let server = Server::start(Target::Binary, &certificates.client_side()).await;
        for program in [ours(), theirs()] {
            assert_eq!(server.says(&program, &certificates.known(), "put greeting hello"), "OK\n", "{curve}");
        }
    }
}

/// Regression: webpki refused a wildcard before a single label, and a host that ends in a number.
#[tokio::test]
async fn allowed_host_names_match_as_in_go() {
    let certificates = Certificates::make();
    certificates.placed("pod", "DNS:*.etcd,DNS:etcd.1");
    let pod = ["crt", "key"].map(|ending| certificates.path(&format!("pod.{ending}")));
    let client =
        [certificates.trusting(), vec![format!("--cert={}", pod[0]), format!("--key={}", pod[1])]].concat();
    for target in [Target::Binary, Target::Real] {
        for host in ["etcd-0.etcd", "etcd.1"] {
            let mut flags = certificates.client_side();
            flags.push(format!("--client-cert-allowed-hostname={host}"));
            let server = Server::start(target, &flags).await;
            assert_eq!(server.says(&ours(), &client, "put greeting hello"), "OK\n", "{host}");
        }
    }
}

/// Regression: the alert was `unknown certificate`.
#[tokio::test]
async fn a_member_whose_common_name_is_refused_logs_the_alert() {
    let certificates = Certificates::make();
    certificates.named("guest");
    for target in [Target::Binary, Target::Real] {
        let [strict, guest] = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port()));
        let cluster = format!("strict={strict},guest={guest}");
        let mut flags = [certificates.client_side(), certificates.peer_side()].concat();
        let allowed = [flags.clone(), vec!["--peer-cert-allowed-cn=etcd".to_owned()]].concat();
        let strict = Server::begin(program(target), "strict", &strict, &cluster, &allowed);
        flags.push(format!("--peer-cert-file={}", certificates.path("guest.crt")));
        flags.push(format!("--peer-key-file={}", certificates.path("guest.key")));
        let guest = Server::begin(program(target), "guest", &guest, &cluster, &flags);
        for (server, text) in [
            (&guest, "remote error: tls: bad certificate"),
            (&strict, "client certificate authentication failed"),
        ] {
            eventually(text, async || server.log().contains(text).then_some(())).await;
        }
    }
}
