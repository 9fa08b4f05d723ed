//! Handshakes between both sides over an in-memory pipe, with certificates created by the test.

mod clients;
mod key_exchange;
mod removed_ca;
mod secrets;
mod trust;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use crate::{Acceptor, Connector, Settings, Side, Version, self_signed};

const RSA_PKCS1: &str = include_str!("tests/rsa.pkcs1.pem");
const RSA_PKCS8: &str = include_str!("tests/rsa.pkcs8.pem");
const RSA_8192: &str = include_str!("tests/rsa-8192.pem");
const EC_SEC1: &str = include_str!("tests/ec.sec1.pem");
const EC_PKCS8: &str = include_str!("tests/ec.pkcs8.pem");

/// A certificate authority, and a directory for its certificates.
struct Authority {
    dir: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The files of a certificate and its key.
struct Files {
    cert: PathBuf,
    key: PathBuf,
}

impl Authority {
    fn new() -> Self {
        Self::named("an authority")
    }

    fn named(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let authority = Self { dir: tempfile::tempdir().unwrap(), issuer };
        fs::write(authority.path("ca.pem"), authority.issuer.pem()).unwrap();
        authority
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn ca(&self) -> Option<PathBuf> {
        Some(self.path("ca.pem"))
    }

    /// Issues a certificate with this common name and these alternative names.
    fn issue(&self, name: &str, common_name: &str, hosts: &[&str]) -> Files {
        let key = KeyPair::generate().unwrap();
        self.issue_for(name, common_name, hosts, &key, &key.serialize_pem())
    }

    fn issue_for(
        &self,
        name: &str,
        common_name: &str,
        hosts: &[&str],
        key: &KeyPair,
        key_pem: &str,
    ) -> Files {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from(vec![0x80, name.len().try_into().unwrap()]));
        let pem = params.signed_by(key, &self.issuer).unwrap().pem();
        let files = Files { cert: self.path(&format!("{name}.pem")), key: self.path(&format!("{name}.key")) };
        write(&files.cert, pem.as_bytes());
        write(&files.key, key_pem.as_bytes());
        files
    }

    fn revoke(&self, serial: &[u8]) -> rcgen::CertificateRevocationList {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(serial.to_vec()),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2124, 1, 1),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap()
    }

    /// A server for 127.0.0.1 that requires no client certificates.
    fn server(&self) -> Settings {
        self.issue("server", "server", &["127.0.0.1", "localhost"]).settings()
    }

    /// A client without a certificate that trusts this authority.
    fn client(&self) -> Settings {
        Settings { trusted_ca_file: self.ca(), ..Settings::default() }
    }
}

impl Files {
    fn settings(&self) -> Settings {
        Settings {
            cert_file: Some(self.cert.clone()),
            key_file: Some(self.key.clone()),
            ..Settings::default()
        }
    }
}

/// Replaces a file atomically, as tools that renew certificates do.
fn write(path: &Path, bytes: &[u8]) {
    let next = path.with_extension("next");
    fs::write(&next, bytes).unwrap();
    fs::rename(next, path).unwrap();
}

/// The results of both sides of a handshake. With TLS 1.3 a client learns at its first read that it was
/// refused.
async fn shake(
    acceptor: &Acceptor,
    connector: &Connector,
    host: &str,
) -> (Result<(), String>, io::Result<()>) {
    let (ours, theirs) = duplex(64 * 1024);
    let remote: SocketAddr = "127.0.0.1:50000".parse().unwrap();
    let server = async {
        let mut stream = acceptor.handshake(theirs, Some(remote)).await.map_err(|rejected| rejected.error)?;
        // If one side refused the other, the client has closed the connection.
        if stream.read_u8().await.is_ok() {
            stream.write_u8(7).await.unwrap();
            stream.flush().await.unwrap();
        }
        Ok(())
    };
    let client = async {
        let mut stream = connector.connect(host, ours).await?;
        stream.write_u8(1).await?;
        stream.flush().await?;
        stream.read_u8().await.map(drop)
    };
    tokio::join!(server, client)
}

