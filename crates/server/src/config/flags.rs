//! The command line, the `ETCD_*` environment variables and the configuration file, all as in etcd.
//!
//! A table defines the flags: name, type, default, help, and the function that changes the [`Config`]. As in
//! Go, flags have one dash or two, and the form `--name value` or `--name=value`. clap parses them after
//! single dashes were doubled. As in etcd, a flag and its variable together are an error, and a configuration
//! file ([`file`]) replaces all flags and variables. An unknown flag is an error.

#![expect(clippy::print_stderr, reason = "errors are printed for the user")]

mod auth;
mod clustering;
mod discovery;
mod experimental;
mod features;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod ignored;
mod legacy;
mod limits;
mod log;
mod maintenance;
mod member;
mod monitoring;
mod notices;
#[cfg(test)]
mod reference;
mod restore;
mod secrets;
mod standby;
mod startup;
mod table;
mod tls;
mod traces;
mod value;

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::config::Config;
use crate::config::url::Url;
pub(crate) use features::{Feature, features};
#[doc(hidden)]
pub use file::values as file_values;
pub use notices::StartupNotices;
use notices::{REQUEST_BYTES_RECOMMENDED, StartupNotice};
use table::{Flag, Kind};
pub use value::bare;
pub(crate) use value::go_duration;
use value::path_in_use;

/// The version of etcd whose API and behaviour this server has. Clients and tools check it for supported
/// features.
pub const ETCD_VERSION: &str = "3.7.1";

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit that the program was built from, for `--version` and the log. The program passes it, because
/// this library would have to be compiled again for each commit if it contained it.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit from which the program was built.
pub(crate) fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Parses the arguments and the environment of this process.
///
/// # Errors
/// The help, the version or an error was printed, and the process must exit with this code.
pub fn settings_from_process() -> Result<(Config, StartupNotices), ExitCode> {
    match environment().and_then(|environment| parse(arguments()?.into_iter(), &environment)) {
        Ok(Parsed::Config(config, notices)) => Ok((*config, notices)),
        Ok(Parsed::Say(text)) => {
            // Fails if the reader, such as `head`, has read enough.
            drop(writeln!(std::io::stdout(), "{}", text.trim_end()));
            Err(ExitCode::SUCCESS)
        }
        Err(refusal) => {
            refusal.say();
            Err(ExitCode::from(refusal.code))
        }
    }
}

/// Like [`settings_from_process`], but prints nothing. `None` if the arguments ask for the help or the version.
pub(crate) fn config_from_process() -> Option<Result<Config, String>> {
    match environment().and_then(|environment| parse(arguments()?.into_iter(), &environment)) {
        Ok(Parsed::Config(config, _)) => Some(Ok(*config)),
        Ok(Parsed::Say(_)) => None,
        Err(refusal) => Some(Err(refusal.text)),
    }
}

/// Parses the arguments and the variables of another process. It prints nothing.
///
/// # Errors
/// The text with which a member would exit.
#[doc(hidden)]
pub fn settings_from(
    args: &[String],
    environment: &[(String, String)],
) -> Result<(Config, StartupNotices), String> {
    match parse(args.iter().cloned(), environment).map_err(|refusal| refusal.text)? {
        Parsed::Config(config, notices) => Ok((*config, notices)),
        Parsed::Say(_) => Err("the flags start no member".to_owned()),
    }
}

/// The arguments of this process. `std::env::args` would panic with the text of an invalid one.
fn arguments() -> Result<Vec<String>, Refusal> {
    let decode = |(number, argument): (usize, std::ffi::OsString)| {
        argument.into_string().map_err(|_| Refusal::usage(format!("argument {number} is not UTF-8 text")))
    };
    std::env::args_os().enumerate().skip(1).map(decode).collect()
}

/// The `ETCD_*` variables of this process.
fn environment() -> Result<Vec<(String, String)>, Refusal> {
    let named = std::env::vars_os().map(|(name, value)| (name.to_string_lossy().into_owned(), value));
    let decode = |(name, value): (String, std::ffi::OsString)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(Refusal::startup(format!("the value of {name} is not UTF-8 text"))),
    };
    named.filter(|(name, _)| name.starts_with("ETCD_")).map(decode).collect()
}

enum Parsed {
    Config(Box<Config>, StartupNotices),
    Say(String),
}

/// An error message and the exit code.
#[derive(Debug, PartialEq, Eq)]
struct Refusal {
    text: String,
    code: u8,
}

