//! A directory with a CA and its certificates, and clients that use them.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use client::TlsOptions;
use tempfile::TempDir;

use crate::contrib_file;

pub(super) struct Certificates(TempDir);

impl Certificates {
    pub(super) fn make() -> Self {
        let certificates = Self::none();
        certificates.renew();
        certificates
    }

    pub(super) fn none() -> Self {
        Self(TempDir::with_prefix("etcd-e2e-").unwrap())
    }

    /// The files that a host needs: the CA certificate, and the certificate and key of the host.
    pub(super) fn for_a_host(&self) -> Self {
        let host = Self::none();
        host.replace_by(self);
        host
    }

    /// Creates the certificate again, and the CA if there is none.
    pub(super) fn renew(&self) {
        let output = Command::new(contrib_file("make-certs")).arg(self.0.path()).output().unwrap();
        assert!(output.status.success(), "make-certs: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Runs `make-certs --cluster` for these members and clients. The error is its message.
    pub(super) fn add_holders(&self, holders: &str) -> Result<(), String> {
        let mut command = Command::new(contrib_file("make-certs"));
        let output = command.arg("--cluster").arg(self.0.path()).args(holders.split(' ')).output().unwrap();
        output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into())
    }

    /// Creates a client certificate with this common name, and returns the client flags for it.
    pub(super) fn named(&self, name: &str) -> Vec<String> {
        let mut command = Command::new(contrib_file("make-certs"));
        let output = command.env("CN", name).env("OUT", name).arg(self.0.path()).output().unwrap();
        assert!(output.status.success(), "make-certs: {}", String::from_utf8_lossy(&output.stderr));
        let key = [
            format!("--cert={}", self.path(&format!("{name}.crt"))),
            format!("--key={}", self.path(&format!("{name}.key"))),
        ];
        self.trusting().into_iter().chain(key).collect()
    }

    /// Creates a member certificate for a single address, such as `IP:192.0.2.1` or `DNS:localhost`.
    pub(super) fn placed(&self, name: &str, place: &str) {
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
        let ca = "-days 30 -CA ca.crt -CAkey ca.key -addext basicConstraints=critical,CA:FALSE";
        let rest = format!("-subj /CN=etcd -addext subjectAltName={place} -out {name}.crt");
        self.openssl(&format!("req -x509 {key} {ca} {rest}"));
    }

    /// Revokes a certificate, and returns the path of the revocation list.
    pub(super) fn revoke(&self, name: &str) -> String {
        for (file, text) in [
            (
                "list.cnf",
                "[ca]\ndefault_ca=list\n[list]\ndatabase=issued\ncrlnumber=number\ndefault_md=sha256\n",
            ),
            ("issued", ""),
            ("number", "01\n"),
        ] {
            fs::write(self.path(file), text).unwrap();
        }
        let ca = "ca -config list.cnf -cert ca.crt -keyfile ca.key";
        for line in [
            format!("{ca} -revoke {name}.crt").as_str(),
            format!("{ca} -gencrl -crldays 30 -out list.pem").as_str(),
            "crl -in list.pem -outform DER -out list.crl",
        ] {
            self.openssl(line);
        }
        self.path("list.crl")
    }

    pub(super) fn openssl(&self, line: &str) {
        let mut openssl = Command::new("openssl");
        let output = openssl.args(line.split(' ')).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Replaces the CA and the host certificate with those of another directory.
    pub(super) fn replace_by(&self, other: &Self) {
        self.take(other, &["ca.crt", "etcd.key", "etcd.crt"]);
    }

    /// Replaces some files one after another, as an administrator would.
    pub(super) fn take(&self, other: &Self, names: &[&str]) {
        for name in names {
            self.replace(name, &other.read(name));
        }
    }

    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    pub(super) fn replace(&self, name: &str, content: &[u8]) {
        let next = self.path("next");
        fs::write(&next, content).unwrap();
        fs::rename(next, self.path(name)).unwrap();
    }

    /// The server flags that require client certificates.
    pub(super) fn client_side(&self) -> Vec<String> {
        vec![
            format!("--cert-file={}", self.path("etcd.crt")),
            format!("--key-file={}", self.path("etcd.key")),
            format!("--trusted-ca-file={}", self.path("ca.crt")),
            "--client-cert-auth".to_owned(),
        ]
    }

    /// The server flags that require peer certificates.
    pub(super) fn peer_side(&self) -> Vec<String> {
        vec![
            format!("--peer-cert-file={}", self.path("etcd.crt")),
            format!("--peer-key-file={}", self.path("etcd.key")),
            format!("--peer-trusted-ca-file={}", self.path("ca.crt")),
            "--peer-client-cert-auth".to_owned(),
        ]
    }

    /// The client flags to trust the CA.
    pub(super) fn trusting(&self) -> Vec<String> {
        vec![format!("--cacert={}", self.path("ca.crt"))]
    }

    /// The client flags with a certificate.
    pub(super) fn known(&self) -> Vec<String> {
        let own = [format!("--cert={}", self.path("etcd.crt")), format!("--key={}", self.path("etcd.key"))];
        self.trusting().into_iter().chain(own).collect()
    }

    pub(super) fn options(&self) -> TlsOptions {
        TlsOptions::new()
            .ca_file(self.path("ca.crt"))
            .certificate_files(self.path("etcd.crt"), self.path("etcd.key"))
    }

    /// The flags with which openssl presents a certificate.
    pub(super) fn shown(&self, name: &str) -> Vec<String> {
        let [cert, key] = ["crt", "key"].map(|ending| self.path(&format!("{name}.{ending}")));
        vec!["-cert".to_owned(), cert, "-key".to_owned(), key]
    }

    /// The response to a plain HTTP request over TLS, from a client that trusts this CA and presents that
    /// certificate. Empty if either side rejects the other.
    pub(super) fn ask(&self, address: &str, path: &str, shown: &[String]) -> String {
        self.send(
            address,
            &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"),
            shown,
        )
    }

    /// As [`ask`](Self::ask), for the text of any request that closes its connection.
    pub(super) fn send(&self, address: &str, question: &str, shown: &[String]) -> String {
        let mut asking = Command::new("openssl")
            .args(["s_client", "-quiet", "-verify_return_error", "-connect", address])
            .args(["-CAfile", &self.path("ca.crt")])
            .args(shown)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // The server may have closed the connection already.
        drop(asking.stdin.as_mut().unwrap().write_all(question.as_bytes()));
        String::from_utf8_lossy(&asking.wait_with_output().unwrap().stdout).into_owned()
    }
}
