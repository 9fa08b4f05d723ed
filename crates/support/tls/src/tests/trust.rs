//! Which issuers are accepted: the rules of Go's `crypto/x509`.

use std::fs;
use std::io;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier as _;

use super::{Authority, EC_PKCS8, Files, RSA_PKCS8, meet};
use crate::compatible::Compatible;
use crate::verify::ClientVerifier;
use crate::{Settings, Version, words};

/// The certificate of "old", whose key is [`RSA_PKCS8`], as `openssl x509 -req` creates it without
/// `-extfile`. Its issuer is "an authority", whose key is [`EC_PKCS8`].
const VERSION_1: &str = include_str!("version1.pem");

const UNKNOWN: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";

/// A certificate and its key.
pub(super) type Party = CertifiedIssuer<'static, KeyPair>;

pub(super) type Edit = fn(&mut CertificateParams);

pub(super) fn params(name: &str, edit: Edit) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    edit(&mut params);
    params
}

pub(super) fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

pub(super) fn authority(edit: Edit) -> Party {
    Party::self_signed(params("root", edit), KeyPair::generate().unwrap()).unwrap()
}

pub(super) fn issued(by: &Party, name: &str, edit: Edit) -> Party {
    Party::signed_by(params(name, edit), KeyPair::generate().unwrap(), by).unwrap()
}

/// Whether a server that trusts `trusted` accepts `client`, which is presented together with `others`.
fn verify(
    trusted: &str,
    client: &CertificateDer<'static>,
    others: &[&CertificateDer<'static>],
) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("trusted.pem");
    fs::write(&file, trusted).unwrap();
    let settings = Settings { trusted_ca_file: Some(file), ..Settings::default() };
    let clients = ClientVerifier::new(&settings, &crate::suites::provider(&[]).unwrap(), None).unwrap();
    let others: Vec<_> = others.iter().map(|other| (*other).clone()).collect();
    let verified = clients.verify_client_cert(client, &others, UnixTime::now());
    verified.map(drop).map_err(|error| words::of(&io::Error::other(error)))
}

fn version1() -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(VERSION_1.as_bytes()).unwrap()
}

/// The issuer of [`VERSION_1`].
fn its_authority() -> Party {
    Party::self_signed(params("an authority", ca), KeyPair::from_pem(EC_PKCS8).unwrap()).unwrap()
}

/// `openssl` creates version 1 certificates by default. etcd accepts them, and rustls does not.
#[tokio::test]
async fn a_client_may_use_a_certificate_without_extensions() {
    let ours = Authority::new();
    let ca = ours.path("old.ca");
    let files = Files { cert: ours.path("old.pem"), key: ours.path("old.key") };
    fs::write(&ca, its_authority().pem()).unwrap();
    fs::write(&files.cert, VERSION_1).unwrap();
    fs::write(&files.key, RSA_PKCS8).unwrap();
    for version in [Version::Tls12, Version::Tls13] {
        let server = Settings { min_version: version, max_version: version, ..ours.server() };
        let asking = Settings { trusted_ca_file: Some(ca.clone()), ..server };
        let client = Settings { trusted_ca_file: ours.ca(), ..files.settings() };
        assert_eq!(meet(asking, client).await, (Ok(()), Ok(())), "{version}");
    }
    // The certificate contains no host names, so only a client that does not verify accepts it from a server.
    let unverifying = Settings { insecure_skip_verify: true, ..Settings::default() };
    assert_eq!(meet(files.settings(), unverifying).await, (Ok(()), Ok(())));
    let verifying = Settings { trusted_ca_file: Some(ca), ..Settings::default() };
    let error = meet(files.settings(), verifying).await.1.unwrap_err();
    assert!(
        error.starts_with(
            "tls: failed to verify certificate: x509: cannot validate certificate for 127.0.0.1"
        ),
        "{error}"
    );
}