impl Refusal {
    fn usage(text: impl Into<String>) -> Self {
        Self { text: format!("{}\nSee 'etcd-rs --help'.", text.into()), code: 2 }
    }

    fn bad_value(text: String) -> Self {
        Self { text, code: 2 }
    }

    /// Prints errors of flags to the terminal, and logs all others.
    fn say(&self) {
        if self.code == 2 {
            eprintln!("{}", self.text);
        } else {
            // The default output always exists.
            drop(crate::config::logging::init(&Config::default()));
            tracing::warn!(error = self.text, "failed to verify flags");
        }
    }

    fn startup(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 1 }
    }
}

/// The text of `-h`, which fits a terminal of 80 by 24 characters.
const SHORT_HELP: &str = include_str!("flags/short_help.txt");

fn parse(args: impl Iterator<Item = String>, environment: &[(String, String)]) -> Result<Parsed, Refusal> {
    let command = command();
    let args = with_two_dashes(&command, args)?;
    let matches = match command.try_get_matches_from(&args) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            let is_short = args.iter().any(|arg| arg == "-h");
            return Ok(Parsed::Say(if is_short { SHORT_HELP.to_owned() } else { error.to_string() }));
        }
        Err(error) => return Err(refusal(&error)),
    };
    if matches.get_flag("version") {
        return Ok(Parsed::Say(version()));
    }
    configure(&matches, environment).map(|(config, notices)| Parsed::Config(Box::new(config), notices))
}

/// Returns the command line for clap. Go's flags also accept a single dash: `-name`.
///
/// # Errors
/// A word that is no flag follows a secret. It may be the rest of that secret, so clap must not quote it.
fn with_two_dashes(
    command: &Command,
    mut args: impl Iterator<Item = String>,
) -> Result<Vec<String>, Refusal> {
    let (mut line, mut previous) = (vec!["etcd-rs".to_owned()], "");
    while let Some(arg) = args.next() {
        let name =
            arg.strip_prefix('-').map(|rest| rest.trim_start_matches('-').split('=').next().unwrap_or(rest));
        let known = command.get_arguments().find(|known| name.is_some() && known.get_long() == name);
        let is_help = matches!(name, Some("h" | "help"));
        if known.is_none() && !is_help && (secrets::is_secret(previous) || arg.starts_with("-----")) {
            return Err(Refusal::usage(format!(
                "argument {} is not a valid flag; a value with blanks needs quotes",
                line.len()
            )));
        }
        previous = known.and_then(Arg::get_long).unwrap_or_default();
        let takes_next = !arg.contains('=') && known.is_some_and(Arg::is_allow_hyphen_values_set);
        let has_one_dash = name.is_some() && arg.len() > 2 && !arg.starts_with("--");
        line.push(if has_one_dash { format!("-{arg}") } else { arg });
        if takes_next {
            line.extend(args.next());
        }
    }
    Ok(line)
}

fn command() -> Command {
    let mut command = Command::new("etcd-rs")
        .about("Runs a member of an etcd-rs cluster, which serves clients of etcd v3.")
        .override_usage("etcd-rs [--FLAG VALUE]...\n       etcd-rs gateway|grpc-proxy start --help")
        .after_help(
            "Flags take one dash or two. Each is also an environment variable (--data-dir: ETCD_DATA_DIR) and a key of \
             the configuration file. BYTES may have a unit, as in 512MiB or 2GB.",
        )
        .disable_version_flag(true)
        .next_help_heading("Configuration")
        .arg(
            Arg::new("config-file")
                .long("config-file")
                .value_name("PATH")
                .allow_hyphen_values(true)
                .action(ArgAction::Append)
                .help("Configuration file in YAML. All other flags and variables are then ignored."),
        )
        .arg(Arg::new("version").long("version").action(ArgAction::SetTrue).help("Print the version and exit."));
    for flag in experimental::FLAGS {
        command = command.arg(argument(flag).hide(true));
    }
    for flag in legacy::FLAGS {
        command = command.arg(argument(flag).hide(true));
    }
    for (section, flags) in table::SECTIONS {
        command = command.next_help_heading(*section).args(flags.iter().map(argument));
    }
    command
}

fn argument(flag: &Flag) -> Arg {
    let mut help = flag.help.to_owned();
    if let Kind::Choice(names) = flag.kind {
        help += &format!(" [one of: {}]", names.join(", "));
    }
    if !flag.default.is_empty() {
        help += &format!(" [default: {}]", flag.default);
    }
    let arg = Arg::new(flag.name).long(flag.name).value_name(flag.kind.placeholder()).help(help);
    let arg = arg.action(ArgAction::Append);
    match flag.kind {
        Kind::Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => arg.allow_hyphen_values(true),
    }
}

