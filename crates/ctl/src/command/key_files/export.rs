//! `export`: writes the keys of one revision.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use api::mvccpb::KeyValue;
use client::Client;

use super::directory::KeyPaths;
use super::{file_error, json, keys, next_page};
use crate::command::du::is_json;
use crate::command::get::pages_of;
use crate::command::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::files::ScratchDir;
use crate::flags::Flag;
use crate::go::quote;
use crate::output::{err_line, out};
use crate::signals::Signals;

pub(crate) static COMMAND: Command = Command::new(
    "export",
    "[options] <prefix>",
    "Writes the keys with a prefix as JSON or as files",
    run!(run),
)
.long(
    "Writes the keys with a prefix, all of one revision, as JSON to stdout or as\n\
             files to a new directory. Keys with a lease are skipped. The prefix \"\" selects\n\
             all keys. `import` reads both formats.\n\
             \n\
             In a directory, the key a/ is the file a/..marker. The key a is the file\n\
             a/..value if there are keys below it.\n\
             \n\
             No file is overwritten. To refresh a git checkout, run `git rm -r` on the\n\
             directory and export again. Some keys, such as /app//a, cannot be files, and\n\
             need JSON. There, binary data appears as key_base64 or value_base64.",
)
.flags(&[
    Flag::string("dir", "", "create this directory, with a file for each key"),
    Flag::int("rev", "the revision to export (0: the current one)"),
]);

struct Export<'a> {
    session: &'a Session,
    client: &'a Client,
    prefix: &'a [u8],
    revision: i64,
    exported: u64,
    leased: u64,
}

async fn run(invocation: Invocation) -> Result {
    let [prefix] = &invocation.args().to_vec()[..] else {
        return Err(Failure::bad_args("export needs one prefix as its argument; for a directory, add --dir"));
    };
    let (session, parsed) = invocation.session()?;
    is_json(&session, "export")?;
    let client = session.connect().await?;
    let mut revision = parsed.int("rev");
    let first = session.within(client.get(prefix.clone()).prefix().revision(revision).count_only()).await?;
    if revision <= 0 {
        revision = first.header.map_or(0, |header| header.revision);
    }
    let mut export = Export { session: &session, client: &client, prefix, revision, exported: 0, leased: 0 };
    match parsed.get("dir") {
        None => export.write_json().await?,
        Some(dir) => {
            let mut signals = Signals::listen()?;
            tokio::select! {
                written = export.write_directory(dir.as_ref()) => written?,
                () = signals.next() => return Err(Failure::interrupted("interrupted; nothing was exported")),
            }
        }
    }
    err_line(format!(
        "Exported {} at revision {revision}; skipped {} with a lease",
        keys(export.exported),
        export.leased
    ));
    Ok(())
}

impl Export<'_> {
    /// Passes each page of keys without a lease to `visit`, and counts them.
    async fn scan(&mut self, mut visit: impl FnMut(&[KeyValue]) -> Result) -> Result {
        let mut pages = pages_of(self.client, self.prefix, self.revision);
        self.exported = 0;
        self.leased = 0;
        while let Some(mut page) = next_page(self.session, self.client, &mut pages).await? {
            self.leased += page.extract_if(.., |kv| kv.lease != 0).count() as u64;
            self.exported += page.len() as u64;
            visit(&page)?;
        }
        Ok(())
    }

    /// The output of a failed export lacks its end, so no import takes it for complete.
    async fn write_json(&mut self) -> Result {
        out(json::start(self.prefix, self.revision))?;
        let mut is_first = true;
        let mut line = |kv: &KeyValue| json::line(&kv.key, &kv.value, std::mem::take(&mut is_first));
        self.scan(|page| Ok(out(String::from_iter(page.iter().map(&mut line)))?)).await?;
        Ok(out(json::END)?)
    }

    /// The directory gets its name when it is complete, because `import --prune` would delete what it lacks.
    async fn write_directory(&mut self, dir: &Path) -> Result {
        let is_free = match fs::read_dir(dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            Err(error) => return Err(file_error(dir)(error)),
        };
        if !is_free || dir.file_name().is_none() {
            return Err(Failure::bad_args(format!("--dir must name a new directory, and {dir:?} exists")));
        }
        self.check_paths().await?;
        let parent = dir.with_file_name(".");
        let scratch = fs::create_dir_all(dir.with_file_name("")).and_then(|()| ScratchDir::create(&parent));
        let scratch = scratch.map_err(file_error(dir))?;
        let root = scratch.path().join("keys");
        let mut paths = KeyPaths::new(self.prefix);
        // Values may be secrets.
        fs::DirBuilder::new().mode(0o700).create(&root).map_err(file_error(dir))?;
        let spare = scratch.path().join("spare");
        let mut write = |kv: &KeyValue| {
            let path = paths.next(&kv.key).map_err(Failure::error)?;
            path.write(&root, &spare, &kv.value).map_err(file_error(&dir.join(&path.file)))
        };
        self.scan(|page| page.iter().try_for_each(&mut write)).await?;
        fs::rename(&root, dir).map_err(file_error(dir))
    }

    async fn check_paths(&mut self) -> Result {
        let mut paths = KeyPaths::new(self.prefix);
        let mut unfit = 0;
        let check = |page: &[KeyValue]| {
            for (kv, why) in page.iter().filter_map(|kv| Some((kv, paths.next(&kv.key).err()?))) {
                err_line(format!("{} cannot be a file: {why}", quote(&kv.key)));
                unfit += 1;
            }
            Ok(())
        };
        self.scan(check).await?;
        if unfit > 0 {
            let message = format!("nothing was written, because {} cannot be stored as files", keys(unfit));
            return Err(Failure::error(message).with_hint("JSON holds any key: omit --dir."));
        }
        Ok(())
    }
}
