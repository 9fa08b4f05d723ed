//! Runs `scripts/publish` with the real Cargo, on a small workspace and against a mock registry.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

/// Each crate depends on the one before it.
const CRATES: [&str; 4] = ["lowest", "lower", "higher", "highest"];

/// Accepts one crate for each pause of the script.
struct Registry {
    url: String,
    /// The script's `sleep` creates this file.
    paused: PathBuf,
    broken_crate: Option<&'static str>,
    names: Vec<String>,
}

impl Registry {
    fn respond(&mut self, path: &str, body: &[u8]) -> (u16, Value) {
        let refusal = |status, detail| (status, json!({"errors": [{"detail": detail}]}));
        match path.rsplit('/').next().unwrap() {
            "config.json" => (200, json!({"dl": self.url, "api": self.url})),
            "new" => {
                let metadata = serde_json::Deserializer::from_slice(&body[4..]).into_iter::<Value>().next();
                let name = metadata.unwrap().unwrap()["name"].as_str().unwrap().to_owned();
                if self.broken_crate == Some(&name) {
                    return refusal(403, "not an owner");
                }
                if fs::remove_file(&self.paused).is_err() {
                    return refusal(429, "too many new crates");
                }
                self.names.push(name);
                (200, json!({}))
            }
            name if self.names.iter().any(|known| known == name) => {
                let checksum = "0".repeat(64);
                (200, json!({"name": name, "vers": "1.0.0", "deps": [], "features": {}, "cksum": checksum}))
            }
            _ => refusal(404, "no such crate"),
        }
    }

    fn serve(&mut self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<_> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        if head.iter().any(|line| line == "Expect: 100-continue") {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let (status, response) = self.respond(path, &body);
        stream
            .write_all(format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n\r\n{response}").as_bytes())
    }
}

fn write_workspace(root: &Path) {
    fs::write(root.join("Cargo.toml"), "[workspace]\nresolver = '3'\nmembers = ['crates/*']\n").unwrap();
    let mut dependency = String::new();
    for name in CRATES.into_iter().chain(["private"]) {
        let folder = root.join("crates").join(name);
        let publish = name != "private";
        let package = format!("name = '{name}'\nversion = '1.0.0'\nedition = '2024'\npublish = {publish}");
        fs::create_dir_all(folder.join("src")).unwrap();
        fs::write(folder.join("src/lib.rs"), "").unwrap();
        fs::write(folder.join("Cargo.toml"), format!("[package]\n{package}\n[dependencies]\n{dependency}"))
            .unwrap();
        dependency = format!("{name} = {{ path = '../{name}', version = '=1.0.0', registry = 'mock' }}");
    }
    fs::write(root.join("sleep"), "#!/bin/sh\n: >paused\n").unwrap();
    fs::set_permissions(root.join("sleep"), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_release_waits_for_the_rate_limit_and_resumes_after_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let root = directory.path();
    let url = format!("http://{}", listener.local_addr().unwrap());
    write_workspace(root);
    let index = format!("sparse+{url}/");
    let registry =
        Registry { url, paused: root.join("paused"), broken_crate: Some("higher"), names: Vec::new() };
    let registry = Arc::new(Mutex::new(registry));
    let served = Arc::clone(&registry);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            drop(served.lock().unwrap().serve(&stream));
        }
    });
    // Cargo sees neither the user's registries nor a proxy.
    let run = |program: &Path, args: &[&str]| {
        let mut command = Command::new(program);
        command.args(args).current_dir(root).env_clear();
        command.env("PATH", format!("{}:{}", root.display(), std::env::var("PATH").unwrap()));
        command.env("CARGO", env!("CARGO")).env("RUSTC", Path::new(env!("CARGO")).with_file_name("rustc"));
        command.env("CARGO_HOME", root.join("home")).env("CARGO_HTTP_MULTIPLEXING", "false");
        command.env("CARGO_REGISTRIES_MOCK_INDEX", &index).env("CARGO_REGISTRIES_MOCK_TOKEN", "any");
        command.output().unwrap()
    };
    assert!(run(Path::new(env!("CARGO")), &["generate-lockfile", "--offline"]).status.success());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/publish");
    for (succeeds, published) in [(false, &CRATES[..2]), (true, &CRATES[..]), (true, &CRATES[..])] {
        let output = run(&script, &["mock"]);
        let mut registry = registry.lock().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), succeeds, "{log}");
        assert_eq!(registry.names, published, "{log}");
        registry.broken_crate = None;
    }
}