/// The first lines are those of etcd, because scripts read the version from them.
fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {}\netcd-rs Version: {}\nRust OS/Arch: {}/{}",
        commit(),
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    )
}

fn refusal(error: &clap::Error) -> Refusal {
    let argument = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(argument)) => argument.clone(),
        _ => String::new(),
    };
    let name = argument.trim_start_matches('-').split([' ', '=']).next().unwrap_or_default().to_owned();
    match error.kind() {
        ErrorKind::UnknownArgument if argument.starts_with('-') => {
            Refusal::usage(format!("flag provided but not defined: -{name}"))
        }
        ErrorKind::UnknownArgument => {
            Refusal::startup(format!("{:?} is not a valid flag", secrets::shown("", &argument)))
        }
        ErrorKind::InvalidValue => Refusal::usage(format!("flag needs an argument: -{name}")),
        _ => Refusal::usage(error.to_string().trim_end()),
    }
}

fn configure(
    matches: &ArgMatches,
    environment: &[(String, String)],
) -> Result<(Config, StartupNotices), Refusal> {
    let mut notices = StartupNotices::default();
    let (mut config, mut given) = (Config::default(), Given::default());
    for flag in table::all() {
        // The last value of a repeated flag counts, as in Go.
        let Some(value) = matches.get_many::<String>(flag.name).and_then(Iterator::last) else { continue };
        flag.set(&mut config, value).map_err(|why| {
            let kind = if flag.kind == Kind::Switch { "boolean value" } else { "value" };
            let value = secrets::shown(flag.name, value);
            Refusal::bad_value(format!("invalid {kind} {value:?} for flag -{}: {why}", flag.name))
        })?;
        given.add(flag, value);
    }
    for flag in legacy::FLAGS {
        let Some(value) = matches.get_many::<String>(flag.name).and_then(Iterator::last) else { continue };
        let shown = secrets::shown(flag.name, value);
        let refused =
            |why| Refusal::bad_value(format!("invalid value {shown:?} for flag -{}: {why}", flag.name));
        flag.set(&mut config, value).map_err(refused)?;
        notices.push(StartupNotice::Unneeded { flag: flag.name.to_owned(), why: flag.help });
    }
    let typed = matches.get_many::<String>("config-file").and_then(Iterator::last);
    let typed = typed.filter(|path| !bare(path).is_empty()).or_else(|| variable(environment, CONFIG_FILE));
    if typed.is_some_and(|path| path.trim().contains('\n')) {
        return Err(Refusal::startup("--config-file takes the path of a file, not its content"));
    }
    let from_file = typed.map(|path| path_in_use(path, bare(path))).transpose().map_err(Refusal::startup)?;
    let mut lines = file::KeyLines::new();
    if let Some(path) = from_file {
        let contents = file::read(path).map_err(Refusal::startup)?;
        (config, given, lines) = (contents.config, contents.given, contents.lines);
        notices.push(StartupNotice::FromFile(path.into()));
        for (key, line) in contents.unknown {
            notices.push(StartupNotice::UnknownKey { key, line });
        }
    } else {
        apply_variables(&mut config, &mut given, environment, &mut notices)?;
        if given.contains("listen-client-urls") && !given.contains("advertise-client-urls") {
            return Err(Refusal::startup(
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ));
        }
    }
    derive(&mut config, &given, &mut notices).map_err(Refusal::startup)?;
    notices.settings = given.settings;
    config.check().map_err(|error| match from_file {
        Some(path) => Refusal::startup(file::locate(path, &lines, &error.to_string())),
        None => Refusal::startup(error.to_string()),
    })?;
    Ok((config, notices))
}

/// The flags that were given on the command line, by variables or in the file.
#[derive(Debug, Default)]
struct Given {
    /// Their names, and those of fixed feature gates for which another value was given.
    names: Vec<&'static str>,
    /// Those that differ from their defaults, for the log.
    settings: startup::ChangedSettings,
    /// The value of `--name` as it was typed.
    typed_name: Option<String>,
}

impl Given {
    fn add(&mut self, flag: &Flag, value: &str) {
        // An unset retention must not turn off the compaction of the v2 API.
        if flag.name == "auto-compaction-retention" && bare(value).is_empty() {
            return;
        }
        self.names.push(flag.name);
        if flag.name == "name" {
            self.typed_name = Some(value.to_owned());
        }
        self.names.extend(features::ignored_gates(flag.name, bare(value)));
        if value != flag.default {
            self.settings.insert(flag.name.to_owned(), startup::logged_value(flag, value));
        }
    }

