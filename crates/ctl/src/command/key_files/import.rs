//! `import`: validates all input, [compares](super::plan) it with the cluster, and [writes](super::apply) the changes.

use std::fs::File;
use std::path::Path;

use serde_json::json;

use super::json::InputSummary;
use super::plan::{ImportCounts, ImportPlan};
use super::spool::{Spool, SpooledKey};
use super::{FileEntry, apply, directory, file_error, json};
use crate::command::du::is_json;
use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::go::{printable, quote};

pub(crate) static COMMAND: Command = Command::new(
    "import",
    "[options] <file | directory | ->",
    "Puts the keys of a JSON file or a directory",
    run!(run),
)
.long(
    "Puts the keys of a JSON file, of a directory, or of stdin. The JSON is that of\n\
             `export` or of `get -w json`. Unchanged keys and keys with a lease are skipped.\n\
             \n\
             The import stops instead of overwriting a key that changes while it runs. It is\n\
             atomic if its changes fit one transaction. Otherwise it says so, and continues\n\
             when it is run again after an interruption.\n\
             \n\
             Files are imported byte for byte. The files of git, editors and ConfigMap\n\
             mounts, such as .git, a~, .a.swp and ..data, are ignored, and keys with such\n\
             names are not pruned. Symbolic links are followed only inside the directory.\n\
             \n\
             The prefix of a directory always ends with a slash. For JSON, /app also matches\n\
             /apple.\n\
             \n\
             An import that is not atomic deletes last. A large import needs up to twice its\n\
             size in TMPDIR.",
)
.flags(&[
    Flag::bool("dry-run", "show the changes as a diff, and write nothing"),
    Flag::string(
        "prefix",
        "",
        "the prefix of a directory's keys; for JSON, the prefix that all keys must have",
    ),
    Flag::bool("prune", "delete the keys with the prefix that the input lacks"),
]);

async fn run(invocation: Invocation) -> Result {
    let [source] = invocation.args() else {
        return Err(Failure::bad_args("import needs one argument: a file, a directory, or - for stdin"));
    };
    let source = crate::files::path(source);
    let (session, parsed) = invocation.session()?;
    let is_json = is_json(&session, "import")?;
    let is_dry = parsed.on("dry-run");
    let prunes = parsed.on("prune");
    let prefix = prefix(&parsed, prunes)?;
    let (mut input, summary) = read(&source, prefix.as_deref())?;
    let any_key = validate(&mut input, &summary, prunes)?;
    let client = session.connect().await?;
    let mut plan = ImportPlan::new(&session, &client, any_key).await?;
    plan.shows_diff = is_dry && !is_json;
    plan.is_directory = source.is_dir();
    plan.lacks_values = summary.lacks_values;
    plan.add_puts(&mut input).await?;
    if let Some(prefix) = summary.prefix.filter(|_| prunes) {
        plan.add_deletes(&mut input, &prefix).await?;
    }
    drop(input);
    plan.warn(is_dry);
    let is_atomic = if is_dry { None } else { Some(Box::pin(apply::apply(&mut plan)).await?) };
    let ImportCounts { created, updated, deleted, unchanged, leased } = plan.counts;
    if is_json {
        let counts = json!({
            "created": created, "updated": updated, "deleted": deleted, "unchanged": unchanged, "leased": leased,
            "dry_run": is_dry, "atomic": is_atomic,
        });
        return say(counts.to_string());
    }
    let done = if is_dry { "Dry run" } else { "Imported" };
    say(format!(
        "{done}: {created} created, {updated} updated, {deleted} deleted, {unchanged} unchanged, {leased} skipped with a lease"
    ))
}

fn prefix(parsed: &Parsed, prunes: bool) -> Result<Option<Vec<u8>>> {
    let mut prefixes = parsed.all("prefix");
    prefixes.dedup();
    match &prefixes[..] {
        [_, _, ..] => Err(Failure::bad_args("import takes one --prefix; run it once for each prefix")),
        // An unset shell variable leaves the next flag as the prefix, or an empty one.
        [flag] if flag.starts_with(b"--") => {
            Err(Failure::bad_args(format!("--prefix needs a value before {}", printable(flag))))
        }
        [prefix] if prefix.is_empty() && prunes => Err(Failure::bad_args(
            "--prefix is empty, so --prune would apply to all keys; only the JSON of `export ''` may do that",
        )),
        _ => Ok(prefixes.pop()),
    }
}

fn read(source: &Path, prefix: Option<&[u8]>) -> Result<(Spool, InputSummary)> {
    let mut input = Spool::default();
    let mut add = |FileEntry { key, value }| input.push(SpooledKey { key, value, mod_revision: 0 });
    if source.is_dir() {
        let needed = || {
            Failure::bad_args("a directory needs --prefix, such as --prefix=/app/, or --prefix='' for none")
        };
        let prefix = directory::with_slash(prefix.ok_or_else(needed)?);
        directory::read(source, &prefix, &mut add)?;
        return Ok((input, InputSummary { prefix: Some(prefix), ..InputSummary::default() }));
    }
    let mut spool_failure = None;
    let mut add = |entry: FileEntry| {
        if entry.key.is_empty() {
            return Err("a key is empty".to_owned());
        }
        add(entry).map_err(|failure| spool_failure = Some(failure)).map_err(|()| String::new())
    };
    let (name, summary) = if source == Path::new("-") {
        (Path::new("stdin"), json::read(std::io::stdin().lock(), &mut add))
    } else {
        (source, json::read(File::open(source).map_err(file_error(source))?, &mut add))
    };
    let invalid = |error| {
        spool_failure.unwrap_or_else(|| Failure::invalid_input(format!("{}: {error}", name.display())))
    };
    let mut summary = summary.map_err(invalid)?;
    if let (Some(given), Some(exported)) = (prefix, &summary.prefix) {
        summary.is_partial |= !given.starts_with(exported);
    }
    summary.prefix = prefix.map(<[u8]>::to_vec).or(summary.prefix);
    Ok((input, summary))
}

/// Returns a key of the input, if it has any.
fn validate(input: &mut Spool, summary: &InputSummary, prunes: bool) -> Result<Option<Vec<u8>>> {
    let prefix = summary.prefix.as_deref().unwrap_or_default();
    let mut last = None;
    for entry in input.sorted() {
        let key = entry?.key;
        if !key.starts_with(prefix) {
            return Err(Failure::invalid_input(format!(
                "the key {} lacks the prefix {}; only a directory can be imported under another prefix",
                quote(&key),
                quote(prefix)
            )));
        }
        if last.as_ref() == Some(&key) {
            return Err(Failure::invalid_input(format!("the input has the key {} twice", quote(&key))));
        }
        last = Some(key);
    }
    Err(Failure::invalid_input(match summary {
        _ if !prunes => return Ok(last),
        InputSummary { prefix: None, .. } => {
            "--prune needs --prefix, because the input does not name its prefix"
        }
        InputSummary { is_partial: true, .. } => {
            "--prune needs all keys of the prefix, but the input was read with a limit, a filter or a longer prefix"
        }
        _ if last.is_none() => {
            "the input has no keys, so --prune would delete all; if you want that, use `del --prefix`"
        }
        _ => return Ok(last),
    }))
}
