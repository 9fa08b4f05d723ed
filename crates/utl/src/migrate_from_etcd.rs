//! `migrate-from-etcd`: creates a data directory from the directory of a stopped etcd. The server crate does the work.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use ctl::command::{Action, Command, Invocation, say};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::flags::{Flag, Parsed};
use ctl::output::err_line;
use ctl::printer::Format;
use ctl::progress::{self, Progress};
use server::{Error, Migrate, Migrated};

use crate::deployment::switch;

pub(crate) static COMMAND: Command = Command {
    name: "migrate-from-etcd",
    usage: "<data directory of a stopped etcd> [options]\n--check [data directory] [options]",
    short: "Creates an etcd-rs data directory from that of a stopped etcd 3",
    long: "Copies the database and the committed entries of the log. The data directory of etcd is not changed. The command\n\
           fails while etcd runs, under the alarm CORRUPT, and if only the v2 API has authentication. It warns of changes for clients.\n\
           \n\
           A single member keeps its name and its URLs. A member of a larger cluster needs --initial-cluster: stop all\n\
           members, copy the data directory of the last leader to every host, and run this command there with the --name\n\
           of that host. Or list only one member, start it, and add the others with `member add`. If all members keep\n\
           their peer URLs, they and the cluster keep their IDs.\n\
           \n\
           Run by root, the command gives the new files to the owner of the new directory, or of its parent.\n\
           \n\
           --check changes nothing. Run it as root beside a serving etcd. It reads that process's flags, variables and\n\
           configuration file, reports what would stop or change the member, and exits with 1 if there is a problem. Name\n\
           the data directory if several members run. With --whole-log it prints where the log of a stopped etcd ends.",
    flags: &[
        switch::CERT,
        Flag::bool("check", "report whether etcd-rs can replace the etcd that runs on this host"),
        Flag::string("data-dir", "", "data directory to create (default: the old one with \"-rs\" appended)"),
        Flag::string(
            "initial-advertise-peer-urls",
            "",
            "peer URLs of the member, separated by commas (default: the old ones)",
        ),
        Flag::string(
            "initial-cluster",
            "",
            "members of the new cluster, as name=URL separated by commas (default: this member, if it was alone)",
        ),
        Flag::string("initial-cluster-token", "etcd-cluster", "token of a cluster with new peer URLs"),
        switch::KEY,
        Flag::string("name", "", "name of the member (default: the old one)"),
        Flag::string("wal-dir", "", "log directory of etcd, if it was started with --wal-dir"),
        Flag::bool("whole-log", "also copy uncommitted entries; only from the member whose log ends last"),
    ],
    action: Action::Run(|invocation| Box::pin(run(invocation))),
};

async fn run(invocation: Invocation) -> Result {
    if invocation.parsed.on("check") {
        return switch::check::run(invocation).await;
    }
    let [source] = invocation.args() else {
        return Err(Failure::bad_args("migrate-from-etcd requires exactly one argument"));
    };
    let source = files::path(source);
    let (session, parsed) = invocation.session()?;
    let migrate = migrate(source, &parsed);
    let mut shown = Progress::logged("migrating");
    let mut show = |done, total| {
        shown.show(Some(progress::part(done, total)), || format!("{done} of {total} entries"));
    };
    let came_over = match parsed.on("whole-log") {
        true => migrate.run_with_whole_log(&mut show).await,
        false => migrate.run(&mut show).await,
    };
    let came_over = came_over.map_err(failure)?;
    shown.end(Some(1.0), &format!("{} entries", came_over.entries));
    tell(&migrate, &came_over)?;
    if session.format() == Format::Json {
        say(json(&migrate, &came_over).to_string())?;
    }
    Ok(())
}

fn json(migrate: &Migrate, migrated: &Migrated) -> serde_json::Value {
    serde_json::json!({
        "data_dir": migrate.data_dir.to_string_lossy(),
        "name": migrated.name,
        "member_id": migrated.member_id,
        "cluster_id": migrated.cluster_id,
        "revision": migrated.revision,
        "entries": migrated.entries,
        "skipped_entries": migrated.left_out,
    })
}

/// Adds to an error of the log what an operator can do.
fn failure(error: Error) -> Failure {
    Failure::error(match error {
        Error::EtcdLog(_) => format!(
            "{error}; take the directory of another member, or restore a snapshot, or the state without its log: \
             `snapshot restore member/snap/db --skip-hash-check`"
        ),
        _ => error.to_string(),
    })
}

fn migrate(source: PathBuf, parsed: &Parsed) -> Migrate {
    let given = |name: &str| parsed.get(name).filter(|value| !value.is_empty()).map(str::to_owned);
    let urls = given("initial-advertise-peer-urls").unwrap_or_default();
    Migrate {
        source_wal_dir: given("wal-dir").map(PathBuf::from),
        data_dir: given("data-dir").map_or_else(|| beside(&source), PathBuf::from),
        name: given("name"),
        initial_cluster: given("initial-cluster"),
        initial_cluster_token: given("initial-cluster-token").unwrap_or_else(|| "etcd-cluster".to_owned()),
        initial_advertise_peer_urls: urls
            .split(',')
            .filter(|url| !url.is_empty())
            .map(str::to_owned)
            .collect(),
        source,
    }
}

/// The path of the source with `-rs` appended: `default.etcd` becomes `default.etcd-rs`.
fn beside(source: &Path) -> PathBuf {
    let named = match source.file_name() {
        Some(_) => source.to_owned(),
        // `.` and `..` have a file name only as an absolute path.
        None => source.canonicalize().unwrap_or_else(|_| source.to_owned()),
    };
    let source = named.as_path();
    let mut name = source.file_name().unwrap_or(OsStr::new("etcd")).to_owned();
    name.push("-rs");
    source.with_file_name(name)
}

fn tell(migrate: &Migrate, came_over: &Migrated) -> Result {
    let Migrated { revision, name, member_id, cluster_id, entries, .. } = came_over;
    err_line(format!(
        "{{\"level\":\"info\",\"msg\":\"migrated\",\"data-dir\":{:?},\"current-rev\":{revision},\"entries\":{entries},\
         \"name\":{name:?},\"member-id\":\"{member_id:x}\",\"cluster-id\":\"{cluster_id:x}\"}}",
        migrate.data_dir.display().to_string()
    ));
    let warn = |text: String| err_line(format!("{{\"level\":\"warn\",\"msg\":{text:?}}}"));
    came_over.risks.iter().cloned().for_each(warn);
    if let Some(place) = &came_over.torn {
        warn(format!("the last record of the log is incomplete and was skipped: {place}"));
    }
    if came_over.left_out > 0 {
        warn(format!(
            "skipped {} entries at the end of the log: this member does not know whether they were committed; \
             the last leader does",
            came_over.left_out
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_directory_is_next_to_the_old_one() {
        for (source, expected) in [
            ("default.etcd", "default.etcd-rs"),
            ("/var/lib/etcd", "/var/lib/etcd-rs"),
            ("/var/lib/etcd/", "/var/lib/etcd-rs"),
        ] {
            assert_eq!(beside(Path::new(source)), PathBuf::from(expected), "{source}");
        }
        let here = std::env::current_dir().unwrap();
        let name = here.file_name().unwrap().to_string_lossy();
        assert_eq!(beside(Path::new(".")), here.with_file_name(format!("{name}-rs")));
    }
}