/// [`shake`] with new connections to 127.0.0.1.
async fn meet(server: Settings, client: Settings) -> (Result<(), String>, Result<(), String>) {
    let acceptor = Acceptor::new(server, Side::Client).unwrap();
    let connector = Connector::new(client).unwrap();
    let (server, client) = shake(&acceptor, &connector, "127.0.0.1").await;
    (server, client.map_err(|error| error.to_string()))
}

fn refused(text: &str) -> Result<(), String> {
    Err(text.to_owned())
}

#[tokio::test]
async fn rsa_and_ec_keys_are_accepted_in_all_formats() {
    let authority = Authority::new();
    for (pem, pkcs8) in
        [(RSA_PKCS1, RSA_PKCS8), (RSA_PKCS8, RSA_PKCS8), (EC_SEC1, EC_PKCS8), (EC_PKCS8, EC_PKCS8)]
    {
        let key = KeyPair::from_pem(pkcs8).unwrap();
        let files = authority.issue_for("any", "any", &["127.0.0.1"], &key, pem);
        let form = pem.lines().next().unwrap();
        assert_eq!(meet(files.settings(), authority.client()).await, (Ok(()), Ok(())), "{form}");
    }
}

#[tokio::test]
async fn the_largest_rsa_and_ec_keys_work_on_both_sides() {
    let authority = Authority::new();
    let keys = [KeyPair::from_pem(RSA_8192), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512)];
    for key in keys.map(Result::unwrap) {
        let files = authority.issue_for("any", "any", &["127.0.0.1"], &key, &key.serialize_pem());
        for max_version in [Version::Tls12, Version::Tls13] {
            let both = Settings { trusted_ca_file: authority.ca(), max_version, ..files.settings() };
            assert_eq!(meet(both.clone(), both).await, (Ok(()), Ok(())), "{key:?}, {max_version}");
        }
    }
}

#[tokio::test]
async fn both_tls_versions_work_and_can_be_excluded() {
    let authority = Authority::new();
    for version in [Version::Tls12, Version::Tls13] {
        let server = Settings { min_version: version, max_version: version, ..authority.server() };
        assert_eq!(meet(server.clone(), authority.client()).await, (Ok(()), Ok(())), "{version}");
        let other = if version == Version::Tls12 { Version::Tls13 } else { Version::Tls12 };
        let client = Settings { min_version: other, max_version: other, ..authority.client() };
        let (server, client) = meet(server, client).await;
        assert!(server.is_err(), "{version}");
        assert_eq!(client, refused("remote error: tls: protocol version not supported"), "{version}");
    }
}

