//! `init --standby-of`: adds what a standby needs to the cluster's settings and files. After the promotion, the user removes it.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use ctl::failure::Result;
use ctl::flags::Parsed;

use super::env_file;
use super::file_changes::{PRIVATE, PUBLIC, clean_text, failed};
use super::shared_files::CLUSTER_FILES;
use super::shared_variables::MEMBER_SETTINGS;
use super::update::DirectoryUpdate;

/// Each flag for a file, with its variable and the file's name on the hosts.
const FILES: [(&str, &str, &str); 3] = [
    ("standby-cacert", "ETCD_STANDBY_CACERT", "source-ca.crt"),
    ("standby-cert", "ETCD_STANDBY_CERT", "source-client.crt"),
    ("standby-key", "ETCD_STANDBY_KEY", "source-client.key"),
];

#[derive(Debug)]
pub(super) struct StandbySource {
    urls: String,
    /// In the order of [`FILES`].
    files: [Option<PathBuf>; 3],
}

impl StandbySource {
    pub(super) fn parse(parsed: &Parsed) -> Result<Option<Self>, String> {
        let files = FILES.map(|(flag, ..)| parsed.get(flag).map(PathBuf::from));
        let Some(urls) = parsed.get("standby-of") else {
            let is_given = files.iter().any(Option::is_some);
            return if is_given {
                Err("the files of a source need --standby-of".to_owned())
            } else {
                Ok(None)
            };
        };
        if urls.contains('@') {
            return Err("--standby-of: a URL contains a login; set ETCD_STANDBY_USER in cluster.env instead"
                .to_owned());
        }
        let urls: Vec<&str> = urls.split(',').map(str::trim).collect();
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ":/.-_[]".contains(letter);
        // An invalid URL may have a password, so the error does not quote it.
        if urls.iter().any(|url| !url.contains("://") || !url.chars().all(is_plain)) {
            return Err("--standby-of: an entry is not a URL such as https://10.0.0.1:2379".to_owned());
        }
        if files[1].is_some() != files[2].is_some() {
            return Err("give both --standby-cert and --standby-key".to_owned());
        }
        Ok(Some(Self { urls: urls.join(","), files }))
    }
}

impl DirectoryUpdate {
    /// `own_ca` is the cluster's CA for clients.
    pub(super) fn follow(&mut self, source: &StandbySource, own_ca: &[u8]) -> Result {
        let mut added = "\n# The users come from the source. A password for root would lock out clients that have no user.\n\
                         ETCD_AUTH_ROOT_PASSWORD_FILE=\n\n# Remove these lines after `standby forget`.\n"
            .to_owned();
        writeln!(added, "ETCD_STANDBY_OF={}", source.urls).unwrap_or(());
        for (path, (_, variable, file)) in source.files.iter().zip(FILES) {
            let Some(path) = path else { continue };
            let text = clean_text(&fs::read_to_string(path).map_err(failed(path))?);
            if file == FILES[0].2 {
                let bundle = format!("{CLUSTER_FILES}/ca.crt");
                let own = self
                    .changes
                    .read_text(&bundle)?
                    .unwrap_or_else(|| String::from_utf8_lossy(own_ca).into_owned());
                if !own.contains(text.trim()) {
                    self.changes.replace(&bundle, format!("{}\n{}\n", own.trim_end(), text.trim()), PUBLIC);
                }
            }
            let name = format!("{CLUSTER_FILES}/{file}");
            if self.changes.read_text(&name)?.as_ref() != Some(&text) {
                self.changes.replace(&name, text, PRIVATE);
            }
            writeln!(added, "{variable}=/etc/etcd-rs/{file}").unwrap_or(());
        }
        let stored = self.changes.read_text(MEMBER_SETTINGS.source)?;
        let start = stored.clone().unwrap_or_else(|| self.plan.cluster_defaults());
        let assign = |text: String, assignment: &env_file::Assignment<'_>| {
            env_file::set(&text, assignment.name, assignment.introduction, Some(assignment.text))
        };
        let settings = env_file::assignments(&added).iter().fold(start, assign);
        if stored.as_ref() != Some(&settings) {
            self.changes.replace(MEMBER_SETTINGS.source, settings, PRIVATE);
        }
        Ok(())
    }
}
