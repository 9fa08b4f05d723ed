//! The commands of etcdctl for the v2 API, chosen by `ETCDCTL_API=2`.
//!
//! They speak plain HTTP, so they have nothing in common with the other commands but the terminal. Arguments,
//! output and exit codes are the same as in etcdctl 3.4.

mod health;
mod http;
mod response;
mod watch;

use std::io::Read as _;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};

use self::http::{Endpoints, Form};
use self::response::Response;
use crate::failure::{Failure, Result};
use crate::go;
use crate::output::{err_line, out};

/// The command line.
#[derive(Debug, Parser)]
#[command(version, about = "Reads and writes keys of etcd's v2 API.")]
struct Line {
    #[command(flatten)]
    globals: V2Globals,
    #[command(subcommand)]
    command: V2Command,
}

#[derive(Debug, Args)]
struct V2Globals {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    output: Output,
    /// Client URLs of the members, separated by commas
    #[arg(long, global = true, env = "ETCDCTL_ENDPOINTS", hide_env_values = true, value_parser = bare::<String>, value_delimiter = ',', aliases = ["endpoint", "peers"])]
    endpoints: Vec<String>,
    /// Discover the endpoints from the SRV records of this domain
    #[arg(short = 'D', long, global = true, env = "ETCDCTL_DISCOVERY_SRV", hide_env_values = true, value_parser = bare::<String>)]
    discovery_srv: Option<String>,
    /// Verify the server's certificate with this CA bundle
    #[arg(long, global = true, env = "ETCDCTL_CA_FILE", hide_env_values = true, value_parser = bare::<std::path::PathBuf>)]
    ca_file: Option<std::path::PathBuf>,
    /// TLS certificate file of this client
    #[arg(long, global = true, env = "ETCDCTL_CERT_FILE", hide_env_values = true, value_parser = bare::<std::path::PathBuf>)]
    cert_file: Option<std::path::PathBuf>,
    /// TLS key file of this client
    #[arg(long, global = true, env = "ETCDCTL_KEY_FILE", hide_env_values = true, value_parser = bare::<std::path::PathBuf>)]
    key_file: Option<std::path::PathBuf>,
    /// NAME[:PASSWORD] of a user; prompts for a missing password
    #[arg(short, long, global = true, env = "ETCDCTL_USERNAME", hide_env_values = true, value_parser = credentials)]
    username: Option<String>,
    /// Timeout of a request to one endpoint
    #[arg(long, global = true, default_value = "2s", value_parser = duration)]
    timeout: Duration,
    /// Timeout of a command that does not wait for changes
    #[arg(long, global = true, default_value = "5s", value_parser = duration)]
    total_timeout: Duration,
    /// Print each request as a command for curl
    #[arg(long, global = true)]
    debug: bool,
    /// Accepted without effect: only the given endpoints are used
    #[arg(long, global = true)]
    no_sync: bool,
}

fn bare<T: std::str::FromStr>(text: &str) -> Result<T, T::Err> {
    config::flags::bare(text).parse()
}