#[tokio::test]
async fn the_configured_cipher_suite_is_used() {
    let authority = Authority::new();
    let server = Settings {
        max_version: Version::Tls12,
        cipher_suites: vec!["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384".to_owned()],
        ..authority.server()
    };
    let acceptor = Acceptor::new(server, Side::Client).unwrap();
    let connector = Connector::new(authority.client()).unwrap();
    let (ours, theirs) = duplex(64 * 1024);
    let (server, client) =
        tokio::join!(acceptor.handshake(theirs, None), connector.connect("127.0.0.1", ours));
    let client = client.unwrap();
    let suite = client.get_ref().1.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(format!("{suite:?}"), "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384");
    assert_eq!(server.unwrap().get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
}

#[tokio::test]
async fn a_server_certificate_of_another_ca_or_host_is_refused() {
    let ours = Authority::new();
    let other = Authority::new();
    let (server, client) = meet(ours.server(), other.client()).await;
    assert!(client.unwrap_err().starts_with("tls: failed to verify certificate: x509:"));
    assert!(server.unwrap_err().starts_with("remote error: tls: "));

    let acceptor = Acceptor::new(ours.server(), Side::Client).unwrap();
    let connector = Connector::new(ours.client()).unwrap();
    assert!(shake(&acceptor, &connector, "localhost").await.1.is_ok());
    assert!(shake(&acceptor, &connector, "127.0.0.2").await.1.is_err());
    let named = Settings { server_name: Some("localhost".to_owned()), ..ours.client() };
    let connector = Connector::new(named).unwrap();
    assert!(shake(&acceptor, &connector, "127.0.0.2").await.1.is_ok());
    let unverifying = Settings { insecure_skip_verify: true, ..other.client() };
    assert_eq!(meet(ours.server(), unverifying).await, (Ok(()), Ok(())));
}

/// Regression: webpki refused both kinds of names, which Go accepts.
#[tokio::test]
async fn a_wildcard_before_one_label_and_a_host_that_ends_in_a_number_are_valid() {
    let ours = Authority::new();
    let files = ours.issue("any", "any", &["*.etcd", "etcd.1"]);
    let both = Settings { trusted_ca_file: ours.ca(), ..files.settings() };
    let connector = Connector::new(both.clone()).unwrap();
    for host in ["etcd-0.etcd", "etcd.1"] {
        let server = Settings { allowed_hostnames: vec![host.to_owned()], ..both.clone() };
        let acceptor = Acceptor::new(server, Side::Client).unwrap();
        let (server, client) = shake(&acceptor, &connector, host).await;
        assert!(server.is_ok() && client.is_ok(), "{host}: {server:?}, {client:?}");
    }
    let acceptor = Acceptor::new(both, Side::Client).unwrap();
    for host in ["etcd", "a.b.etcd", "etcd.2", ""] {
        let (server, client) = shake(&acceptor, &connector, host).await;
        assert_eq!(server, refused("remote error: tls: bad certificate"));
        let expected = format!(
            "tls: failed to verify certificate: x509: certificate is valid for *.etcd, etcd.1, not {host}"
        );
        assert_eq!(client.unwrap_err().to_string(), expected);
    }
}

#[tokio::test]
async fn a_client_must_present_a_certificate_of_a_trusted_ca() {
    let ours = Authority::new();
    let other = Authority::new();
    let server = || Settings { trusted_ca_file: ours.ca(), ..ours.server() };
    let with = |files: Files| Settings { trusted_ca_file: ours.ca(), ..files.settings() };

    let good = with(ours.issue("client", "root", &[]));
    assert_eq!(meet(server(), good).await, (Ok(()), Ok(())));

    let (error, client) = meet(server(), ours.client()).await;
    assert_eq!(error, refused("tls: client didn't provide a certificate"));
    assert_eq!(client, refused("received fatal alert: CertificateRequired"));

    let foreign = with(other.issue("client", "root", &[]));
    let (error, _) = meet(server(), foreign).await;
    assert!(error.unwrap_err().starts_with("tls: failed to verify certificate: x509:"));
}

#[tokio::test]
async fn a_trusted_certificate_needs_no_issuer() {
    let dir = tempfile::tempdir().unwrap();
    let own = self_signed(dir.path(), &["127.0.0.1".to_owned()], 1).unwrap();
    let client = Settings { trusted_ca_file: own.cert_file.clone(), ..Settings::default() };
    assert_eq!(meet(own.clone(), client.clone()).await, (Ok(()), Ok(())));
    let acceptor = Acceptor::new(own.clone(), Side::Client).unwrap();
    let connector = Connector::new(client).unwrap();
    assert!(shake(&acceptor, &connector, "127.0.0.2").await.1.is_err());

    // The certificate is valid for servers only.
    let server = Settings { trusted_ca_file: own.cert_file.clone(), ..own.clone() };
    let (error, _) = meet(server, own).await;
    assert_eq!(
        error,
        refused("tls: failed to verify certificate: x509: certificate specifies an incompatible key usage")
    );
}

#[tokio::test]
async fn members_with_self_signed_certificates_accept_each_other() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [a, b] = dirs.each_ref().map(|dir| self_signed(dir.path(), &["10.0.0.1".to_owned()], 1).unwrap());
    assert_eq!(meet(a, b).await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn only_allowed_common_names_or_host_names_may_connect() {
    let ours = Authority::new();
    let server = Settings { trusted_ca_file: ours.ca(), ..ours.server() };
    let client = |name: &str, cn: &str, hosts: &[&str]| Settings {
        trusted_ca_file: ours.ca(),
        ..ours.issue(name, cn, hosts).settings()
    };
    let failed = (
        refused("client certificate authentication failed"),
        refused("received fatal alert: BadCertificate"),
    );

    let cns = Settings { allowed_cns: vec!["root".to_owned(), "backup".to_owned()], ..server.clone() };
    assert_eq!(meet(cns.clone(), client("c", "backup", &[])).await.0, Ok(()));
    assert_eq!(meet(cns, client("c", "guest", &["root"])).await, failed);

    let hosts =
        Settings { allowed_hostnames: vec!["a.svc.example".to_owned(), "10.0.0.1".to_owned()], ..server };
    assert_eq!(meet(hosts.clone(), client("c", "x", &["*.svc.example"])).await.0, Ok(()));
    assert_eq!(meet(hosts.clone(), client("c", "x", &["10.0.0.1"])).await.0, Ok(()));
    assert_eq!(meet(hosts, client("c", "a.svc.example", &["b.other"])).await, failed);
}

/// Regression: members dialed a revoked member, which then wrote through their tunnels.
#[tokio::test]
async fn a_server_is_refused_only_if_its_own_ca_has_revoked_it() {
    let ours = Authority::new();
    let other = Authority::named("the CA of clients");
    let list = ours.path("crl");
    write(&list, ours.revoke(&[8]).der());
    let acceptor = Acceptor::new(ours.server(), Side::Client).unwrap();
    let connector = Connector::new(Settings { crl_file: Some(list.clone()), ..ours.client() }).unwrap();
    for (ca, serial, is_refused) in [(&ours, 9, false), (&ours, 6, true), (&other, 6, false)] {
        write(&list, ca.revoke(&[0x80, serial]).der());
        let expected =
            if is_refused { refused("transport: certificate serial 8006 revoked") } else { Ok(()) };
        assert_eq!(
            shake(&acceptor, &connector, "127.0.0.1").await.1.map_err(|error| error.to_string()),
            expected
        );
    }
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_at_the_next_handshake() {
    let ours = Authority::new();
    let list = ours.path("crl");
    write(&list, ours.revoke(&[9]).der());
    let server = Settings { trusted_ca_file: ours.ca(), crl_file: Some(list.clone()), ..ours.server() };
    let files = ours.issue("client", "root", &[]);
    let acceptor = Acceptor::new(server, Side::Client).unwrap();
    let connector = Connector::new(Settings { trusted_ca_file: ours.ca(), ..files.settings() }).unwrap();
    assert_eq!(shake(&acceptor, &connector, "127.0.0.1").await.0, Ok(()));
    let revoked = ours.revoke(&[0x80, 6]);
    for bytes in [revoked.der().to_vec(), revoked.pem().unwrap().into_bytes()] {
        write(&list, ours.revoke(&[9]).der());
        assert_eq!(shake(&acceptor, &connector, "127.0.0.1").await.0, Ok(()));
        write(&list, &bytes);
        let (error, _) = shake(&acceptor, &connector, "127.0.0.1").await;
        assert_eq!(error, refused("transport: certificate serial 8006 revoked"));
    }
    // A revocation list that cannot be read does not remove earlier revocations.
    write(&list, b"nonsense");
    assert!(shake(&acceptor, &connector, "127.0.0.1").await.0.is_err());
}

/// Regression: a revoked certificate kept its connections until a restart.
#[tokio::test(start_paused = true)]
async fn a_changed_revocation_list_ends_only_the_connections_that_it_lists() {
    for is_checked_by_server in [true, false] {
        let ours = Authority::new();
        let list = ours.path("crl");
        write(&list, ours.revoke(&[9]).der());
        let settings = |name, has_list: bool| Settings {
            trusted_ca_file: ours.ca(),
            crl_file: has_list.then(|| list.clone()),
            ..ours.issue(name, name, &["127.0.0.1"]).settings()
        };
        let acceptor = Acceptor::new(settings("server", is_checked_by_server), Side::Client).unwrap();
        let connector = Connector::new(settings("client", !is_checked_by_server)).unwrap();
        let (near, far) = duplex(64 * 1024);
        let (server, client) = tokio::join!(acceptor.accept(far, None), connector.connect("127.0.0.1", near));
        let mut server = server.unwrap();
        let mut client = client.unwrap();
        for harmless in [ours.revoke(&[0x80, 7]).der().to_vec(), b"nonsense".to_vec()] {
            write(&list, &harmless);
            tokio::time::sleep(Duration::from_secs(10)).await;
            client.write_u8(7).await.unwrap();
            client.flush().await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
        }
        // A key that cannot be used does not keep the list from being reloaded.
        ["server.key", "client.key"].into_iter().for_each(|key| write(&ours.path(key), b""));
        write(&list, ours.revoke(&[0x80, 6]).der());
        let read =
            async { if is_checked_by_server { server.read_u8().await } else { client.read_u8().await } };
        let error = tokio::time::timeout(Duration::from_secs(10), read).await.unwrap().unwrap_err();
        assert_eq!(error.to_string(), "transport: certificate serial 8006 revoked");
    }
}

#[tokio::test]
async fn replaced_files_are_used_at_the_next_handshake_unless_invalid() {
    let old = Authority::new();
    let new = Authority::new();
    let files = old.issue("server", "server", &["127.0.0.1"]);
    let acceptor = Acceptor::new(files.settings(), Side::Client).unwrap();
    let trusted = old.path("trusted.pem");
    write(&trusted, old.issuer.pem().as_bytes());
    let connector =
        Connector::new(Settings { trusted_ca_file: Some(trusted.clone()), ..Settings::default() }).unwrap();
    assert!(shake(&acceptor, &connector, "127.0.0.1").await.1.is_ok());

    // Between the two replacements, the key does not match the certificate.
    let next = new.issue("server", "server", &["127.0.0.1"]);
    write(&files.cert, &fs::read(&next.cert).unwrap());
    assert!(shake(&acceptor, &connector, "127.0.0.1").await.1.is_ok());
    write(&files.key, &fs::read(&next.key).unwrap());
    assert!(shake(&acceptor, &connector, "127.0.0.1").await.1.is_err());
    write(&trusted, new.issuer.pem().as_bytes());
    assert!(shake(&acceptor, &connector, "127.0.0.1").await.1.is_ok());
}

#[tokio::test]
async fn peers_must_connect_from_an_address_in_their_certificate() {
    let ours = Authority::new();
    let server = Settings { trusted_ca_file: ours.ca(), ..ours.server() };
    let peer = |hosts: &[&str]| {
        let files = ours.issue("peer", "peer", hosts);
        Connector::new(Settings { trusted_ca_file: ours.ca(), ..files.settings() }).unwrap()
    };
    let checking = Side::Peer { skip_san_verification: false };
    let acceptor = Acceptor::new(server.clone(), checking).unwrap();
    assert_eq!(shake(&acceptor, &peer(&["127.0.0.1"]), "127.0.0.1").await.0, Ok(()));
    assert_eq!(shake(&acceptor, &peer(&[]), "127.0.0.1").await.0, Ok(()));
    assert_eq!(
        shake(&acceptor, &peer(&["10.0.0.1"]), "127.0.0.1").await.0,
        refused("x509: certificate is valid for 10.0.0.1, not 127.0.0.1")
    );
    let acceptor = Acceptor::new(server, Side::Peer { skip_san_verification: true }).unwrap();
    assert_eq!(shake(&acceptor, &peer(&["10.0.0.1"]), "127.0.0.1").await.0, Ok(()));
}

#[tokio::test]
async fn unencrypted_connections_are_refused_at_once() {
    let ours = Authority::new();
    let acceptor = Acceptor::new(ours.server(), Side::Client).unwrap();
    for text in [b"GET /health HTTP/1.1\r\n\r\n".as_slice(), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let (mut client, server) = duplex(1024);
        client.write_all(text).await.unwrap();
        let rejected = acceptor.handshake(server, None).await.unwrap_err();
        assert_eq!(rejected.error, "tls: first record does not look like a TLS handshake");
        // The server has closed the connection.
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
    }
    let (client, server) = duplex(1024);
    drop(client);
    assert_eq!(acceptor.handshake(server, None).await.unwrap_err().error, "EOF");
}

/// Regression: each such probe logged a warning.
#[tokio::test]
async fn a_probe_that_resets_its_connection_counts_as_one_that_closes_it() {
    let ours = Authority::new();
    let acceptor = Acceptor::new(ours.server(), Side::Client).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let probe = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (server, _) = listener.accept().await.unwrap();
    probe.set_zero_linger().unwrap();
    drop(probe);
    assert_eq!(acceptor.handshake(server, None).await.unwrap_err().error, "EOF");
}

/// Covers GHSA-6vch-q96h-7gc3: in etcd such a handshake never ended.
#[tokio::test(start_paused = true)]
async fn a_stalled_handshake_times_out() {
    let ours = Authority::new();
    let acceptor = Acceptor::new(ours.server(), Side::Client).unwrap();
    let (mut client, server) = duplex(1024);
    let started = tokio::time::Instant::now();
    assert!(acceptor.accept(server, None).await.is_none());
    assert_eq!(started.elapsed().as_secs(), 10);
    assert_eq!(client.read(&mut [0; 16]).await.unwrap(), 0);

    let limit = Duration::from_secs(3);
    let connector = Connector::new(Settings { handshake_limit: limit, ..ours.client() }).unwrap();
    let (client, _server) = duplex(1024);
    let error = connector.connect("localhost", client).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert_eq!(started.elapsed().as_secs(), 13);
}

#[test]
fn missing_and_invalid_files_are_named_in_the_error() {
    let ours = Authority::new();
    let refusal = |settings: Settings| Acceptor::new(settings, Side::Client).unwrap_err().to_string();
    let missing = ours.path("missing");
    let gone = Settings { cert_file: Some(missing.clone()), ..ours.server() };
    assert_eq!(refusal(gone), format!("open {}: no such file or directory", missing.display()));
    assert_eq!(refusal(Settings::default()), "KeyFile and CertFile must both be present[key: , cert: ]");
    let odd = Settings { key_file: Some(ours.issue("other", "x", &[]).key), ..ours.server() };
    assert!(refusal(odd).ends_with("other.key: tls: private key does not match public key"));
}

/// Regression: a byte order mark or a missing line end hid one certificate of a bundle, without a message.
#[test]
fn files_are_read_as_editors_save_them() {
    let editors: [fn(&str) -> Vec<u8>; 6] = [
        |text| format!("\u{feff}{text}").into(),
        |text| text.replace('\n', " \r\n").into(),
        |text| text.replace('\n', "\r").into(),
        |text| text.trim_end().into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let authority = Authority::new();
    for save in editors {
        let files = authority.issue("a", "a", &[]);
        let list = authority.path("list");
        let [cert, key] = [&files.cert, &files.key].map(|path| save(&fs::read_to_string(path).unwrap()));
        write(&files.cert, &[cert, save(&authority.issuer.pem())].concat());
        write(&files.key, &key);
        write(&list, &[1, 2].map(|serial| save(&authority.revoke(&[serial]).pem().unwrap())).concat());
        Acceptor::new(files.settings(), Side::Client).unwrap();
        assert_eq!(crate::load::certificates(crate::load::Input::File(&files.cert)).unwrap().len(), 2);
        let revoked = crate::load::Revoked::read(&list).unwrap();
        assert!(revoked.contains(None, &[1]) && revoked.contains(None, &[2]));
    }
}