#[test]
fn a_certificate_without_extensions_must_be_signed_by_a_trusted_ca() {
    let trusted = its_authority().pem();
    let client = version1();
    assert_eq!(verify(&trusted, &client, &[]), Ok(()));
    assert_eq!(verify(VERSION_1, &client, &[]), Ok(()), "the certificate itself is trusted");
    assert_eq!(verify(&authority(ca).pem(), &client, &[]), Err(UNKNOWN.to_owned()));
    let namesake = Party::self_signed(params("an authority", ca), KeyPair::generate().unwrap()).unwrap();
    assert!(verify(&namesake.pem(), &client, &[]).is_err());
    let mut forged = client.to_vec();
    let name = forged.windows(3).position(|window| window == b"old").unwrap();
    forged[name..name + 3].copy_from_slice(b"new");
    assert!(verify(&trusted, &forged.into(), &[]).is_err());
}

#[test]
fn a_certificate_without_extensions_may_issue_others_only_if_it_is_trusted() {
    let old = Issuer::new(params("old", |_| {}), KeyPair::from_pem(RSA_PKCS8).unwrap());
    let client = Party::signed_by(params("client", |_| {}), KeyPair::generate().unwrap(), &old).unwrap();
    assert!(verify(&its_authority().pem(), client.der(), &[&version1()]).is_err());
    assert_eq!(verify(VERSION_1, client.der(), &[]), Ok(()));
}

/// `openssl req -x509 -CA` creates such certificates. etcd accepts them, and rustls does not.
#[test]
fn a_client_may_use_a_certificate_marked_as_ca() {
    let root = authority(|root| {
        ca(root);
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example.org".to_owned())];
        root.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let client = issued(&root, "client", ca);
    assert_eq!(verify(&root.pem(), client.der(), &[]), Ok(()));
    assert_eq!(verify(&client.pem(), client.der(), &[]), Ok(()), "the certificate itself is trusted");
    assert!(verify(&authority(ca).pem(), client.der(), &[]).is_err());
    let other = issued(&client, "other", ca);
    assert_eq!(verify(&root.pem(), other.der(), &[]), Err(UNKNOWN.to_owned()));
    assert_eq!(verify(&root.pem(), other.der(), &[client.der()]), Ok(()));

    let named: Edit = |client| {
        ca(client);
        client.subject_alt_names = vec![SanType::DnsName("a.example.org".try_into().unwrap())];
    };
    assert_eq!(verify(&root.pem(), issued(&root, "client", named).der(), &[]), Ok(()));
    let refused: [(Edit, &str); 3] = [
        (
            |client| client.subject_alt_names = vec![SanType::DnsName("a.net".try_into().unwrap())],
            "NameConstraint",
        ),
        (|client| client.not_after = date_time_ymd(2001, 1, 1), "Z is after 2001-01-01T00:00:00Z"),
        (
            |client| client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            "certificate specifies an incompatible key usage",
        ),
    ];
    for (edit, reason) in refused {
        let mut params = params("client", ca);
        edit(&mut params);
        let client = Party::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap();
        let error = verify(&root.pem(), client.der(), &[]).unwrap_err();
        assert!(
            error.starts_with("tls: failed to verify certificate: x509: ") && error.contains(reason),
            "{error}"
        );
    }
}

/// A trusted client certificate must not be able to issue others, and an expired CA must not be trusted.
#[test]
fn only_a_valid_ca_may_issue_client_certificates() {
    let edits: [Edit; 5] = [
        |root| root.is_ca = IsCa::NoCa,
        |root| root.is_ca = IsCa::ExplicitNoCa,
        |root| root.key_usages = vec![KeyUsagePurpose::DigitalSignature],
        |root| root.not_after = date_time_ymd(2001, 1, 1),
        |root| root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut params = params("root", ca);
        edit(&mut params);
        let root = Party::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let client = issued(&root, "client", |_| {});
        assert_eq!(verify(&root.pem(), client.der(), &[]), Err(UNKNOWN.to_owned()), "{number}");
    }
}

#[test]
fn a_chain_longer_than_the_ca_allows_is_refused() {
    let root = authority(|root| root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let client = issued(&root, "client", ca);
    let friend = issued(&client, "friend", |_| {});
    assert_eq!(verify(&root.pem(), client.der(), &[]), Ok(()));
    assert_eq!(verify(&root.pem(), friend.der(), &[client.der()]), Err(UNKNOWN.to_owned()));
}

/// Verifies a chain of root (0), intermediate (1) and leaf (2), each of which `edit` may change.
fn verify_chain(edit: impl Fn(usize, &mut CertificateParams)) -> Result<(), String> {
    let mut all = [params("root", ca), params("issuer", ca), params("client", |_| {})];
    all.iter_mut().enumerate().for_each(|(level, params)| edit(level, params));
    let [root, issuer, client] = all;
    let key = || KeyPair::generate().unwrap();
    let root = Party::self_signed(root, key()).unwrap();
    let issuer = Party::signed_by(issuer, key(), &root).unwrap();
    let client = Party::signed_by(client, key(), &issuer).unwrap();
    let verdict = verify(&root.pem(), client.der(), &[issuer.der()]);
    // A client must gain nothing if it presents the rewritten certificate beside the signed one.
    let rewritten = Compatible::of(client.der()).der.into_owned();
    assert!(verdict.is_ok() || verify(&root.pem(), &rewritten, &[issuer.der(), client.der()]).is_err());
    verdict
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, u8::try_from(content.len()).unwrap()], content].concat()
}

/// The critical extension 2.5.29.`number`, whose value is a sequence.
fn critical(number: u64, content: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, number], der(0x30, content));
    extension.set_criticality(true);
    extension
}

