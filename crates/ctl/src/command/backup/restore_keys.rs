//! `backup restore-keys`: writes some keys of a backup or of a snapshot file into a running cluster.
//!
//! | step | module |
//! |---|---|
//! | which keys the flags mean | [`selection`] |
//! | which of those keys other clients change while the command runs | [`meanwhile`] |
//! | the old keys and values | [`source`] |
//! | the refusals and the order that Kubernetes needs, before the first write | [`survey`] |
//! | compares and writes each key | [`writer`] |
//! | prints the outcomes | [`report`] |

mod addresses;
mod meanwhile;
mod namespace;
mod order;
mod report;
mod selection;
mod source;
mod survey;
mod writer;

use std::os::unix::ffi::OsStringExt as _;

use self::meanwhile::Meanwhile;
use self::report::Report;
use self::selection::Selection;
use self::source::{Origin, Source};
use self::survey::Survey;
use self::writer::Writer;
use super::command_line::repeated;
use super::flags;
use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::output::err_line;
use crate::printer::Format;
use crate::signals::Signals;

pub(super) static COMMAND: Command = Command::new(
    "restore-keys",
    "[options] <location or snapshot>",
    "Restores keys or Kubernetes namespaces into a running cluster",
    run!(run),
)
.long(
    "Reads a point of a backup, or a snapshot file. Shows what would change, and writes\n\
     only with --yes. Each key gets a new revision, and is left out if another client\n\
     changes it meanwhile or its lease has ended. If a flag selects no key, the command\n\
     fails, and writes nothing. An interrupted command can be repeated. As in all commands,\n\
     --key names the client's TLS key, so --exact-key selects one key.\n\
     \n\
     --namespace writes owners before their dependents, and the Namespace last. It leaves\n\
     out Events, and the Pods and EndpointSlices that have a controller. It refuses a\n\
     Namespace that is terminating, now or at the point. An object that was created again\n\
     stays, unless you pass --delete-newer.\n\
     \n\
     With any flag, a Kubernetes object is left out if it was being deleted, or if another\n\
     Service has its IP or node port. The command refuses a value whose encryption differs\n\
     from all live values of its resource, because the API server might not read it.\n\
     \n\
     Examples:\n  \
       etcd-rs-ctl backup restore-keys s3://bucket/prod --to-time 10m --prefix app/\n  \
       etcd-rs-ctl backup restore-keys snapshot.db --namespace shop",
)
.flags(&flags::RESTORE_KEYS);

async fn run(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let selection = Selection::parse(&parsed)?;
    let origin = Origin::parse(&parsed)?;
    let writes = parsed.on("yes");
    let since = parsed.is_set("unchanged-since").then(|| parsed.int("unchanged-since"));
    let client = session.connect().await?;
    let mut meanwhile = Meanwhile::begin(&session, &client, &selection, since, writes).await?;
    namespace::refuse_terminating(&session, &client, &selection).await?;

    let mut signals = Signals::listen()?;
    let (_temporary, source) = Box::pin(Source::open(origin, &parsed, &selection, &mut signals)).await?;
    let surveying = async {
        selection.expect_keys(&source, &meanwhile)?;
        meanwhile.note_deleted(&session, &client, &selection).await?;
        // The namespace may have been deleted while the source was read.
        namespace::refuse_terminating(&session, &client, &selection).await?;
        Survey::take(&session, &client, &selection, &source, &meanwhile).await
    };
    let survey = until_signal(&mut signals, Box::pin(surveying)).await?;

    let writer = Writer {
        session: &session,
        client: &client,
        selection: &selection,
        source: &source,
        meanwhile: &meanwhile,
        survey: &survey,
        writes,
        shows_diff: parsed.on("diff"),
    };
    let is_json = session.format() == Format::Json;
    let mut report = Report::new(is_json, survey.keys);
    let result = until_signal(&mut signals, Box::pin(writer.run(&mut report))).await;
    report.print(&source, writes, meanwhile.since)?;

    let point = source.flags();
    let since = meanwhile.since;
    let command = |yes: &str| this_command(format!("{point} --unchanged-since {since}{yes}").trim_start());
    if !is_json && !writes && report.changes() > 0 && result.is_ok() {
        let point = if point.is_empty() { String::new() } else { format!(", with {point} as the point") };
        say(format!("Nothing was written. To write this, add --yes --unchanged-since {since}{point}."))?;
        err_line(format!("  {}", command(" --yes")));
    }
    let hint = || match writes {
        true => {
            format!("Writes in flight may have changed more keys. To continue, run:\n  {}", command(" --yes"))
        }
        false => format!("To continue, run:\n  {}", command("")),
    };
    result.map_err(|failure| failure.with_hint(hint()))?;
    report.verdict()
}

async fn until_signal<T>(signals: &mut Signals, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        result = work => result,
        () = signals.next() => Err(Failure::interrupted("interrupted")),
    }
}

/// The command line of this process, with other flags for its point.
fn this_command(flags: &str) -> String {
    repeated(std::env::args_os().map(std::ffi::OsString::into_vec), flags)
}
