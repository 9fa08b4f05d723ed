//! The global flags, their environment variables, and the client that is configured by them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use client::{Client, ConnectOptions, TlsOptions};
use config::flags::bare;

use crate::discovery;
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind, Parsed};
use crate::go;
use crate::output::err_line;
use crate::printer::Format;
use crate::prompt;
use crate::secrets::{self, HIDDEN};
use crate::trouble;

/// The global flags, in the order in which `options` lists them.
pub static FLAGS: [Flag; 21] = [
    Flag::string("auth-jwt-token", "", "send this JWT instead of logging in with --user"),
    Flag::string("cacert", "", "verify the server's certificate with this CA bundle"),
    Flag::string("cert", "", "TLS certificate file of this client"),
    Flag::new(
        "command-timeout",
        Kind::Duration,
        "5s",
        "timeout of a short command (watch, lock and others that wait have none)",
    ),
    Flag::bool("debug", "print the global options in effect to stderr"),
    Flag::new("dial-timeout", Kind::Duration, "2s", "timeout of connecting and logging in"),
    Flag::string("discovery-srv", "", "discover the endpoints from the SRV records of this domain")
        .short('d'),
    Flag::string("discovery-srv-name", "", "service name to look up with --discovery-srv"),
    Flag::new(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "client addresses of the members, separated by commas",
    ),
    Flag::bool("hex", "print keys and values as hexadecimal bytes"),
    Flag::new("insecure-discovery", Kind::Bool, "true", "accept discovered endpoints without TLS"),
    Flag::bool(
        "insecure-skip-tls-verify",
        "do not verify the server's certificate (CAUTION: for tests only)",
    ),
    Flag::new(
        "insecure-transport",
        Kind::Bool,
        "true",
        "connect without TLS unless another flag or the endpoint asks for it",
    ),
    Flag::new(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "send a keepalive ping on a connection that was idle for this time",
    ),
    Flag::new(
        "keepalive-timeout",
        Kind::Duration,
        "6s",
        "close the connection if a keepalive ping gets no answer within this time",
    ),
    Flag::string("key", "", "TLS key file of this client"),
    Flag::int("max-recv-bytes", "maximum size of a response, in bytes (0: no limit)"),
    Flag::int("max-request-bytes", "maximum size of a request, in bytes (0: 2 MiB)"),
    Flag::string("password", "", "password to log in with; --user then holds only the name"),
    Flag::string("user", "", "name[:password] to log in with; prompts for a missing password"),
    Flag::string("write-out", "simple", "output format (fields, json, protobuf, simple, table)").short('w'),
];

/// The values of the global flags, from the command line and the environment.
#[derive(Debug)]
pub struct Globals {
    parsed: Parsed,
    pub format: Format,
    /// The user name and password. Cached, so that commands that connect to several endpoints prompt only
    /// once.
    credentials: OnceLock<Result<Option<(String, String)>>>,
}

/// The `ETCDCTL_*` variables of the process.
pub type Environment = BTreeMap<String, String>;

/// Selects the `ETCDCTL_*` variables.
pub fn environment(variables: impl Iterator<Item = (OsString, OsString)>) -> Environment {
    variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .filter(|(name, _)| name.starts_with("ETCDCTL_"))
        .map(|(name, value)| {
            let has_password = name.ends_with("PASSWORD") || (name.ends_with("USER") && value.contains(':'));
            let value = if has_password { without_line_end(&value) } else { bare(&value) };
            (name, value.to_owned())
        })
        .collect()
}

/// Like [`bare`], for a value with a password, which may have blanks and quotes.
pub(crate) fn without_line_end(value: &str) -> &str {
    value.trim_end_matches(['\r', '\n'])
}

pub fn variable(flag: &Flag) -> String {
    format!("ETCDCTL_{}", flag.name.to_ascii_uppercase().replace('-', "_"))
}