/// Regression: certificates of company authorities were refused, which etcd accepts.
#[test]
fn the_usage_any_and_critical_policies_are_accepted_and_a_refusal_names_its_cause() {
    let edits: [(Edit, Option<&str>); 4] = [
        (|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any], None),
        (|params| params.custom_extensions = vec![critical(32, &[0x30, 6, 6, 4, 0x55, 0x1d, 0x20, 0])], None),
        (
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            Some("incompatible key usage"),
        ),
        (
            |params| params.custom_extensions = vec![critical(36, &[0x80, 1, 0])],
            Some("extension 2.5.29.36 in the certificate of"),
        ),
    ];
    for (edit, cause) in edits {
        for edited in [1, 2] {
            let verdict = verify_chain(|level, params| {
                if level == edited {
                    edit(params);
                }
            });
            match cause {
                None => assert_eq!(verdict, Ok(())),
                Some(cause) => {
                    assert!(verdict.as_ref().is_err_and(|error| error.contains(cause)), "{verdict:?}");
                }
            }
        }
    }
}

/// Regression: every URI below a constraint on URIs was refused.
#[test]
fn each_issuer_constrains_the_uris_below_it() {
    let permitted = 0xa0;
    let excluded = 0xa1;
    let long = [150, 300].map(|length| format!("s://a.test/{}", "x".repeat(length)));
    let no_hosts = [
        "urn:a.test",
        "s:///a.test",
        "s://10.0.0.1",
        "s://a.test:1@b.test",
        "s://a%2etest",
        "s://a.test.",
        "",
    ];
    for (list, domain, accepted, refused) in [
        (
            permitted,
            &b"a.test"[..],
            &["s://a.test", "s://A.test:1/x", &long[0], &long[1]][..],
            &["s://b.test/a.test", "s://x.a.test"][..],
        ),
        (permitted, b".a.test", &["s://x.a.test"], &["s://a.test", "s://xa.test"]),
        (excluded, b"a.test", &["s://xa.test"], &["s://a.test/x", "s://x.A.test"]),
        (excluded, b"s://a.test", &[], &["s://a.test"]),
        (permitted, b"\xff", &[], &["s://a.test"]),
    ] {
        let constraint = critical(30, &der(list, &der(0x30, &der(0x86, domain))));
        for uri in accepted.iter().chain(refused).chain(&no_hosts) {
            for (constraining, named) in [(0, 1), (0, 2), (1, 2)] {
                let verdict = verify_chain(|level, params| {
                    params.custom_extensions.extend((level == constraining).then(|| constraint.clone()));
                    params
                        .subject_alt_names
                        .extend((level == named).then(|| SanType::URI((*uri).try_into().unwrap())));
                });
                assert_eq!(verdict.is_ok(), accepted.contains(uri), "{uri} below {domain:?}: {verdict:?}");
            }
        }
    }
}
