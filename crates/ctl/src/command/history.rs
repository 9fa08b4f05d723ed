//! `history`: every revision of a key that the cluster still has.

pub(super) mod diff;
mod read;
mod replay;

use api::etcdserverpb::{RangeResponse, WatchResponse};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use client::LeaseId;

use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::{printable_lines, quote};
use crate::output::{err_line, out};
use crate::printer::{Answer, Format, Printer};

pub(super) use read::{History, read};
pub(super) use replay::{Replay, since_compaction};

pub(super) static COMMAND: Command = Command {
    name: "history",
    usage: "[options] <key>",
    short: "Shows every revision of a key that is not compacted",
    long: "Shows every revision of a key that is not compacted, oldest first.\n\
           \n\
           The cluster keeps old revisions until it is compacted. 'restore' and\n\
           'undelete' write an old value back.\n\
           \n\
           Objects of Kubernetes are shown as a tree of fields, and control characters\n\
           are escaped. --hex and --write-out=json show the exact bytes.",
    flags: &[
        Flag::bool("diff", "show the lines that each revision has changed"),
        Flag::uint("limit", "0", "show only this many of the latest revisions (0: all)"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let [key] = invocation.args() else {
        return Err(Failure::bad_args("history command requires one key as its argument"));
    };
    let key = key.clone();
    let diff = invocation.parsed.on("diff");
    let limit = usize::try_from(invocation.parsed.uint("limit")).ok().filter(|limit| *limit != 0);
    let (session, client) = invocation.connect().await?;
    let history = read(&session, &client, &key, limit.unwrap_or(usize::MAX)).await?;
    if history.events.is_empty() {
        return Err(missing(&key, &history));
    }
    if session.format() != Format::Simple {
        return session.print(&Answer::Watch(&response(history, diff)));
    }
    print(&session, &history, diff)?;
    if history.left_out != 0 {
        let shown = history.events.len();
        err_line(format!("--limit shows {shown} of {} revisions.", shown + history.left_out));
    } else if history.compacted != 0 {
        err_line(format!("Older revisions than {} are compacted.", history.compacted));
    }
    Ok(())
}

/// Says why there is no history.
pub(super) fn missing(key: &[u8], history: &History) -> Failure {
    let key = quote(key);
    Failure::error(match history.compacted {
        0 => format!("key {key} has never existed"),
        compacted => {
            format!("key {key} has not existed since revision {compacted}, and older revisions are compacted")
        }
    })
}

/// The history as the events of a watch, for the formats that other programs read. With `diff`, each event
/// contains the previous value.
fn response(history: History, diff: bool) -> WatchResponse {
    let mut events = Vec::from(history.events);
    if diff {
        let before: Vec<Option<KeyValue>> =
            [history.before].into_iter().chain(events.iter().map(value)).collect();
        for (event, before) in events.iter_mut().zip(before) {
            event.prev_kv = before;
        }
    }
    WatchResponse {
        header: Some(history.header),
        events,
        compact_revision: history.compacted,
        ..Default::default()
    }
}

/// The key-value pair after the event; `None` after a deletion.
pub(super) fn value(event: &Event) -> Option<KeyValue> {
    event.kv.clone().filter(|_| event.r#type() == EventType::Put)
}

fn print(session: &Session, history: &History, diff: bool) -> Result {
    let printer = Printer { values_only: true, ..session.printer() };
    let mut before = history.before.clone();
    for event in &history.events {
        let now = value(event);
        let mut text = title(event, now.as_ref()).into_bytes();
        match (&before, &now) {
            (Some(before), Some(now)) if diff => text.extend(diff::lines(&before.value, &now.value).bytes()),
            (_, Some(now)) if printer.hex => {
                let range = RangeResponse { kvs: vec![now.clone()], ..Default::default() };
                text.extend(printer.print(&Answer::Get(&range))?);
            }
            (_, Some(now)) => {
                let plain = || if diff { diff::indented(&now.value) } else { now.value.to_vec() };
                let lines =
                    diff::kubernetes_text(&now.value).unwrap_or_else(|| printable_lines(&plain()) + "\n");
                text.extend(lines.bytes());
            }
            (_, None) => {}
        }
        out(text)?;
        before = now;
    }
    Ok(())
}

/// The line above a value.
fn title(event: &Event, now: Option<&KeyValue>) -> String {
    let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    match now {
        None => format!("revision {revision}, deleted\n"),
        Some(kv) if kv.lease == 0 => format!("revision {revision}, version {}\n", kv.version),
        Some(kv) => {
            format!("revision {revision}, version {}, lease {}\n", kv.version, LeaseId::new(kv.lease))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &str, revision: i64, lease: i64) -> Event {
        let kv = KeyValue {
            key: "k".into(),
            value: value.to_owned().into(),
            version: revision - 1,
            mod_revision: revision,
            lease,
            ..Default::default()
        };
        Event { kv: Some(kv), ..Default::default() }
    }

    #[test]
    fn a_title_has_revision_version_and_lease() {
        let shown = |event: &Event| title(event, value(event).as_ref());
        assert_eq!(shown(&put("a", 2, 0)), "revision 2, version 1\n");
        assert_eq!(shown(&put("a", 3, 0x1a)), "revision 3, version 2, lease 000000000000001a\n");
        let deleted = Event { r#type: EventType::Delete.into(), ..put("", 4, 0) };
        assert_eq!(shown(&deleted), "revision 4, deleted\n");
    }

    #[test]
    fn machine_readable_output_contains_the_previous_values_with_diff() {
        let deleted = Event { r#type: EventType::Delete.into(), ..put("", 3, 0) };
        let events = vec![put("a", 2, 0), deleted, put("b", 4, 0)];
        let history = || History { events: events.clone().into(), ..Default::default() };
        let previous = |response: WatchResponse| -> Vec<Option<KeyValue>> {
            response.events.into_iter().map(|event| event.prev_kv).collect()
        };
        assert_eq!(previous(response(history(), false)), [None, None, None]);
        assert_eq!(previous(response(history(), true)), [None, events[0].kv.clone(), None]);
    }
}