fn credentials(text: &str) -> Result<String, std::convert::Infallible> {
    crate::global::without_line_end(text).parse()
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = go::Duration::parse(text).map_err(|error| error.to_string())?;
    duration.to_std().ok_or_else(|| "must not be negative".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Simple,
    Extended,
    Json,
}

#[derive(Debug, Subcommand)]
enum V2Command {
    /// Print the value of a key
    Get {
        key: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// List a directory
    Ls {
        #[arg(default_value = "/")]
        key: String,
        /// List subdirectories, too
        #[arg(short, long)]
        recursive: bool,
        /// Append a slash to directories
        #[arg(short)]
        p: bool,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Set the value of a key
    Set {
        key: String,
        /// The value; read from stdin if missing
        value: Option<String>,
        #[command(flatten)]
        ttl: Ttl,
        /// Only if the key has this value
        #[arg(long)]
        swap_with_value: Option<String>,
        /// Only if the key was last changed at this index
        #[arg(long)]
        swap_with_index: Option<u64>,
    },
    /// Create a key
    Mk {
        key: String,
        /// The value; read from stdin if missing
        value: Option<String>,
        #[command(flatten)]
        ttl: Ttl,
        /// Create a child with a name that rises with time
        #[arg(long)]
        in_order: bool,
    },
    /// Change the value of an existing key
    Update {
        key: String,
        /// The value; read from stdin if missing
        value: Option<String>,
        #[command(flatten)]
        ttl: Ttl,
    },
    /// Create a directory
    Mkdir {
        key: String,
        #[command(flatten)]
        ttl: Ttl,
    },
    /// Create a directory, or replace a key by one
    Setdir {
        key: String,
        #[command(flatten)]
        ttl: Ttl,
    },
    /// Change the time to live of a directory
    Updatedir {
        key: String,
        #[command(flatten)]
        ttl: Ttl,
    },
    /// Delete a key or a directory
    Rm {
        key: String,
        /// Also if it is an empty directory
        #[arg(long)]
        dir: bool,
        /// Delete a directory with its content
        #[arg(short, long)]
        recursive: bool,
        /// Only if the key has this value
        #[arg(long)]
        with_value: Option<String>,
        /// Only if the key was last changed at this index
        #[arg(long)]
        with_index: Option<u64>,
    },
    /// Delete an empty directory or a key
    Rmdir { key: String },
    /// Print a change of a key
    Watch {
        key: String,
        #[command(flatten)]
        watch: WatchFlags,
        /// Go on after the first change
        #[arg(short, long)]
        forever: bool,
    },
    /// Run a command at each change of a key
    ExecWatch {
        key: String,
        #[command(flatten)]
        watch: WatchFlags,
        /// The command and its arguments; a -- may precede it
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Check all members
    ClusterHealth {
        /// Check again every 10 seconds
        #[arg(short, long)]
        forever: bool,
    },
}

#[derive(Debug, Args)]
struct ReadFlags {
    /// Read the state that a majority has
    #[arg(short, long)]
    quorum: bool,
    /// Accepted without effect: the result is always sorted
    #[arg(long)]
    sort: bool,
}

#[derive(Debug, Args)]
struct Ttl {
    /// Time to live in seconds; 0 for no limit
    #[arg(long, default_value_t = 0)]
    ttl: u64,
}

#[derive(Debug, Args)]
struct WatchFlags {
    /// Also changes below the key
    #[arg(short, long)]
    recursive: bool,
    /// Begin with the first change after this index
    #[arg(long, default_value_t = 0)]
    after_index: u64,
}

/// Runs a command line without the name of the program.
pub(crate) async fn run(args: Vec<Vec<u8>>) -> Result {
    let words = args.into_iter().map(|arg| String::from_utf8_lossy(&arg).into_owned());
    let line = match Line::try_parse_from(
        [crate::program::started_as()].into_iter().chain(with_two_dashes(words)),
    ) {
        Ok(line) => line,
        Err(help) if help.exit_code() == 0 => return Ok(out(help.to_string())?),
        Err(error) => match error.kind() {
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                return Ok(out(Line::command().render_help().to_string())?);
            }
            kind => {
                err_line(error.to_string().trim_end());
                if kind == ErrorKind::InvalidSubcommand {
                    err_line("\nUnset ETCDCTL_API for the commands of the v3 API.");
                }
                return Err(Failure::silent(1));
            }
        },
    };
    let endpoints = Endpoints::new(&line.globals).await?;
    let output = line.globals.output;
    match line.command {
        V2Command::Watch { key, watch, forever } => {
            watch::print(&endpoints, &key, &watch, forever, output).await
        }
        V2Command::ExecWatch { key, watch, command } => {
            watch::execute(&endpoints, &key, &watch, &command).await
        }
        V2Command::ClusterHealth { forever } => health::check(&endpoints, forever).await,
        command => {
            let limit = line.globals.total_timeout;
            let answered = tokio::time::timeout(limit, short(&endpoints, command, output)).await;
            answered.map_err(|_| Failure::bad_connection("client: context deadline exceeded"))?
        }
    }
}

/// etcdctl also takes long flags with one dash.
fn with_two_dashes(words: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    let root = Line::command();
    let long: Vec<String> = [&root]
        .into_iter()
        .chain(root.get_subcommands())
        .flat_map(clap::Command::get_arguments)
        .flat_map(|arg| arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default()))
        .map(str::to_owned)
        .collect();
    let mut is_over = false;
    words.map(move |word| {
        is_over |= word == "--";
        let name = word.strip_prefix('-').and_then(|flag| flag.split('=').next()).unwrap_or_default();
        if !is_over && long.iter().any(|long| long == name) { format!("-{word}") } else { word }
    })
}

async fn short(endpoints: &Endpoints, command: V2Command, output: Output) -> Result {
    let put = async |key: &str, value: Option<String>, query: Form, ttl: Ttl| {
        let mut body = Form::default();
        if let Some(value) = value {
            body.add("value", &value);
        }
        if ttl.ttl > 0 {
            body.add("ttl", &ttl.ttl.to_string());
        }
        endpoints.keys("PUT", key, &query, &body).await
    };
    let directory = async |key: &str, exists: Option<&str>, ttl: Ttl| {
        let mut query = Form::new(&[("dir", "true")]);
        exists.into_iter().for_each(|exists| query.add("prevExist", exists));
        let response = put(key, None, query, ttl).await?;
        if output == Output::Simple { Ok(()) } else { response.print(output) }
    };
    match command {
        V2Command::Get { key, read } => {
            let response = endpoints.keys("GET", &key, &read.form(false), &Form::default()).await?;
            if response.node.dir {
                err_line(format!("{}: is a directory", response.node.key));
                return Err(Failure::silent(1));
            }
            response.print(output)
        }
        V2Command::Ls { key, recursive, p, read } => {
            let response = endpoints.keys("GET", &key, &read.form(recursive), &Form::default()).await?;
            if output == Output::Simple { response.list(p) } else { response.print(output) }
        }
        V2Command::Set { key, value, ttl, swap_with_value, swap_with_index } => {
            let query = condition(swap_with_value, swap_with_index);
            put(&key, Some(value_or_stdin(value)?), query, ttl).await?.print(output)
        }
        V2Command::Mk { key, value, ttl, in_order: false } => {
            let query = Form::new(&[("prevExist", "false")]);
            put(&key, Some(value_or_stdin(value)?), query, ttl).await?.print(output)
        }
        V2Command::Mk { key, value, ttl, in_order: true } => {
            let mut body = Form::new(&[("value", &value_or_stdin(value)?)]);
            if ttl.ttl > 0 {
                body.add("ttl", &ttl.ttl.to_string());
            }
            endpoints.keys("POST", &key, &Form::default(), &body).await?.print(output)
        }
        V2Command::Update { key, value, ttl } => {
            let query = Form::new(&[("prevExist", "true")]);
            put(&key, Some(value_or_stdin(value)?), query, ttl).await?.print(output)
        }
        V2Command::Mkdir { key, ttl } => directory(&key, Some("false"), ttl).await,
        V2Command::Setdir { key, ttl } => directory(&key, None, ttl).await,
        V2Command::Updatedir { key, ttl } => directory(&key, Some("true"), ttl).await,
        V2Command::Rm { key, dir, recursive, with_value, with_index } => {
            let mut query = condition(with_value, with_index);
            [("dir", dir), ("recursive", recursive)]
                .iter()
                .filter(|(_, is_set)| *is_set)
                .for_each(|(name, _)| query.add(name, "true"));
            removed(endpoints, &key, &query, output).await
        }
        V2Command::Rmdir { key } => removed(endpoints, &key, &Form::new(&[("dir", "true")]), output).await,
        V2Command::Watch { .. } | V2Command::ExecWatch { .. } | V2Command::ClusterHealth { .. } => Ok(()),
    }
}

async fn removed(endpoints: &Endpoints, key: &str, query: &Form, output: Output) -> Result {
    let response: Response = endpoints.keys("DELETE", key, query, &Form::default()).await?;
    if response.node.dir && output == Output::Simple { Ok(()) } else { response.print(output) }
}

fn condition(value: Option<String>, index: Option<u64>) -> Form {
    let mut form = Form::default();
    value.iter().filter(|value| !value.is_empty()).for_each(|value| form.add("prevValue", value));
    index.iter().filter(|index| **index > 0).for_each(|index| form.add("prevIndex", &index.to_string()));
    form
}

impl ReadFlags {
    fn form(&self, recursive: bool) -> Form {
        let mut form = Form::new(&[("sorted", "true")]);
        form.add("quorum", &self.quorum.to_string());
        form.add("recursive", &recursive.to_string());
        form
    }
}

fn value_or_stdin(value: Option<String>) -> Result<String> {
    if let Some(value) = value {
        return Ok(value);
    }
    let mut text = String::new();
    match std::io::stdin().read_to_string(&mut text) {
        Ok(length) if length > 0 => Ok(text),
        _ => Err(Failure { code: 1, ..Failure::error("value required") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Line {
        let words = line.split(' ').map(str::to_owned);
        Line::try_parse_from([String::new()].into_iter().chain(with_two_dashes(words))).unwrap()
    }

    #[test]
    fn flags_may_have_one_dash_and_stand_anywhere() {
        let line = parse("-output json set -ttl 5 a b --endpoints=http://a:1,http://b:2");
        assert_eq!(line.globals.output, Output::Json);
        assert_eq!(line.globals.endpoints, ["http://a:1", "http://b:2"]);
        let V2Command::Set { key, value, ttl, .. } = line.command else { panic!("{line:?}") };
        assert_eq!((&*key, value.as_deref(), ttl.ttl), ("a", Some("b"), 5));
        let V2Command::Set { value, .. } = parse("set -- a -ttl").command else { panic!() };
        assert_eq!(value.as_deref(), Some("-ttl"));
    }

    #[test]
    fn a_command_to_run_keeps_its_flags() {
        for line in ["exec-watch -r a sh -ec x", "exec-watch -recursive a -- sh -ec x"] {
            let V2Command::ExecWatch { key, watch, command } = parse(line).command else { panic!() };
            assert!(key == "a" && watch.recursive);
            assert_eq!(command, ["sh", "-ec", "x"], "{line}");
        }
    }
}
