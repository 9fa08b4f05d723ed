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
pub mod fuzzing;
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

use std::ffi::OsString;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::Config;
use crate::error::Error;
use crate::url::Url;
#[doc(hidden)]
pub use features::{Feature, features};
#[doc(hidden)]
#[doc(hidden)]
pub use file::is_unforced_in;
pub use file::values as file_values;
pub use notices::StartupNotices;
use notices::{REQUEST_BYTES_RECOMMENDED, StartupNotice};
use table::{Flag, Kind};
pub use value::bare;
#[doc(hidden)]
pub use value::go_duration;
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
pub fn commit() -> &'static str {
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
pub fn config_from_process() -> Option<Result<Config, Error>> {
    match environment().and_then(|environment| parse(arguments()?.into_iter(), &environment)) {
        Ok(Parsed::Config(config, _)) => Some(Ok(*config)),
        Ok(Parsed::Say(_)) => None,
        Err(refusal) => Some(Err(Error::Config(refusal.text))),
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
) -> Result<(Config, StartupNotices), Error> {
    match parse(args.iter().cloned(), environment).map_err(|refusal| Error::Config(refusal.text))? {
        Parsed::Config(config, notices) => Ok((*config, notices)),
        Parsed::Say(_) => Err(Error::config("the flags start no member")),
    }
}

/// The arguments of this process. `std::env::args` would panic with the text of an invalid one.
fn arguments() -> Result<Vec<String>, Refusal> {
    let decode = |(number, argument): (usize, OsString)| {
        argument.into_string().map_err(|_| Refusal::usage(format!("argument {number} is not UTF-8 text")))
    };
    std::env::args_os().enumerate().skip(1).map(decode).collect()
}

/// The `ETCD_*` variables of this process.
fn environment() -> Result<Vec<(String, String)>, Refusal> {
    select_variables(std::env::vars_os())
}

fn select_variables(
    all: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, Refusal> {
    let named: Vec<_> = all.map(|(name, value)| (name.to_string_lossy().into_owned(), value)).collect();
    // The first variable of the file may be a password, or belong to another program.
    if let Some((name, _)) =
        named.iter().find(|(_, value)| secrets::has_lines_after_carriage_returns(&value.to_string_lossy()))
    {
        return Err(Refusal::startup(format!("the value of {name} {}", secrets::CARRIAGE_RETURNS)));
    }
    let decode = |(name, value): (String, OsString)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(Refusal::startup(format!("the value of {name} is not UTF-8 text"))),
    };
    named.into_iter().filter(|(name, _)| name.starts_with("ETCD_")).map(decode).collect()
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
            drop(crate::logging::init(&Config::default()));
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
    let mut line = vec!["etcd-rs".to_owned()];
    let mut previous = "";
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

/// The first lines are the same as in etcd, because scripts read the version from them.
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

/// The last value of a repeated flag counts, as in Go. Our own flags that select keys add up, so that no prefix is dropped
/// in silence.
fn typed_value(matches: &ArgMatches, flag: &Flag) -> Option<String> {
    let mut values = matches.get_many::<String>(flag.name)?;
    match flag.name {
        "audit-reads" | "prefix-metrics" => Some(Vec::from_iter(values.map(|value| bare(value))).join(",")),
        _ => values.next_back().cloned(),
    }
}

fn configure(
    matches: &ArgMatches,
    environment: &[(String, String)],
) -> Result<(Config, StartupNotices), Refusal> {
    let mut notices = StartupNotices::default();
    let mut config = Config::default();
    let mut given = Given::default();
    for flag in table::all() {
        let Some(value) = &typed_value(matches, flag) else { continue };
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
        config = contents.config;
        given = contents.given;
        lines = contents.lines;
        config.config_file = Some(path.into());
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
    /// The names of the flags, and the names of fixed feature gates for which another value was given.
    names: Vec<&'static str>,
    /// The flags that differ from their defaults, for the log.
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

/// The variables of a takeover. They have no flags, because etcd gets the same arguments and would reject unknown
/// flags.
pub const TAKEOVER_VARIABLES: [&str; 3] = ["ETCD_TAKEOVER_FROM", "ETCD_TAKEOVER_DELAY", "ETCD_TAKEOVER_TO"];

/// Returns the name of a flag's environment variable.
pub fn variable_name(flag: &str) -> String {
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
mod tests;
