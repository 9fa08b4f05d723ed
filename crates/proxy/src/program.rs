//! The commands of the program: `etcd-rs gateway start` and `etcd-rs grpc-proxy start`.

#![expect(clippy::print_stderr, reason = "errors are printed for the user")]

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::flags::{GatewayOptions, GrpcProxyOptions, with_go_switches};
use crate::{Gateway, GrpcProxy, Result};

const PRINT_TIMEOUT: Duration = Duration::from_secs(5);

/// The command line of a proxy.
#[derive(Debug, Parser)]
#[command(name = "etcd-rs", about = "Runs a proxy for clients of an etcd cluster.")]
#[command(subcommand_required = true, arg_required_else_help = true, disable_help_subcommand = true)]
#[command(subcommand_help_heading = "Commands", term_width = 110)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// What the command line asks for.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// A TCP proxy, which forwards connections to the members
    #[command(subcommand, arg_required_else_help = true)]
    Gateway(GatewayCommand),

    /// A gRPC proxy, which shares watches, lease renewals and reads between clients
    #[command(subcommand, arg_required_else_help = true)]
    GrpcProxy(GrpcProxyCommand),
}

/// The commands of `etcd-rs gateway`.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum GatewayCommand {
    /// Start the gateway
    Start(GatewayOptions),
}

/// The commands of `etcd-rs grpc-proxy`.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum GrpcProxyCommand {
    /// Start the gRPC proxy
    Start(Box<GrpcProxyOptions>),
}

/// The result of parsing the command line.
#[derive(Debug)]
pub enum Launch {
    /// Run a proxy.
    Run(Command),
    /// The output was printed, and the process must exit with this code.
    Done(ExitCode),
}

/// Parses the arguments of this process if they begin with the name of a proxy. Prints the help or an error.
#[must_use]
pub fn from_process() -> Option<Launch> {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let is_proxy = |name: &OsString| name == "gateway" || name == "grpc-proxy";
    arguments.get(1).is_some_and(is_proxy).then(|| parse(arguments))
}

fn parse(mut arguments: Vec<OsString>) -> Launch {
    // Errors and log lines quote addresses and paths.
    if let Some(at) = arguments.iter().position(|argument| has_secret(&argument.to_string_lossy())) {
        eprintln!(
            "error: argument {at} has a URL with a user or a password, or a key instead of the path of its file"
        );
        return Launch::Done(ExitCode::FAILURE);
    }
    let command = switches_everywhere(Arguments::command());
    if let Some(at) = position_of_start(&command, &arguments) {
        arguments[2..=at].rotate_right(1);
    }
    let parsed = command.try_get_matches_from(arguments);
    match parsed.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => Launch::Run(arguments.command),
        Err(error) => {
            let is_help = matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            );
            if is_help {
                // Fails if the reader, such as `head`, has read enough.
                drop(writeln!(std::io::stdout(), "{}", error.to_string().trim_end()));
                return Launch::Done(ExitCode::SUCCESS);
            }
            eprintln!("{}", error.to_string().trim_end());
            Launch::Done(ExitCode::FAILURE)
        }
    }
}

/// Whether an argument has PEM text, `SCHEME://USER@` or `USER:PASSWORD@HOST:PORT`. A proxy logs in nowhere.
fn has_secret(argument: &str) -> bool {
    let has_user = argument.rsplit_once('@').is_some_and(|(before, after)| {
        let is_socket = before.contains("unix:") || before.contains("unixs:");
        !is_socket && (before.contains("://") || (before.contains(':') && after.contains(':')))
    });
    has_user || argument.contains("-----BEGIN")
}

/// Finds the subcommand `start` among the flags: etcd accepts its flags before it, too.
fn position_of_start(command: &clap::Command, arguments: &[OsString]) -> Option<usize> {
    let start = command.find_subcommand(arguments.get(1)?)?.find_subcommand("start")?;
    let takes_next = |word: &str| {
        let name = word.strip_prefix("--");
        start
            .get_arguments()
            .any(|flag| name.is_some() && flag.get_long() == name && !flag.is_require_equals_set())
    };
    let mut at = 2;
    while *arguments.get(at)? != "start" {
        at += 1 + usize::from(arguments[at].to_str().is_some_and(takes_next));
    }
    Some(at)
}

fn switches_everywhere(command: clap::Command) -> clap::Command {
    with_go_switches(command).mut_subcommands(switches_everywhere)
}

impl Command {
    /// Whether debug messages are to be logged.
    #[must_use]
    pub fn is_debug(&self) -> bool {
        match self {
            Self::Gateway(_) => false,
            Self::GrpcProxy(GrpcProxyCommand::Start(options)) => options.experimental.debug,
        }
    }

    /// Runs the proxy until a signal stops it. Calls `ready` once it accepts connections.
    #[must_use]
    pub fn run(self, ready: impl FnOnce()) -> ExitCode {
        self.run_erased(Box::new(ready))
    }

