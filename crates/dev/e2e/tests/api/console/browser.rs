//! A headless Chromium, driven by ChromeDriver over the HTTP protocol WebDriver.
//!
//! Elements are found by the text that a user sees. Every step is repeated until it succeeds, so tests need
//! not know when the page is ready.

use std::env;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use e2e::{Member, eventually, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use etcd_rs_e2e as e2e;

/// The name of an element's id in WebDriver.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Keeps the browser from calling anything but the member.
const FLAGS: &[&str] = &[
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--no-first-run",
];

/// Finds the visible, enabled link, button or label with a text; in the topmost dialog, if one is open.
const FIND: &str = "
    const root = Array.from(document.querySelectorAll('dialog[open]')).at(-1) ?? document;
    const isMeant = (element) => element.checkVisibility() && !element.disabled && element.innerText.trim() === arguments[0];
    return Array.from(root.querySelectorAll(arguments[1])).find(isMeant) ?? null;";

/// Finds the form field with a label.
const FIND_FIELD: &str = "
    const root = Array.from(document.querySelectorAll('dialog[open]')).at(-1) ?? document;
    const labels = Array.from(root.querySelectorAll('label.field'));
    return labels.find((label) => label.firstChild.innerText.trim() === arguments[0])?.control ?? null;";

/// A page in a browser. Dropping it ends the browser.
pub(super) struct Browser {
    driver: Child,
    address: String,
    session: String,
    url: String,
    /// Its drop removes the directory.
    _profile: TempDir,
}

/// Finds a program: `variable` names it, or it has one of these names in `PATH`.
fn program(variable: &str, names: &[&str]) -> PathBuf {
    if let Some(path) = env::var_os(variable) {
        return path.into();
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = names.iter().flat_map(|name| env::split_paths(&path).map(move |place| place.join(name)));
    let missing = || panic!("{} is missing: run `scripts/prepare tests`, or set {variable}", names[0]);
    places.find(|place| place.exists()).unwrap_or_else(missing)
}

impl Browser {
    /// Opens a view of the member's console.
    pub(super) async fn open(member: &Member, view: &str) -> Self {
        Self::open_at(member.client_url(), view).await
    }

    /// Opens a view of the console at a client URL.
    pub(super) async fn open_at(client_url: &str, view: &str) -> Self {
        Self::open_with(client_url, view, None).await
    }

    /// As [`open_at`](Self::open_at). With a `home`, the browser uses the certificates in that home directory, and
    /// presents its client certificate without a question.
    pub(super) async fn open_with(client_url: &str, view: &str, home: Option<&Path>) -> Self {
        let profile = TempDir::with_prefix("etcd-e2e-").unwrap();
        let port = free_port();
        let driver = Command::new(program("CHROMEDRIVER", &["chromedriver"]))
            .envs(home.map(|home| ("HOME", home)))
            // The driver creates the browser's profile here.
            .env("TMPDIR", profile.path())
            .arg(format!("--port={port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let url = format!("{client_url}/console/");
        let address = format!("127.0.0.1:{port}");
        let mut browser = Self { driver, address, session: String::new(), url, _profile: profile };
        eventually("a driver that answers", async || {
            TcpStream::connect(&browser.address).await.ok()?;
            browser.send("GET", "/status", &json!({})).await.ok()
        })
        .await;

        let mut flags: Vec<String> = FLAGS.iter().map(|&flag| flag.to_owned()).collect();
        if rustix::process::geteuid().is_root() {
            // Chromium does not start as root with its sandbox.
            flags.push("--no-sandbox".to_owned());
        }
        // The headless shell starts in a quarter of the CPU time, but it presents no client certificate.
        let names = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];
        let binary = program("CHROMIUM", &names[usize::from(home.is_some())..]);
        let any_certificate = json!({ "*,*": { "setting": { "filters": [{}] } } });
        let prefs = json!({ "profile.content_settings.exceptions.auto_select_certificate": any_certificate });
        let options = json!({ "binary": binary, "args": flags, "prefs": prefs });
        let wanted = json!({ "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "ALL" } });
        let body = json!({ "capabilities": { "alwaysMatch": wanted } });
        let session = browser.send("POST", "/session", &body).await.unwrap();
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        browser.resize(1280, 900).await;
        browser.visit(view).await;
        browser
    }

    /// Opens another view as if its address was typed. The login is lost.
    pub(super) async fn visit(&self, view: &str) {
        self.go_to("about:blank").await;
        self.go_to(&format!("{}{view}", self.url)).await;
    }

    /// Goes to another view as a link does, and waits until the page has noticed. The login stays.
    pub(super) async fn navigate(&self, view: &str) {
        let script = "location.hash = arguments[0];
                      return new Promise((resolve) => addEventListener('hashchange', () => resolve(true)))";
        self.run(script, json!([view])).await.unwrap();
    }

    /// Presses the Back button.
    pub(super) async fn back(&self) {
        self.call("POST", "/back", json!({})).await.unwrap();
    }

    /// Opens a view in another window, in which all further steps take place.
    pub(super) async fn open_window(&self, view: &str) {
        let window = self.call("POST", "/window/new", json!({ "type": "window" })).await.unwrap();
        self.call("POST", "/window", json!({ "handle": window["handle"] })).await.unwrap();
        self.go_to(&format!("{}{view}", self.url)).await;
    }

    /// Makes the page take itself for a hidden or a visible tab.
    pub(super) async fn set_hidden(&self, is_hidden: bool) {
        let script = "
            Object.defineProperty(document, 'hidden', { value: arguments[0], configurable: true });
            document.dispatchEvent(new Event('visibilitychange'));";
        self.run(script, json!([is_hidden])).await.unwrap();
    }

    /// Opens any address.
    pub(super) async fn go_to(&self, url: &str) {
        self.call("POST", "/url", json!({ "url": url })).await.unwrap();
    }

    /// Sets the size of the page, which can be that of a phone.
    pub(super) async fn resize(&self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
    }

    async fn devtools(&self, command: &str, parameters: Value) {
        let body = json!({ "cmd": command, "params": parameters });
        self.call("POST", "/goog/cdp/execute", body).await.unwrap();
    }

    /// Waits until the page shows a text.
    pub(super) async fn sees(&self, text: &str) {
        self.becomes(
            &format!("the text {text:?}"),
            "return document.body.innerText.includes(arguments[0])",
            text,
        )
        .await;
    }

    /// Waits until the page does not show a text.
    pub(super) async fn lacks(&self, text: &str) {
        let script = "return !document.body.innerText.includes(arguments[0])";
        self.becomes(&format!("no text {text:?}"), script, text).await;
    }

    /// Waits until all dialogs are closed.
    pub(super) async fn has_no_dialog(&self) {
        self.becomes("no dialog", "return document.querySelector('dialog') === null", "").await;
    }

    /// Waits until the form field with this label has a text.
    pub(super) async fn holds(&self, label: &str, text: &str) {
        let script = format!("return (() => {{ {FIND_FIELD} }})()?.value === {}", json!(text));
        self.becomes(&format!("{text:?} in {label:?}"), &script, label).await;
    }

    /// Waits until a script returns true.
    pub(super) async fn becomes(&self, what: &str, script: &str, argument: &str) {
        eventually(what, async || {
            let is_so = self.run(script, json!([argument])).await;
            (is_so == Ok(Value::Bool(true))).then_some(())
        })
        .await;
    }

    /// Whether there is a link or button with this text now.
    pub(super) async fn has(&self, text: &str) -> bool {
        !self.run(FIND, json!([text, "a, button"])).await.unwrap().is_null()
    }

    /// Clicks the link, button or line with this text.
    pub(super) async fn click(&self, text: &str) {
        self.with_element(FIND, json!([text, "a, button, label, summary"]), "click", &json!({})).await;
    }

    /// Clicks a button, and gives it the second click of a double click as soon as it is enabled.
    pub(super) async fn double_click(&self, text: &str) {
        let script = format!(
            "const button = (() => {{ {FIND} }})();
             if (!button) return false;
             const click = (detail) => button.dispatchEvent(new MouseEvent('click', {{ detail, cancelable: true }}));
             const second = (resolve) => button.disabled ? setTimeout(second, 10, resolve) : resolve((click(2), true));
             click(1);
             return new Promise(second);"
        );
        eventually(&format!("a double click on {text:?}"), async || {
            self.run(&script, json!([text, "button"])).await.unwrap().as_bool()?.then_some(())
        })
        .await;
    }

    /// Chooses the option of a list.
    pub(super) async fn choose(&self, text: &str) {
        let find = "return Array.from(document.querySelectorAll('option')).find(({ text }) => text === arguments[0]) ?? null";
        self.with_element(find, json!([text]), "click", &json!({})).await;
    }

    /// Replaces the text of the form field with this label.
    pub(super) async fn fill(&self, label: &str, text: &str) {
        self.with_element(FIND_FIELD, json!([label]), "clear", &json!({})).await;
        self.with_element(FIND_FIELD, json!([label]), "value", &json!({ "text": text })).await;
    }

    /// Presses keys, as WebDriver names them, where the focus is.
    pub(super) async fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| {
            [json!({ "type": "keyDown", "value": key }), json!({ "type": "keyUp", "value": key })]
        });
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>() });
        self.call("POST", "/actions", json!({ "actions": [keyboard] })).await.unwrap();
    }

    /// Does something with the element that a script finds.
    async fn with_element(&self, find: &str, arguments: Value, action: &str, body: &Value) {
        eventually(&format!("{action} {arguments}"), async || {
            let element = self.run(find, arguments.clone()).await.ok()?;
            let id = element[ELEMENT].as_str()?;
            // The page may have replaced the element in the meantime.
            self.call("POST", &format!("/element/{id}/{action}"), body.clone()).await.ok()
        })
        .await;
    }

    /// Runs a script in the page.
    pub(super) async fn run(&self, script: &str, arguments: Value) -> Result<Value, String> {
        self.call("POST", "/execute/sync", json!({ "script": script, "args": arguments })).await
    }

    /// Fails if the page broke its security policy or a script failed. Refused calls are logged, too, and no
    /// fault.
    pub(super) async fn has_no_errors(&self) {
        let log = self.call("POST", "/se/log", json!({ "type": "browser" })).await.unwrap();
        let lines = log.as_array().unwrap().iter().map(|line| line["message"].to_string());
        let is_refusal =
            |line: &str| line.contains("Failed to load resource") || line.contains("WebSocket connection to");
        let errors: Vec<String> = lines.filter(|line| !is_refusal(line)).collect();
        assert!(errors.is_empty(), "{errors:#?}");
    }

    async fn call(&self, method: &str, path: &str, body: Value) -> Result<Value, String> {
        self.send(method, &format!("{}{path}", self.session), &body).await
    }

    /// Sends a request to the driver, which keeps connections open after the response.
    async fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let address = &self.address;
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n");
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
        let mut socket = BufReader::new(socket);
        let mut length = 0;
        loop {
            let mut line = String::new();
            socket.read_line(&mut line).await.unwrap();
            match line.to_lowercase().split_once(':') {
                Some(("content-length", value)) => length = value.trim().parse().unwrap(),
                None if line.trim().is_empty() => break,
                _ => {}
            }
        }
        let mut answer = vec![0; length];
        socket.read_exact(&mut answer).await.unwrap();
        let value = serde_json::from_slice::<Value>(&answer).unwrap()["value"].take();
        match value["error"].as_str() {
            Some(error) => Err(format!("{error}: {}", value["message"])),
            None => Ok(value),
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver ends the browser, which it would leave running if it was killed.
        let ended = std::net::TcpStream::connect(&self.address).and_then(|mut driver| {
            write!(driver, "GET /shutdown HTTP/1.1\r\nHost: {}\r\n\r\n", self.address)
        });
        if ended.is_err() {
            drop(self.driver.kill());
        }
        drop(self.driver.wait());
    }
}
