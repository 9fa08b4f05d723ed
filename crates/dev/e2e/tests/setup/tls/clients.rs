//! The certificates of clients in `check cluster`, in the metrics and in the log.

use client::{Client, ConnectOptions, TlsOptions};
use e2e::{Target, eventually};

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours};

const GAUGE: &str = "\netcd_rs_client_certificate_expiry_timestamp_seconds ";

/// Issues a certificate that began in 2020, and ends after this many days from now.
fn issue(certificates: &Certificates, name: &str, days: i64) -> TlsOptions {
    let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=issued\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n\
                  policy=any\n[any]\ncommonName=supplied\n";
    certificates.replace("dates.cnf", config.as_bytes());
    certificates.replace("issued", b"");
    let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
    certificates.openssl(&format!("req -new {key} -subj /CN={name} -out {name}.csr"));
    let end = if days > 0 { format!("-days {days}") } else { "-enddate 210101000000Z".to_owned() };
    certificates.openssl(&format!(
        "ca -batch -config dates.cnf -cert ca.crt -keyfile ca.key -startdate 200101000000Z {end} -in {name}.csr -out {name}.crt"
    ));
    let [cert, key] = ["crt", "key"].map(|ending| certificates.read(&format!("{name}.{ending}")));
    TlsOptions::new().ca_pem(certificates.read("ca.crt")).certificate_pem(cert, key)
}

/// Regression: `check cluster` passed until the next restart of a member had locked the client out.
#[tokio::test]
async fn a_connected_client_is_named_before_its_certificate_expires() {
    let certificates = Certificates::make();
    let server = Server::start(Target::Binary, &certificates.client_side()).await;
    let connect = async |name, days| {
        let options = ConnectOptions::new([server.endpoint()]).tls(issue(&certificates, name, days));
        let client = Client::connect(options).await.unwrap();
        client.put("key", "").await.map(|_| client)
    };
    let report = || {
        String::from_utf8(server.ask(&ours(), &certificates.known(), "check cluster -w json").stdout).unwrap()
    };
    let days_left = || {
        let page = certificates.ask(&server.endpoint(), "/metrics", &certificates.shown("etcd"));
        assert!(!page.contains("apiserver"));
        let expiry: u64 = page.split_once(GAUGE).unwrap().1.lines().next().unwrap().parse().unwrap();
        (expiry + 3600 - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()) / 86_400
    };
    let _lasting = connect("lasting", 40).await.unwrap();
    assert!(!report().contains("client-expiring"));
    assert_eq!(days_left(), 40);

    let _expiring = connect("apiserver", 10).await.unwrap();
    let named = r#"a client is connected with the certificate \"CN=apiserver\", which expires in "#;
    assert!(report().contains(named) && !report().contains("lasting"), "{}", report());
    assert_eq!(days_left(), 10);

    connect("expired", 0).await.unwrap_err();
    eventually("the subject", async || server.lines(r#""subject":"CN=expired""#).pop()).await;
}