    /// A generic function would be compiled in the caller's crate, and both proxies with it.
    fn run_erased(self, ready: Box<dyn FnOnce() + '_>) -> ExitCode {
        serve::raise_file_limit();
        let start_guard = serve::StartGuard::install();
        let runtime = match serve::program_runtime() {
            Ok(runtime) => runtime,
            Err(error) => {
                eprintln!("cannot start threads: {error}");
                return ExitCode::FAILURE;
            }
        };
        let outcome = runtime.block_on(self.serve(|| {
            drop(start_guard);
            ready();
        }));
        // Open connections end with the process.
        runtime.shutdown_background();
        match outcome {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                // A blocked output must not keep the process alive, since it no longer reacts to SIGTERM.
                let (printed, done) = std::sync::mpsc::channel::<()>();
                let text = error.to_string();
                std::thread::spawn(move || {
                    eprintln!("{text}");
                    drop(printed);
                });
                done.recv_timeout(PRINT_TIMEOUT).ok();
                ExitCode::FAILURE
            }
        }
    }

    async fn serve(self, ready: impl FnOnce()) -> Result<()> {
        let mut signal = std::pin::pin!(terminated());
        match self {
            Self::Gateway(GatewayCommand::Start(options)) => tokio::select! {
                gateway = Gateway::start(options) => {
                    let gateway = gateway?;
                    ready();
                    tokio::select! {
                        () = gateway.run() => {}
                        () = &mut signal => {}
                    }
                }
                () = &mut signal => {}
            },
            Self::GrpcProxy(GrpcProxyCommand::Start(options)) => {
                let mut proxy = tokio::select! {
                    proxy = GrpcProxy::start(*options) => proxy?,
                    () = &mut signal => return Ok(()),
                };
                ready();
                tokio::select! {
                    () = proxy.run() => {}
                    () = &mut signal => {}
                }
                proxy.shutdown().await;
            }
        }
        Ok(())
    }
}

/// Handles SIGINT and SIGTERM from now on; the future waits for one of them. As pid 1, a process that has no
/// handler for them would not end.
fn terminated() -> impl Future<Output = ()> {
    let handlers = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    async {
        let (Ok(mut interrupt), Ok(mut terminate)) = handlers else { return std::future::pending().await };
        let signal = tokio::select! {
            _ = interrupt.recv() => "interrupt",
            _ = terminate.recv() => "terminated",
        };
        tracing::info!(signal, "received signal; shutting down");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(arguments: &[&str]) -> GatewayOptions {
        let arguments = ["etcd-rs", "gateway", "start"].iter().chain(arguments).map(OsString::from).collect();
        match parse(arguments) {
            Launch::Run(Command::Gateway(GatewayCommand::Start(options))) => options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn start_may_stand_before_between_or_after_the_flags() {
        let flags: [&[&str]; 4] = [
            &["--endpoints=a:1"],
            &["--discovery-srv", "start"],
            &["--insecure-discovery"],
            &["--listen-addr", "b:2"],
        ];
        for proxy in ["gateway", "grpc-proxy"] {
            let parsed = |at: usize| {
                let words =
                    [&["etcd-rs", proxy][..], &flags[..at].concat(), &["start"], &flags[at..].concat()]
                        .concat();
                format!("{:?}", parse(words.into_iter().map(OsString::from).collect()))
            };
            assert!(parsed(0).contains("discovery_srv: \"start\""), "{}", parsed(0));
            for at in 1..=flags.len() {
                assert_eq!(parsed(at), parsed(0));
            }
        }
    }

    #[test]
    fn only_credentials_and_keys_count_as_secrets() {
        for secret in ["--endpoints=a:1,http://u:p@b:1", "u:p@a:1", "https://token@a", "--key=-----BEGIN KEY"]
        {
            assert!(has_secret(secret), "{secret}");
        }
        for harmless in
            ["--endpoints=http://a:1", "unix://@etcd:1", "--namespace=team:a@b/", "/run/etcd@1/ca.pem"]
        {
            assert!(!has_secret(harmless), "{harmless}");
        }
    }

    #[test]
    fn flags_are_those_of_etcd() {
        assert_eq!(options(&[]).cluster.endpoints, ["127.0.0.1:2379"]);
        let given = options(&[
            "--endpoints=a:1,b:2",
            "--endpoints",
            "c:3",
            "--insecure-discovery",
            "--retry-delay=1m30s",
            "--discovery-srv=",
        ]);
        assert_eq!(given.cluster.endpoints, ["a:1", "b:2", "c:3"]);
        assert!(given.cluster.insecure_discovery);
        assert!(!options(&["--insecure-discovery=false"]).cluster.insecure_discovery);
        assert_eq!(given.retry_delay.as_secs(), 90);
    }
}
