//! `backup run`: saves the changes of a cluster until a signal arrives.

use std::sync::Arc;
use std::time::Duration;

use backup::{Backup, Level, Monitor, RunOptions, Store, times};

use super::{flags, metrics};
use crate::command::{Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::Parsed;
use crate::go;
use crate::output::err_line;
use crate::printer::json_string;
use crate::signals::Signals;

pub(super) static RUN: Command = Command::new(
    "run",
    "[options] <location>",
    "Saves snapshots and all changes, until it is stopped",
    run!(run),
)
.long(
    "Follows the cluster as a client, and writes nothing to it. With authentication\n\
             it needs a user with the role root. Give all members in --endpoints.\n\
             After SIGINT or SIGTERM it saves the last changes and exits.\n\
             \n\
             A new snapshot is also taken when the changes outgrow the last one, and when users\n\
             or roles change. Retention keeps the last snapshot before the window and everything\n\
             after it. The last state of a cluster that was restored or replaced never expires.\n\
             The cluster that is being saved keeps the location: the command fails for a copy\n\
             that began beside it, and for a cluster that it has replaced, but not for a standby.\n\
             /readyz at --listen-metrics passes once this process has saved a restore point.\n\
             \n\
             Example: etcd-rs-ctl backup run s3://bucket/prod --key-file backup.key",
)
.flags(&flags::RUN);

async fn run(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let options = options(&parsed)?;
    let keys = super::keys(&parsed)?;
    let store = Store::create(super::location(&parsed)?)?;
    let place = store.directory().map(|path| format!("the directory {}", path.display()));
    let backup = Backup::new(store, keys, super::temp_dir(&parsed, std::env::temp_dir()));
    let monitor = Arc::new(Monitor::new(log));
    if !parsed.is_set("key-file") {
        log(Level::Warn, "the backup is not encrypted, because there is no --key-file");
    }
    if let Some(given) = parsed.get("listen-metrics").filter(|address| !address.is_empty()) {
        let address = given.trim_start_matches("http://").trim_end_matches("/metrics").trim_end_matches('/');
        let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
        let (listener, bound) = net::listen(&format!("{host}{address}")).await.map_err(|error| {
            Failure::error(format!("--listen-metrics: cannot listen on {given}: {}", go::os_error(&error)))
        })?;
        log(Level::Info, &format!("serving http://{bound}/metrics"));
        tokio::spawn(metrics::serve(listener, monitor.clone()));
    }
    log(Level::Info, &format!("saving to {}", place.as_deref().unwrap_or(super::location(&parsed)?)));
    let client = session.connect().await?;
    let mut signals = Signals::listen()?;
    let stop = async {
        signals.next().await;
        log(Level::Info, "saving the last changes");
    };
    Ok(Box::pin(backup.run(&client, options, monitor, stop)).await?)
}

fn options(parsed: &Parsed) -> Result<RunOptions> {
    let value = |name: &str| {
        let default = flags::RUN.iter().find(|flag| flag.name == name).map_or("", |flag| flag.default);
        parsed.get(name).unwrap_or(default)
    };
    let duration = |name: &str| {
        times::parse_duration(value(name)).map_err(|error| Failure::bad_args(format!("--{name}: {error}")))
    };
    let positive = |name: &str| match duration(name)? {
        Duration::ZERO => Err(Failure::bad_args(format!("--{name} must be longer than 0"))),
        duration => Ok(duration),
    };
    let mut options = RunOptions::default();
    options.interval = positive("interval")?;
    options.snapshot_interval = positive("snapshot-interval")?;
    options.retention = Some(duration("retention")?).filter(|retention| !retention.is_zero());
    options.inherit_retention = !parsed.is_set("retention");
    let size = value("spool-size");
    options.spool_bytes = parse_size::parse_size(size).ok().filter(|bytes| *bytes > 0).ok_or_else(|| {
        Failure::bad_args(format!("--spool-size: {size:?} is not a size; write for example 512MiB or 2GB"))
    })?;
    Ok(options)
}

fn log(level: Level, message: &str) {
    let level = if level == Level::Warn { "warn" } else { "info" };
    let now = times::format(times::now());
    err_line(format!("{{\"level\":\"{level}\",\"ts\":\"{now}\",\"msg\":{}}}", json_string(message)));
}
