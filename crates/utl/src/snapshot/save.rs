//! `snapshot save` of `etcd-rs-utl`: saves a snapshot from the data directory of a stopped member.

use ctl::command::{Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::files::{self, PartFile};
use ctl::flags::Flag;
use ctl::output::out_line;
use ctl::printer::Format;
use ctl::progress::ElapsedTime;
use datadir::{LogOptions, StoppedMember};

use crate::database;
use crate::stopped::MemberCopy;

pub(crate) static COMMAND: Command = Command {
    name: "save",
    usage: "<data directory> <filename>",
    short: "Saves a snapshot from the data directory of a stopped member",
    long: "The member is of etcd-rs, and may be healthy, killed, removed or diverged. The snapshot has every write that the\n\
           member acknowledged. The directory is not changed: the command works on a copy in TMPDIR.\n\
           For a running member, use `etcd-rs-ctl snapshot save`.",
    flags: &[
        Flag::string("wal-dir", "", "directory of the log, if it has moved since the member last ran"),
        Flag::bool(
            "allow-loss",
            "if the log is lost or damaged, save what is left; recent writes are then missing",
        ),
    ],
    action: ctl::run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let [data_dir, file] = invocation.args() else {
        return Err(Failure::bad_args("snapshot save expects two arguments <data directory> <filename>"));
    };
    let data_dir = files::path(data_dir);
    let path = files::output_path(file)?;
    let (session, parsed) = invocation.session()?;
    let mut log = LogOptions::default();
    log.wal_dir = parsed.get("wal-dir").filter(|dir| !dir.is_empty()).map(Into::into);
    log.allow_loss = parsed.on("allow-loss");
    let Some(dir) = StoppedMember::find(&data_dir) else {
        if std::fs::read_dir(&data_dir).is_err() && !data_dir.is_file() {
            return Err(database::missing(&data_dir.join("member")));
        }
        return Err(Failure::error(format!(
            "{} is not a data directory of etcd-rs; for one of etcd, use `etcd-rs-utl migrate-from-etcd`",
            data_dir.display()
        )));
    };
    let part = PartFile::create(&path).await?;
    let copy = MemberCopy::read(&dir, &log, database::lock_timeout(&parsed)).await?;
    let shown = ElapsedTime::show("saving");
    copy.save(part.file()).map_err(Failure::error)?;
    part.finish()?;
    drop(shown);
    if session.format() == Format::Json {
        return Ok(out_line(serde_json::json!({ "path": path.to_string_lossy() }).to_string())?);
    }
    Ok(out_line(format!("Snapshot saved at {}", path.display()))?)
}
