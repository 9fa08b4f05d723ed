//! The console in a browser that has a client certificate.

use std::path::Path;
use std::process::Command;

use e2e::{LONG_TIMEOUTS, Running, eventually, free_port, programs, run_alone};
use serde_json::json;
use tempfile::TempDir;

use super::browser::Browser;
use etcd_rs_e2e as e2e;

/// Creates the certificates, and imports the CA and the certificate of `ann` for a browser with this home directory.
const CERTIFICATES: &str = r#"
    "$0" . && CN=ann OUT=ann "$0" . && mkdir -p .pki/nssdb &&
    certutil -d sql:.pki/nssdb -N --empty-password &&
    certutil -d sql:.pki/nssdb -A -n ca -t C,, -i ca.crt &&
    openssl pkcs12 -export -in ann.crt -inkey ann.key -passout pass:p -out ann.p12 &&
    pk12util -d sql:.pki/nssdb -i ann.p12 -W p"#;

/// Puts `app/forged` in each way that a page has. Returns whether each request was sent.
const FORGE: &str = "
    const body = JSON.stringify({ key: btoa('app/forged') });
    const headers = { 'Etcd-Rs-Console': '1', 'Sec-Fetch-Site': 'same-origin' };
    const send = (mode) => fetch(arguments[0], { method: 'POST', credentials: 'include', mode, headers, body });
    return Promise.all(['no-cors', 'cors'].map((mode) => send(mode).then(() => true, () => false)));";

/// Reads `app/name` over a WebSocket. Returns the count, the error, or `refused`.
const READ: &str = "
    const socket = new WebSocket(arguments[0]);
    socket.onopen = () => socket.send(JSON.stringify({ key: btoa('app/name') }));
    return new Promise((resolve) => {
        socket.onmessage = ({ data }) => resolve(JSON.parse(data).count ?? JSON.parse(data).message);
        socket.onclose = () => resolve('refused');
    });";

/// Regression: the console asked for a password although the certificate named a user.
#[test]
fn the_certificate_logs_its_user_in_but_not_for_other_sites() {
    run_alone(async {
        let home = TempDir::with_prefix("etcd-e2e-").unwrap();
        let make_certs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../contrib/make-certs");
        let mut script = Command::new("sh");
        let made = script.args(["-c", CERTIFICATES]).arg(make_certs).current_dir(&home).output().unwrap();
        assert!(made.status.success(), "run `scripts/prepare tests`: {made:?}");
        let [port, peer] = [(); 2].map(|()| free_port());
        let url = format!("https://127.0.0.1:{port}");
        let peer = format!("http://127.0.0.1:{peer}");
        let flags = format!(
            "--console --client-cert-auth --cert-file=etcd.crt --key-file=etcd.key --trusted-ca-file=ca.crt \
             --bcrypt-cost=4 --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --json-cert-auth"
        );
        let _server =
            Running::new(Command::new(&programs().server).current_dir(&home).args(flags.split(' ')));
        let ctl = |line: &str| {
            let line = format!("--endpoints={url} --cacert=ca.crt --cert=ann.crt --key=ann.key {line}");
            let mut command = Command::new(&programs().ctl);
            let output =
                command.current_dir(&home).args(LONG_TIMEOUTS).args(line.split(' ')).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        eventually("a member that serves", async || ctl("put app/name visible")).await;
        for line in [
            "user add root:secret",
            "user grant-role root root",
            "user add ann --no-password",
            "role add app",
            "role grant-permission app readwrite app/ --prefix",
            "user grant-role ann app",
            "auth enable",
        ] {
            ctl(line).expect(line);
        }

        let page = Browser::open_with(&url, "#keys", Some(home.path())).await;
        page.sees("ann may not read all keys, but these:").await;
        page.click("Change user").await;
        page.fill("Name", "root").await;
        page.fill("Password", "secret").await;
        page.click("Log in").await;
        page.sees("1 key").await;
        page.click("Log out").await;
        page.sees("ann may not read all keys, but these:").await;
        page.click("app/").await;
        page.click("name").await;
        page.sees("visible").await;
        // The certificate also logs in a watch.
        ctl("put app/name renamed").unwrap();
        page.sees("renamed").await;
        page.has_no_errors().await;

        // The same member under another name is another site.
        let put = json!([format!("{url}/v3/kv/put")]);
        page.go_to(&format!("https://localhost:{port}/version")).await;
        assert_eq!(page.run(FORGE, put.clone()).await, Ok(json!([true, false])));
        assert_eq!(ctl("get app/forged").unwrap(), "");
        page.visit("").await;
        assert_eq!(page.run(FORGE, put).await, Ok(json!([true, true])));
        assert_eq!(ctl("get app/forged").unwrap(), "app/forged\n\n");

        // Without authentication, only the certificate protects the keys.
        let range = json!([format!("wss://127.0.0.1:{port}/v3/kv/range")]);
        for (auth, own) in [("disable", "1"), ("enable", "etcdserver: user name is empty")] {
            ctl(&format!("--user=root:secret auth {auth}")).unwrap();
            for (host, expected) in [("127.0.0.1", own), ("localhost", "refused")] {
                page.go_to(&format!("https://{host}:{port}/version")).await;
                assert_eq!(page.run(READ, range.clone()).await, Ok(json!(expected)), "{auth} {host}");
            }
        }

        // A certificate that names no user only admits the connection.
        ctl("--user=root:secret user delete ann").unwrap();
        page.visit("#keys").await;
        page.sees("Password").await;
    });
}