/// Sets the flags in `inherited` that were not given from the environment.
///
/// A flag given together with its variable is an error. A variable with an invalid value is ignored. An
/// unknown variable causes a warning, except for `known` and `ETCDCTL_API=3`, which many scripts still set
/// from the time of two APIs. The warning omits the value, which may be a password.
pub(crate) fn adopt_environment(
    parsed: &mut Parsed,
    inherited: &[&'static Flag],
    environment: &Environment,
    known: &[&str],
) -> Result {
    for flag in inherited {
        let name = variable(flag);
        let Some(value) = environment.get(&name) else { continue };
        if parsed.is_set(flag.name) {
            err_line(log_line(
                "fatal",
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag))",
                &name,
            ));
            return Err(Failure::silent(1));
        }
        if !value.is_empty() && flag.check(value).is_ok() {
            parsed.adopt(flag, value.clone());
        }
    }
    for (name, value) in environment {
        let understood = inherited.iter().any(|flag| variable(flag) == *name)
            || known.contains(&name.as_str())
            || (name == "ETCDCTL_API" && value == "3");
        if !understood {
            err_line(log_line("warn", "unrecognized environment variable", name));
        }
    }
    Ok(())
}

fn log_line(level: &str, message: &str, variable: &str) -> String {
    let quoted = |text: &str| crate::printer::json_string(text);
    format!(
        "{{\"level\":{},\"msg\":{},\"environment-variable\":{}}}",
        quoted(level),
        quoted(message),
        quoted(variable)
    )
}

impl Globals {
    /// Reads the global flags. The environment must already be applied.
    pub fn new(parsed: &Parsed) -> Result<Self> {
        let mut globals =
            Self { parsed: parsed.clone(), format: Format::Simple, credentials: OnceLock::new() };
        if globals.parsed.on("debug") {
            globals.show();
        }
        globals.refuse_empty_files()?;
        globals.format = Format::parse(globals.value("write-out"))
            .ok_or_else(|| Failure::bad_feature("unsupported output format"))?;
        Ok(globals)
    }

