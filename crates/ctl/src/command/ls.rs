//! `ls`: one level of keys. A prefix that runs past the end of a page is counted by the server, and then skipped.

use api::etcdrs::v1::UsageRequest;
use api::mvccpb::KeyValue;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mvcc::end_of_level;
use serde_json::json;

use super::du::{SEPARATOR, is_json, request};
use super::key_scan::KeyScan;
use super::{Command, Invocation};
use crate::failure::Outcome;
use crate::flags::Flag;
use crate::go::printable;
use crate::output::out;

pub(super) static COMMAND: Command =
    Command::new("ls", "[options] [prefix]", "Lists one level of keys", run!(run))
        .long(
            "Lists the keys and prefixes one level below a prefix such as /app/. A prefix\n\
         shows the number of its keys, and a key shows a dash.",
        )
        .flags(&[Flag::string("separator", SEPARATOR, "the text that ends a level")]);

async fn run(invocation: Invocation) -> Outcome {
    let UsageRequest { prefix, separator, .. } = request(&invocation, "ls")?;
    let (session, _) = invocation.session()?;
    let is_json = is_json(&session, "ls")?;
    let client = session.connect().await?;
    let level =
        |kv: &KeyValue| end_of_level(&kv.key, prefix.len(), &separator).map(|end| kv.key.slice(..end));
    let (mut scan, mut is_first) = (KeyScan::new(&session, &client, &prefix, 0), true);
    scan.keys_only = true;
    while let Some(page) = scan.next().await? {
        // The current revision is the cheapest, and no compaction interrupts it.
        scan.revision = 0;
        let mut groups =
            page.chunk_by(|a, b| level(a).is_some_and(|name| b.key.starts_with(&name))).peekable();
        let mut text = String::new();
        while let Some(group) = groups.next() {
            let (level, mut keys) = (level(&group[0]), group.len());
            if let Some(level) = level.as_ref().filter(|_| groups.peek().is_none() && scan.has_more()) {
                let counted = session.within(client.get(level.clone()).prefix().count_only()).await?;
                keys = usize::try_from(counted.count).unwrap_or_default();
                scan.skip(level, keys);
            }
            let name = level.as_ref().unwrap_or(&group[0].key);
            text += &if is_json {
                let before = if std::mem::take(&mut is_first) { '[' } else { ',' };
                format!(
                    "{before}{}",
                    json!({ "prefix": BASE64.encode(name), "is_key": level.is_none(), "keys": keys })
                )
            } else {
                format!(
                    "{:>8}  {}\n",
                    if level.is_some() { keys.to_string() } else { "-".to_owned() },
                    printable(name)
                )
            };
        }
        out(text)?;
    }
    if is_json {
        out(if is_first { "[]\n" } else { "]\n" })?;
    }
    Ok(())
}