    fn contains(&self, name: &str) -> bool {
        self.names.contains(&name)
    }
}

const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";

/// These have no flags, because etcd gets the same arguments.
pub(crate) const TAKEOVER_VARIABLES: [&str; 3] =
    ["ETCD_TAKEOVER_FROM", "ETCD_TAKEOVER_DELAY", "ETCD_TAKEOVER_TO"];

/// Returns the name of a flag's environment variable.
fn variable_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns the value of a variable, unless it is empty.
fn variable<'a>(environment: &'a [(String, String)], name: &str) -> Option<&'a String> {
    environment.iter().find(|(known, value)| known == name && !bare(value).is_empty()).map(|(_, value)| value)
}

fn apply_variables(
    config: &mut Config,
    given: &mut Given,
    environment: &[(String, String)],
    notices: &mut StartupNotices,
) -> Result<(), Refusal> {
    for flag in table::all() {
        let name = variable_name(flag.name);
        let Some(value) = variable(environment, &name) else { continue };
        if given.contains(flag.name) {
            return Err(Refusal::startup(format!(
                "conflicting environment variable {name:?} is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag)"
            )));
        }
        let shown = secrets::shown(flag.name, value);
        flag.set(config, value)
            .map_err(|why| Refusal::startup(format!("invalid value {shown:?} for {name}: {why}")))?;
        given.add(flag, value);
        notices.push(StartupNotice::Used { name, value: shown });
    }
    let mut known: Vec<String> = table::all().map(|flag| variable_name(flag.name)).collect();
    known.extend(TAKEOVER_VARIABLES.map(str::to_owned));
    for (name, _) in environment.iter().filter(|(name, _)| !known.contains(name) && name != CONFIG_FILE) {
        notices.push(StartupNotice::Unrecognized(name.clone()));
    }
    Ok(())
}

/// Returns the address of this host on its default route, if it has one.
fn default_host() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // Connecting a UDP socket sends nothing, but selects a route. The address is reserved for documentation.
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    let host = socket.local_addr().ok()?.ip();
    (!host.is_loopback()).then_some(host)
}

/// If a member listens on all addresses and has the default advertise URLs, replaces them by `host`. Returns
/// whether anything changed.
fn advertise_by_default(config: &mut Config, default: &Config, host: IpAddr) -> bool {
    let mut changed = false;
    for (listened, advertised, default) in [
        (
            &config.listen_peer_urls,
            &mut config.initial_advertise_peer_urls,
            &default.initial_advertise_peer_urls,
        ),
        (&config.listen_client_urls, &mut config.advertise_client_urls, &default.advertise_client_urls),
    ] {
        if let Some(Ok(first)) = listened.first().map(|url| Url::parse(url))
            && first.host() == "0.0.0.0"
            && advertised == default
        {
            *advertised = vec![format!("http://{host}:{}", first.port())];
            changed = true;
        }
    }
    changed
}