    /// Sets a flag, unless the command line or the environment has set it.
    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if let Some(flag) = FLAGS.iter().find(|flag| flag.name == name && !self.parsed.is_set(name)) {
            self.parsed.adopt(flag, value.to_owned());
        }
    }

    pub fn hex(&self) -> bool {
        self.parsed.on("hex")
    }

    /// The endpoints found by `--discovery-srv`, or else the value of `--endpoints`; may be empty.
    pub async fn endpoints(&self) -> Result<Vec<String>> {
        let found = self.discovered().await?;
        let endpoints = if found.is_empty() { self.given_endpoints() } else { found };
        secrets::refuse_logins(&endpoints, "--user")?;
        Ok(endpoints)
    }

    /// The values of `--endpoints`; may be empty.
    ///
    /// White space, empty elements and quotes are removed: lists built by scripts often have trailing commas,
    /// and values from environment files may keep their quotes.
    fn given_endpoints(&self) -> Vec<String> {
        let around = |c: char| c.is_whitespace() || c == '"';
        let endpoints = self.value("endpoints").split(',').map(|endpoint| endpoint.trim_matches(around));
        endpoints.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect()
    }

    pub(crate) fn command_timeout(&self) -> Duration {
        self.duration("command-timeout")
    }

    /// The command timeout, if it was set. For requests without a default timeout.
    pub(crate) fn explicit_timeout(&self) -> Option<Duration> {
        self.parsed.is_set("command-timeout").then(|| self.command_timeout())
    }

    /// Connects to all endpoints.
    pub async fn connect(&self) -> Result<Client> {
        self.connect_to(self.endpoints().await?).await
    }

    /// Connects to the given endpoints.
    pub(crate) async fn connect_to(&self, endpoints: Vec<String>) -> Result<Client> {
        connect(self.own_options(endpoints)?).await
    }

    /// The options of a client for these endpoints, with the user's credentials.
    pub(crate) fn own_options(&self, endpoints: Vec<String>) -> Result<ConnectOptions> {
        let options = self.anonymous_options(endpoints)?;
        let token = self.value("auth-jwt-token");
        let credentials = if token.is_empty() { self.credentials()? } else { None };
        Ok(match credentials {
            Some((name, password)) => options.user(name, password),
            None if token.is_empty() => options,
            None => options.token(token),
        })
    }

    /// Whether a client sends a password or a token.
    pub(crate) fn has_secret(&self) -> Result<bool> {
        Ok(!self.value("auth-jwt-token").is_empty() || self.credentials()?.is_some())
    }

    /// The options of a client that does not log in.
    pub(crate) fn anonymous_options(&self, endpoints: Vec<String>) -> Result<ConnectOptions> {
        self.options(endpoints, self.tls()?)
    }

    /// Connects to the given endpoints as another user, with the same timeouts and limits.
    pub(crate) async fn connect_as(
        &self,
        endpoints: Vec<String>,
        tls: Option<TlsOptions>,
        credentials: Option<(String, String)>,
    ) -> Result<Client> {
        let mut options = self.options(endpoints, tls)?;
        if let Some((name, password)) = credentials {
            options = options.user(name, password);
        }
        connect(options).await
    }

    fn options(&self, endpoints: Vec<String>, tls: Option<TlsOptions>) -> Result<ConnectOptions> {
        let mut options = ConnectOptions::new(endpoints)
            .connect_timeout(self.duration("dial-timeout"))
            .connect_tcp_with(|address| Box::pin(crate::https_proxy::connect(address)))
            .ready_timeout(None)
            .keepalive_time(Some(self.duration("keepalive-time")).filter(|time| !time.is_zero()))
            .keepalive_timeout(self.duration("keepalive-timeout"));
        let (send, recv) = self.message_limits()?;
        options = options.max_send_bytes(send).max_recv_bytes(recv);
        if let Some(tls) = tls {
            options = options.tls(tls);
        }
        Ok(options)
    }

    /// The endpoints found by `--discovery-srv`, if it is given.
    async fn discovered(&self) -> Result<Vec<String>> {
        let domain = self.value("discovery-srv");
        if domain.is_empty() {
            return Ok(Vec::new());
        }
        let mut found = discovery::endpoints(domain, self.value("discovery-srv-name")).await?;
        if !self.insecure_discovery() {
            found.retain(|endpoint| {
                let secure = endpoint.starts_with("https://");
                if !secure {
                    err_line(format!("ignoring discovered insecure endpoint {endpoint:?}"));
                }
                secure
            });
        }
        Ok(found)
    }

    fn insecure_discovery(&self) -> bool {
        go::parse_bool(self.value("insecure-discovery")) != Ok(false)
    }

    fn message_limits(&self) -> Result<(usize, Option<usize>)> {
        let limit = |name| usize::try_from(self.parsed.int(name)).ok().filter(|&limit| limit > 0);
        match (limit("max-request-bytes"), limit("max-recv-bytes")) {
            (Some(send), Some(recv)) if send > recv => Err(Failure::bad_connection(format!(
                "gRPC message recv limit ({recv} bytes) must be greater than send limit ({send} bytes)"
            ))),
            (send, recv) => Ok((send.unwrap_or(2 << 20), recv)),
        }
    }

    /// The user name and password, if given. Prompts for a missing password.
    pub fn credentials(&self) -> Result<Option<(String, String)>> {
        let ask = || credentials(self.value("user"), self.value("password"), "Password: ");
        self.credentials.get_or_init(ask).clone()
    }

    /// The TLS options, if a flag requests TLS. An `https://` endpoint uses TLS even without them.
    pub fn tls(&self) -> Result<Option<TlsOptions>> {
        let file = |name| Some(self.value(name)).filter(|file| !file.is_empty());
        let files = [file("cacert"), file("cert"), file("key")];
        // If insecure discovery is disabled, the server's certificate must be valid for the discovery domain.
        let server_name = Some(self.value("discovery-srv"))
            .filter(|domain| !domain.is_empty() && !self.insecure_discovery());
        let skip_verify = self.parsed.on("insecure-skip-tls-verify");
        let asked = files.iter().any(Option::is_some)
            || skip_verify
            || server_name.is_some()
            || go::parse_bool(self.value("insecure-transport")) == Ok(false);
        if !asked {
            return Ok(None);
        }
        let mut tls = TlsOptions::new().insecure_skip_verify(skip_verify);
        if let Some(name) = server_name {
            tls = tls.server_name(name);
        }
        with_files(tls, files).map(Some)
    }

    /// Logs why endpoints do not answer.
    pub(crate) async fn log_trouble(&self) {
        let uses_tls = self.tls().is_ok_and(|tls| tls.is_some());
        trouble::log(&self.endpoints().await.unwrap_or_default(), uses_tls).await;
    }

    /// The host and TLS settings for plain HTTP requests to an endpoint.
    pub(crate) fn plain_http(&self, endpoint: &str) -> Result<(String, Option<tls::Settings>)> {
        let asked = self.tls()?.is_some();
        let (secure, host) = match endpoint.split_once("://") {
            Some(("http", host)) => (false, host),
            Some((_, host)) => (true, host),
            None => (asked, endpoint),
        };
        let file = |name| Some(self.value(name)).filter(|file| !file.is_empty()).map(PathBuf::from);
        let settings = tls::Settings {
            trusted_ca_file: file("cacert"),
            cert_file: file("cert"),
            key_file: file("key"),
            insecure_skip_verify: self.parsed.on("insecure-skip-tls-verify"),
            ..tls::Settings::default()
        };
        let host = host.trim_end_matches('/');
        let host = go::dialed(host).into_owned();
        Ok((host, secure.then_some(settings)))
    }

    fn refuse_empty_files(&self) -> Result {
        match ["cert", "key", "cacert"].iter().find(|name| self.parsed.get(name) == Some("")) {
            Some(name) => Err(Failure::bad_args(format!("empty string is passed to --{name} option"))),
            None => Ok(()),
        }
    }

    fn show(&self) {
        for flag in &FLAGS {
            let value = match (flag.name, self.value(flag.name)) {
                ("endpoints", list) => format!("[{}]", secrets::without_login(list)),
                (_, "") => String::new(),
                // Without its name or its colon, the value of `--user` may be a password, too.
                ("auth-jwt-token" | "password" | "user", _) => HIDDEN.to_owned(),
                (_, value) => value.to_owned(),
            };
            err_line(format!("{}={value}", variable(flag)));
        }
    }

    fn value(&self, name: &str) -> &str {
        self.parsed
            .get(name)
            .unwrap_or_else(|| FLAGS.iter().find(|flag| flag.name == name).map_or("", |flag| flag.default))
    }

    fn duration(&self, name: &str) -> Duration {
        go::Duration::parse(self.value(name)).ok().and_then(go::Duration::to_std).unwrap_or_default()
    }
}

async fn connect(options: ConnectOptions) -> Result<Client> {
    let client = Client::connect(options).await.map_err(|error| match error {
        client::Error::Tls(_) => Failure::bad_args(error),
        error => Failure::bad_connection(trouble::readable(error)),
    })?;
    // Most commands make one call, so they cannot learn from its timeout.
    client.transport().skip_silent_endpoints().await;
    Ok(client)
}

/// Splits `name[:password]`. If `password` is given, `user` is only the name. Prompts for a missing password.
/// Returns `None` if the name or the password is empty.
pub fn credentials(user: &str, password: &str, question: &str) -> Result<Option<(String, String)>> {
    let (name, password) = match (user.split_once(':'), password) {
        _ if user.is_empty() => return Ok(None),
        (Some((name, password)), "") => (name, password.to_owned()),
        (None, "") => {
            let asked = prompt::ask(question);
            let failed = |error| Failure::bad_connection(format!("failed to ask password: {error}"));
            (user, asked.map_err(failed)?)
        }
        (_, password) => (user, password.to_owned()),
    };
    Ok(Some((name.to_owned(), password)).filter(|(name, password)| !name.is_empty() && !password.is_empty()))
}

/// TLS options with the given CA bundle, certificate and key.
pub(crate) fn with_files(mut tls: TlsOptions, files: [Option<&str>; 3]) -> Result<TlsOptions> {
    let [ca, cert, key] = files;
    if let Some(ca) = ca {
        tls = tls.ca_file(ca);
    }
    match (cert, key) {
        (Some(cert), Some(key)) => Ok(tls.certificate_files(cert, key)),
        (None, None) => Ok(tls),
        (cert, key) => Err(Failure::bad_args(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            key.unwrap_or(""),
            cert.unwrap_or("")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherited() -> Vec<&'static Flag> {
        FLAGS.iter().collect()
    }

    fn typed(args: &[&str]) -> Parsed {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        crate::flags::parse(&inherited(), &args).unwrap()
    }

    /// Regression: with an environment file that had CRLF, file names and passwords had a carriage return, and
    /// timeouts were ignored.
    #[test]
    fn variables_lose_the_remains_of_environment_files() {
        for (name, typed, expected) in [
            ("ETCDCTL_CACERT", "\"ca.crt\" \r", "ca.crt"),
            ("ETCDCTL_DIAL_TIMEOUT", "5s\r", "5s"),
            ("ETCDCTL_USER", "ann \r", "ann"),
            ("ETCDCTL_USER", "ann:a \r", "ann:a "),
            ("ETCDCTL_PASSWORD", "'a'\r", "'a'"),
        ] {
            assert_eq!(variables(&[(name, typed)])[name], expected, "{name}");
        }
    }

    fn variables(pairs: &[(&str, &str)]) -> Environment {
        environment(pairs.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn a_variable_sets_its_flag() {
        let mut parsed = typed(&[]);
        let environment = variables(&[("ETCDCTL_ENDPOINTS", "a:1,b:2"), ("ETCDCTL_WRITE_OUT", "json")]);
        adopt_environment(&mut parsed, &inherited(), &environment, &[]).unwrap();
        let globals = Globals::new(&parsed).unwrap();
        assert_eq!(globals.given_endpoints(), ["a:1", "b:2"]);
        assert_eq!(globals.format, Format::Json);
    }

    #[test]
    fn white_space_quotes_and_empty_endpoints_are_removed() {
        let endpoints = |list: &str| Globals::new(&typed(&["--endpoints", list])).unwrap().given_endpoints();
        assert_eq!(endpoints("a:1, b:1 ,"), ["a:1", "b:1"]);
        assert_eq!(endpoints("\"http://a:1,http://b:1\""), ["http://a:1", "http://b:1"]);
        assert!(endpoints("").is_empty());
    }

    #[test]
    fn max_recv_bytes_may_be_below_the_default_request_limit() {
        let limits = |args: &[&str]| Globals::new(&typed(args)).unwrap().message_limits();
        assert_eq!(limits(&["--max-recv-bytes=10"]), Ok((2 << 20, Some(10))));
        assert_eq!(limits(&["--max-recv-bytes=10", "--max-request-bytes=10"]), Ok((10, Some(10))));
        assert!(limits(&["--max-recv-bytes=10", "--max-request-bytes=11"]).is_err());
    }

    #[test]
    fn a_flag_and_its_variable_conflict_even_if_the_variable_is_empty() {
        let mut parsed = typed(&["--endpoints", "a:1"]);
        let environment = variables(&[("ETCDCTL_ENDPOINTS", "")]);
        let refused = adopt_environment(&mut parsed, &inherited(), &environment, &[]);
        assert_eq!(refused, Err(Failure::silent(1)));
    }

    #[test]
    fn a_variable_with_an_invalid_value_is_ignored() {
        let mut parsed = typed(&[]);
        let environment = variables(&[("ETCDCTL_DIAL_TIMEOUT", "bad"), ("ETCDCTL_HEX", "maybe")]);
        adopt_environment(&mut parsed, &inherited(), &environment, &[]).unwrap();
        assert!(!parsed.is_set("dial-timeout") && !parsed.is_set("hex"));
    }

    #[test]
    fn a_name_and_password_come_from_user_or_from_both_flags() {
        let credentials = |args: &[&str]| Globals::new(&typed(args)).unwrap().credentials().unwrap();
        let pair = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(credentials(&["--user", "root:a:b"]), pair("root", "a:b"));
        assert_eq!(credentials(&["--user", "root:pw", "--password", "pw"]), pair("root:pw", "pw"));
        assert_eq!(credentials(&["--password", "pw"]), None);
        assert_eq!(credentials(&["--user", ":pw"]), None);
    }

    #[test]
    fn the_password_prompt_appears_once() {
        let globals = Globals::new(&typed(&["--user", "root"])).unwrap();
        let typed_in = Some(("root".to_owned(), "pw".to_owned()));
        globals.credentials.set(Ok(typed_in.clone())).unwrap();
        assert_eq!(globals.credentials().unwrap(), typed_in);
    }

    #[test]
    fn an_unknown_format_and_an_empty_file_name_are_rejected() {
        let refusal = |args: &[&str]| Globals::new(&typed(args)).map(drop).unwrap_err();
        assert_eq!(refusal(&["-w", "xml"]), Failure::bad_feature("unsupported output format"));
        assert_eq!(refusal(&["--cert", ""]), Failure::bad_args("empty string is passed to --cert option"));
    }
}