/// Sets the values that depend on which flags were given.
///
/// # Errors
/// The default data directory is ambiguous.
fn derive(config: &mut Config, given: &Given, notices: &mut StartupNotices) -> Result<(), String> {
    if !given.contains("data-dir") || config.data_dir.as_os_str().is_empty() {
        let [typed, named] = [given.typed_name.as_ref().unwrap_or(&config.name), &config.name]
            .map(|name| format!("{name}.etcd"));
        config.data_dir = PathBuf::from(path_in_use(&typed, &named)?);
        notices.push(StartupNotice::DefaultDataDir(config.data_dir.clone()));
    }
    for name in &given.names {
        if let Some(why) = ignored::reason(name) {
            notices.push(StartupNotice::Unneeded { flag: (*name).to_owned(), why });
        }
        if let Some(now) = experimental::new_name(name) {
            notices.push(StartupNotice::Renamed { flag: (*name).to_owned(), now });
        }
    }
    // An operator who has configured compaction, also with a retention of 0, gets no other compaction.
    config.compact_v2_history =
        !given.contains("auto-compaction-mode") && !given.contains("auto-compaction-retention");
    if config.max_request_bytes > REQUEST_BYTES_RECOMMENDED {
        notices.push(StartupNotice::LargeRequests(config.max_request_bytes));
    }
    let default = Config::default();
    if let Some(host) = default_host()
        && advertise_by_default(config, &default, host)
    {
        notices.push(StartupNotice::DefaultHost(host));
    }
    if config.discovery.is_set() && config.initial_cluster == default.initial_cluster {
        config.initial_cluster.clear();
    }
    if config.name == default.name {
        notices.push(StartupNotice::DefaultName);
    } else if config.initial_cluster == default.initial_cluster && !config.name.is_empty() {
        // As in etcd, an empty name bootstraps no cluster: its data directory is not the intended one.
        let members: Vec<String> =
            config.initial_advertise_peer_urls.iter().map(|url| format!("{}={url}", config.name)).collect();
        config.initial_cluster = members.join(",");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[&str], environment: &[(&str, &str)]) -> Result<(Config, StartupNotices), Refusal> {
        let environment: Vec<_> =
            environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        match parse(args.iter().map(|arg| (*arg).to_owned()), &environment)? {
            Parsed::Config(config, notices) => Ok((*config, notices)),
            Parsed::Say(text) => Err(Refusal { text, code: 0 }),
        }
    }

    fn run(args: &[&str], environment: &[(&str, &str)]) -> Result<Config, Refusal> {
        parsed(args, environment).map(|(config, _)| config)
    }

    fn notices(args: &[&str], environment: &[(&str, &str)]) -> StartupNotices {
        parsed(args, environment).unwrap().1
    }

    #[test]
    fn every_flag_accepts_its_default() {
        for flag in table::all() {
            assert_eq!(flag.set(&mut Config::default(), flag.default), Ok(()), "--{}", flag.name);
        }
    }

    #[test]
    fn every_size_takes_units() {
        for flag in table::all().filter(|flag| flag.name.ends_with("-bytes")) {
            let set = |value| {
                let mut config = Config::default();
                flag.set(&mut config, value).map(|()| format!("{config:?}"))
            };
            assert_ne!(set("536870912"), set("1500000000"), "--{}", flag.name);
            for value in ["512MiB", "512Mi", "'512 mib'\r", "0.5GiB", "0x20000000"] {
                assert_eq!(set(value), set("536870912"), "--{} {value}", flag.name);
            }
            assert_eq!(set("1.5GB"), set("1500000000"));
            for value in ["MiB", "5 apples", "-1GB", "1,5GB", "99999EB"] {
                assert!(set(value).unwrap_err().contains("such as 512MiB"), "--{} {value}", flag.name);
            }
        }
    }

    #[test]
    fn the_budget_for_values_comes_from_its_flag_or_variable() {
        assert_eq!(run(&[], &[]).unwrap().value_cache_bytes, None);
        assert_eq!(run(&["--value-cache-bytes=0"], &[]).unwrap().value_cache_bytes, Some(0));
        assert_eq!(
            run(&[], &[("ETCD_VALUE_CACHE_BYTES", " '1e6'")]).unwrap().value_cache_bytes,
            Some(1_000_000)
        );
        assert_eq!(run(&["--value-cache-bytes=-1"], &[]).unwrap_err().code, 2);
    }

    #[test]
    fn flags_have_one_or_two_dashes_and_an_optional_equals_sign() {
        for args in [["--name", "a"].as_slice(), &["-name", "a"], &["--name=a"], &["-name=a"]] {
            let config = run(args, &[]).unwrap();
            assert_eq!((config.name.as_str(), config.data_dir.to_str().unwrap()), ("a", "a.etcd"));
            assert_eq!(config.initial_cluster, "a=http://localhost:2380");
        }
    }

    /// Regression: `--quota-backend-bytes -100` was read as `--100`.
    #[test]
    fn a_value_may_begin_with_a_dash() {
        let config = run(&["--quota-backend-bytes", "-100", "-pre-vote", "-name", "-ab"], &[]).unwrap();
        assert_eq!((config.quota_backend_bytes, config.name.as_str()), (None, "-ab"));
    }

    /// Regression: these values stopped the member, although etcd serves with them.
    #[test]
    fn empty_values_and_negative_durations_have_etcds_effect() {
        let effect = |args: &[&str]| format!("{:?}", run(args, &[]).unwrap());
        let empty = [
            "--listen-client-urls=",
            "--advertise-client-urls=",
            "--listen-peer-urls=",
            "--initial-advertise-peer-urls=",
            "--auto-compaction-retention=",
            "--log-level=",
            "--log-format=",
            "--log-outputs=",
            "--metrics=",
            "--log-rotation-config-json=",
            "--distributed-tracing-address=",
        ];
        assert_eq!(effect(&empty), effect(&[]));
        assert_eq!(effect(&["--grpc-keepalive-interval=-1s"]), effect(&["--grpc-keepalive-interval=0"]));
        assert_eq!(effect(&["--log-level=warning"]), effect(&["--log-level=warn"]));
        for refused in
            ["--initial-cluster-state=", "--client-cert-auth=", "--auto-compaction-mode=", "--max-txn-ops="]
        {
            assert!(run(&[refused], &[]).is_err(), "{refused}");
        }
        assert!(run(&["--name="], &[]).unwrap().initial_cluster.starts_with("default="));
    }

    #[test]
    fn unknown_flags_and_arguments_are_refused_as_in_etcd() {
        let unknown = run(&["--bogus"], &[]).unwrap_err();
        assert!(unknown.text.starts_with("flag provided but not defined: -bogus"), "{}", unknown.text);
        assert_eq!(unknown.code, 2);
        assert_eq!(run(&["extra"], &[]).unwrap_err(), Refusal::startup("\"extra\" is not a valid flag"));
        assert_eq!(run(&["--heartbeat-interval", "x"], &[]).unwrap_err().code, 2);
    }

    #[test]
    fn variables_are_used_unless_the_flag_is_given_too() {
        let environment = [("ETCD_QUOTA_BACKEND_BYTES", "-1"), ("ETCD_NAME", "")];
        assert_eq!(run(&[], &environment).unwrap().quota_backend_bytes, None);
        let both = run(&["--quota-backend-bytes=5"], &environment).unwrap_err();
        assert!(both.text.starts_with("conflicting environment variable \"ETCD_QUOTA_BACKEND_BYTES\""));
        assert_eq!(both.code, 1);
    }

    /// The file of `docker run --env-file` is not read by a shell, so quotes there are part of the value.
    #[test]
    fn quotes_around_a_value_are_ignored() {
        let quoted = [
            ("ETCD_HEARTBEAT_INTERVAL", "\"200\""),
            ("ETCD_GRPC_KEEPALIVE_TIMEOUT", "'5s'"),
            ("ETCD_PRE_VOTE", "\"false\""),
            ("ETCD_INITIAL_CLUSTER_STATE", "\"existing\""),
            ("ETCD_LISTEN_PEER_URLS", "\"http://127.0.0.1:1,http://127.0.0.1:2\""),
            ("ETCD_NAME", "\"a\""),
        ];
        let config = run(&[], &quoted).unwrap();
        assert_eq!(config.heartbeat_interval.as_millis(), 200);
        assert_eq!(config.grpc_keepalive_timeout.as_secs(), 5);
        assert!(!config.pre_vote);
        assert_eq!(config.initial_cluster_state, crate::config::ClusterState::Existing);
        assert_eq!(config.listen_peer_urls, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
        assert_eq!(config.name, "a");
        assert!(run(&[], &[("ETCD_HEARTBEAT_INTERVAL", "\"")]).is_err());
    }

    /// Regression: with an environment file that had CRLF, the member started an empty cluster in `data\r`.
    #[test]
    fn every_variable_has_the_same_effect_with_white_space_or_quotes_around_it() {
        for flag in table::all().filter(|flag| !flag.name.ends_with("-password")) {
            let name = variable_name(flag.name);
            let effect = |value: &str| run(&[], &[(&name, value)]).ok().map(|config| format!("{config:?}"));
            let text = matches!(flag.kind, Kind::Text | Kind::Path | Kind::List).then_some("x");
            for value in [flag.default, ""].into_iter().chain(text) {
                let quoted = (!value.contains('"')).then(|| format!("\"{value}\"\r"));
                for typed in [format!("{value}\r"), format!(" {value} \t")].into_iter().chain(quoted) {
                    assert_eq!(effect(&typed), effect(value), "{name}={typed:?}");
                }
            }
        }
    }

    #[test]
    fn a_password_loses_only_its_line_ending() {
        let mut config = Config::default();
        let flag = table::all().find(|flag| flag.name == "discovery-password").unwrap();
        flag.set(&mut config, "'a' \r").unwrap();
        assert_eq!(config.discovery.registry.password, "'a' ");
    }

    #[test]
    fn a_member_keeps_a_data_directory_whose_name_has_white_space() {
        let dir = tempfile::tempdir().unwrap();
        let stem = format!("{}/a", dir.path().display());
        for (variable, suffix) in [("ETCD_DATA_DIR", ""), ("ETCD_NAME", ".etcd")] {
            let (clean, literal) = (format!("{stem}{suffix}"), format!("{stem}\r{suffix}"));
            let chosen = || run(&[], &[(variable, &format!("{stem}\r"))]).map(|config| config.data_dir);
            std::fs::create_dir(&clean).unwrap();
            assert_eq!(chosen().unwrap(), PathBuf::from(&clean));
            std::fs::create_dir_all(format!("{literal}/member")).unwrap();
            assert_eq!(chosen().unwrap(), PathBuf::from(&literal));
            std::fs::create_dir(format!("{clean}/member")).unwrap();
            assert!(chosen().unwrap_err().text.ends_with("move the wrong one aside"));
        }
    }

    #[test]
    fn the_short_help_fits_one_screen_and_names_real_flags() {
        let [short, long] = ["-h", "--help"].map(|flag| run(&[flag], &[]).unwrap_err().text);
        assert!(short.starts_with("Examples:") && short.lines().count() < 24);
        assert!(short.lines().all(|line| line.len() <= 80));
        for flag in short.split([' ', '.', '`']).filter(|word| word.starts_with("--")) {
            assert!(long.split([' ', '[', '\n']).any(|word| word == flag), "{flag}");
        }
    }

    #[test]
    fn listen_client_urls_require_advertise_client_urls() {
        let refused = run(&["--listen-client-urls=http://127.0.0.1:0"], &[]).unwrap_err();
        assert_eq!(
            refused.text,
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
    }

    #[test]
    fn switches_take_a_value_only_after_an_equals_sign() {
        assert!(run(&["--force-new-cluster"], &[]).unwrap().force_new_cluster);
        assert!(run(&["-force-new-cluster=T"], &[]).unwrap().force_new_cluster);
        assert!(!run(&["--force-new-cluster=false"], &[]).unwrap().force_new_cluster);
        assert!(run(&[], &[("ETCD_FORCE_NEW_CLUSTER", "true")]).unwrap().force_new_cluster);
        assert_eq!(
            run(&["--force-new-cluster", "false"], &[]).unwrap_err(),
            Refusal::startup("\"false\" is not a valid flag")
        );
        assert_eq!(
            run(&["--force-new-cluster=x"], &[]).unwrap_err().text,
            "invalid boolean value \"x\" for flag -force-new-cluster: must be true or false"
        );
    }

    #[test]
    fn invalid_values_are_refused_with_the_name_of_the_flag() {
        let refused = run(&["--listen-peer-urls=http://a"], &[]).unwrap_err();
        assert_eq!(
            refused.text,
            "invalid value \"http://a\" for flag -listen-peer-urls: \
             URL address does not have the form \"host:port\": http://a"
        );
        assert_eq!(refused.code, 2);
        let refused = run(&[], &[("ETCD_INITIAL_CLUSTER_STATE", "old")]).unwrap_err();
        assert_eq!(
            refused,
            Refusal::startup(
                "invalid value \"old\" for ETCD_INITIAL_CLUSTER_STATE: must be one of: new, existing"
            )
        );
    }

    #[test]
    fn a_configuration_file_replaces_flags_and_variables() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.yml");
        std::fs::write(&path, "name: filed\nlisten-client-urls: http://127.0.0.1:1\n").unwrap();
        let path = path.to_str().unwrap();
        for (args, environment) in [
            (vec!["--config-file", path, "--name=typed"], vec![("ETCD_DATA_DIR", "elsewhere")]),
            (vec![], vec![("ETCD_CONFIG_FILE", path), ("ETCD_NAME", "variable"), ("ETCD_MAX_TXN_OPS", "x")]),
        ] {
            let config = run(&args, &environment).unwrap();
            assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("filed", Some("filed.etcd")));
            assert_eq!(config.initial_cluster, "filed=http://localhost:2380");
            // On the command line, --advertise-client-urls would be required.
            assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
            assert!(notices(&args, &environment).contains(&StartupNotice::FromFile(path.into())));
        }
        let missing = run(&["--config-file=/no/such/file"], &[]).unwrap_err();
        assert_eq!(missing, Refusal::startup("open /no/such/file: no such file or directory"));
        assert_eq!(run(&["--config-file", path, "--no-such-flag"], &[]).unwrap_err().code, 2);
    }

    #[test]
    fn used_and_unknown_variables_are_logged() {
        let said = notices(&[], &[("ETCD_MAX_TXN_OPS", "5"), ("ETCD_NONSENSE", "1")]);
        assert!(
            said.contains(&StartupNotice::Used {
                name: "ETCD_MAX_TXN_OPS".to_owned(),
                value: "5".to_owned()
            })
        );
        assert!(said.contains(&StartupNotice::Unrecognized("ETCD_NONSENSE".to_owned())));
        assert!(said.contains(&StartupNotice::DefaultName));
        assert!(said.contains(&StartupNotice::DefaultDataDir("default.etcd".into())));
    }

    #[test]
    fn flags_without_effect_are_accepted_and_logged() {
        let args = ["--max-wals=9", "--unsafe-no-fsync", "--backend-batch-interval=1s"];
        let said = notices(&args, &[("ETCD_MAX_SNAPSHOTS", "3")]);
        for flag in ["max-wals", "unsafe-no-fsync", "backend-batch-interval", "max-snapshots"] {
            let why = ignored::reason(flag).unwrap();
            assert!(said.contains(&StartupNotice::Unneeded { flag: flag.to_owned(), why }), "{flag}");
        }
        assert_eq!(run(&["--max-wals=x"], &[]).unwrap_err().code, 2);
    }

    #[test]
    fn fixed_feature_gates_are_accepted_and_logged() {
        let gate = |name: &str| StartupNotice::Unneeded {
            flag: name.to_owned(),
            why: ignored::reason(name).expect("the gate is fixed"),
        };
        assert!(notices(&["--feature-gates=LeaseCheckpoint=false"], &[]).contains(&gate("LeaseCheckpoint")));
        let said = notices(&[], &[("ETCD_FEATURE_GATES", "PriorityRequest=true,LeaseCheckpoint=true")]);
        assert!(said.contains(&gate("PriorityRequest")) && !said.contains(&gate("LeaseCheckpoint")));
    }

    #[test]
    fn any_setting_of_compaction_replaces_the_compaction_of_the_v2_api() {
        assert!(run(&["--enable-v2"], &[]).unwrap().compact_v2_history);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.yml");
        std::fs::write(&path, "enable-v2: true\nauto-compaction-retention: \"0\"\n").unwrap();
        for (args, environment) in [
            (&["--enable-v2", "--auto-compaction-retention=0"][..], &[][..]),
            (&["--enable-v2", "--auto-compaction-mode=revision"], &[]),
            (&["--enable-v2"], &[("ETCD_AUTO_COMPACTION_RETENTION", "0")]),
            (&["--config-file", path.to_str().unwrap()], &[]),
        ] {
            assert!(!run(args, environment).unwrap().compact_v2_history, "{args:?} {environment:?}");
        }
    }

    #[test]
    fn large_request_limits_are_logged() {
        let said = |bytes: usize| {
            let flag = format!("--max-request-bytes={bytes}");
            notices(&[&flag], &[]).contains(&StartupNotice::LargeRequests(bytes))
        };
        assert!(!said(REQUEST_BYTES_RECOMMENDED) && said(REQUEST_BYTES_RECOMMENDED + 1));
    }

    /// kubeadm uses these flags for members of etcd 3.6.
    #[test]
    fn old_flag_names_are_accepted() {
        let args =
            ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"];
        let config = run(&args, &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1m")]).unwrap();
        assert!(config.initial_corrupt_check);
        assert_eq!(config.watch_progress_notify_interval.as_secs(), 5);
        assert_eq!(config.corrupt_check_time.as_secs(), 60);
        let now = "--feature-gates=InitialCorruptCheck=true";
        let flag = "experimental-initial-corrupt-check".to_owned();
        assert!(notices(&args, &[]).contains(&StartupNotice::Renamed { flag, now }));
        let both = ["--corrupt-check-time=2m", "--experimental-corrupt-check-time=1m"];
        assert_eq!(run(&both, &[]).unwrap().corrupt_check_time.as_secs(), 120);
        assert!(!run(&["--help"], &[]).unwrap_err().text.contains("experimental"));
    }

    #[test]
    fn members_on_all_addresses_advertise_the_default_host() {
        let (default, host) = (Config::default(), IpAddr::from([10, 1, 2, 3]));
        let mut config =
            Config { listen_peer_urls: vec!["http://0.0.0.0:1380".to_owned()], ..Config::default() };
        assert!(advertise_by_default(&mut config, &default, host));
        assert_eq!(config.initial_advertise_peer_urls, ["http://10.1.2.3:1380"]);
        assert_eq!(config.advertise_client_urls, default.advertise_client_urls);
        // Explicit URLs stay, and so do those of a member that listens on one address.
        assert!(!advertise_by_default(&mut config, &default, IpAddr::from([10, 1, 2, 4])));
        assert!(!advertise_by_default(&mut Config::default(), &default, host));
    }
}
