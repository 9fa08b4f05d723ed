//! The command and the settings that the next start of a unit gets, from its files. The member may be stopped.
//!
//! This does not use the server's parser, because a setting that the server rejects may be the reason for a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use datadir::takeover::Store;

use super::unit_text::UnitText;
use crate::deployment::init::env_file;

type Variables = BTreeMap<String, String>;

/// Stands for the value of a specifier or a variable that only systemd knows.
const UNKNOWN: &str = "\u{fffd}";
const SET_BY_SYSTEMD: [&str; 9] = [
    "CACHE_DIRECTORY",
    "CONFIGURATION_DIRECTORY",
    "CREDENTIALS_DIRECTORY",
    "HOME",
    "LOGNAME",
    "LOGS_DIRECTORY",
    "RUNTIME_DIRECTORY",
    "STATE_DIRECTORY",
    "USER",
];

/// What the text of a unit refers to.
pub(super) struct UnitContext<'a> {
    pub(super) unit: &'a str,
    pub(super) host_name: &'a str,
    /// The variables of all units, as the lines of a file.
    pub(super) variables: &'a str,
    /// Reads the files that match a pattern. `None` if there is none.
    pub(super) read: &'a dyn Fn(&str) -> Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct UnitCommand {
    /// The file that has the `ExecStart`, and its value.
    pub(super) file: String,
    pub(super) line: String,
    /// The binary of etcd or etcd-rs. Empty if the command names neither.
    pub(super) binary: String,
    pub(super) args: Vec<String>,
    /// False if a wrapper, an unknown specifier, the home directory or a missing file may change the settings.
    pub(super) is_exact: bool,
    variables: Variables,
    /// By the names of their flags.
    settings: Variables,
    working_directory: PathBuf,
}

impl UnitCommand {
    pub(super) fn read(text: &UnitText, context: &UnitContext<'_>) -> Self {
        let (file, line) = text.values("ExecStart").pop().unwrap_or_default();
        let mut is_exact = true;
        let [commands, assignments, files, directories] =
            ["ExecStart", "Environment", "EnvironmentFile", "WorkingDirectory"].map(|directive| {
                let values = text.values(directive).into_iter();
                values.map(|(_, value)| context.with_specifiers(&value, &mut is_exact)).collect::<Vec<_>>()
            });
        let assignments = assignments.iter().flat_map(|line| split(line));
        let mut variables = Variables::from(SET_BY_SYSTEMD.map(|name| (name.to_owned(), UNKNOWN.to_owned())));
        variables.extend(env_file::values(context.variables));
        variables.extend(assignments.filter_map(|word| {
            word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        }));
        for pattern in &files {
            let found = (context.read)(pattern.trim_start_matches('-'));
            is_exact &= found.is_some() || pattern.starts_with('-');
            variables.extend(env_file::values(&found.unwrap_or_default()));
        }
        let command = commands.last().map_or("", |line| line.trim_start_matches(['-', '+', '!', ':']));
        let mut words = expand(split(command), &variables);
        let place = if words.first().is_some_and(|word| is_binary(word)) {
            0
        } else {
            is_exact = false;
            words = expand(words.iter().flat_map(|word| split(word)).collect(), &variables);
            words.iter().position(|word| word.starts_with('/') && is_binary(word)).unwrap_or(words.len())
        };
        let mut words = words.into_iter().skip(place);
        let binary = words.next().unwrap_or_default();
        let args: Vec<_> = words.collect();

        let working_directory =
            Path::new("/").join(directories.last().map_or("", |directory| directory.trim_start_matches('-')));
        is_exact &= working_directory != Path::new("/~")
            && !args.iter().any(|arg| arg.contains(UNKNOWN))
            && text.values("UnsetEnvironment").is_empty();
        let mut settings = settings(&args, &variables);
        if let Some(path) = settings.get("config-file").filter(|path| !path.is_empty()) {
            let found = (context.read)(&working_directory.join(path).to_string_lossy());
            let values = found.and_then(|text| config::flags::file_values(&text));
            is_exact &= values.is_some();
            settings = values.unwrap_or_default();
        }
        Self { file: file.to_owned(), line, binary, args, is_exact, variables, settings, working_directory }
    }

    pub(super) fn is_etcd_rs(&self) -> bool {
        self.binary.rsplit('/').next() == Some("etcd-rs")
    }

    /// The binary, where systemd looks for it.
    pub(super) fn path(&self) -> PathBuf {
        let places = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"]
            .map(|dir| Path::new(dir).join(&self.binary));
        places.into_iter().find(|path| path.is_file()).unwrap_or_else(|| self.binary.clone().into())
    }

    /// `None` without a takeover, and with an invalid target.
    pub(super) fn takeover_target(&self) -> Option<Store> {
        self.variables.get("ETCD_TAKEOVER_FROM")?;
        match self.variables.get("ETCD_TAKEOVER_TO").map_or("", String::as_str) {
            "" | "etcd-rs" => Some(Store::EtcdRs),
            other => (other == "etcd").then_some(Store::Etcd),
        }
    }

    /// The flags whose values differ from a running process's values. The bootstrap flags have no effect any more.
    pub(super) fn changes(&self, args: &[String], environment: &[(String, String)]) -> Vec<String> {
        let mut variables: Variables =
            environment.iter().filter(|(_, value)| !value.is_empty()).cloned().collect();
        let running = settings(args, &variables);
        // A wrapper may add any variable.
        if self.is_exact {
            variables.clear();
        }
        let known = self.variables.iter().filter(|(_, value)| !value.is_empty() && !value.contains(UNKNOWN));
        variables.extend(known.map(|(name, value)| (name.clone(), value.clone())));
        let next = settings(if self.is_exact { &self.args } else { args }, &variables);
        let matters = |flag: &&String| !flag.starts_with("initial-cluster") && !flag.starts_with("takeover-");
        let flags: BTreeSet<_> = running.keys().chain(next.keys()).filter(matters).collect();
        flags
            .into_iter()
            .filter(|name| running.get(*name) != next.get(*name))
            .map(|flag| format!("--{flag}"))
            .collect()
    }

    /// Why etcd-rs would not start with these settings, if they are certain. This changes the working directory.
    pub(super) fn refusal(&self) -> Option<String> {
        std::env::set_current_dir(&self.working_directory).ok().filter(|()| self.is_exact)?;
        let variables = self.variables.clone().into_iter().filter(|(name, _)| name.starts_with("ETCD_"));
        let error = config::flags::settings_from(&self.args, &Vec::from_iter(variables)).err()?;
        error.to_string().lines().next().map(str::to_owned)
    }

    pub(super) fn setting(&self, flag: &str) -> Option<&str> {
        self.settings.get(flag).map(|value| config::flags::bare(value)).filter(|value| !value.is_empty())
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        let default = format!("{}.etcd", self.setting("name").unwrap_or("default"));
        self.working_directory.join(self.setting("data-dir").unwrap_or(&default)).components().collect()
    }
}

/// A name such as `etcd-start.sh` may belong to a script, which `--version` might not keep from starting etcd.
fn is_binary(word: &str) -> bool {
    let name = word.rsplit('/').next().unwrap_or_default();
    let is_executable = || {
        let path = Path::new(word).canonicalize().ok().filter(|path| path.is_file())?;
        let mut start = [0; 4];
        std::fs::File::open(&path).and_then(|mut file| file.read_exact(&mut start)).ok()?;
        Some(path.file_name()?.to_str()?.starts_with("etcd") && start == *b"\x7fELF")
    };
    let version = name
        .strip_prefix("etcd")
        .map(|rest| rest.trim_start_matches(|letter| "-v.0123456789".contains(letter)));
    match word.starts_with('/').then(is_executable).flatten() {
        Some(is_executable) => is_executable,
        None => {
            !word.contains('=') && !Path::new(word).is_dir() && (name == "etcd-rs" || version == Some(""))
        }
    }
}

impl UnitContext<'_> {
    fn with_specifiers(&self, value: &str, is_exact: &mut bool) -> String {
        let stem = self.unit.trim_end_matches(".service");
        let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
        let machine_id =
            value.contains("%m").then(|| (self.read)("/etc/machine-id")).flatten().unwrap_or_default();
        let mut result = String::new();
        let mut letters = value.chars();
        while let Some(letter) = letters.next() {
            if letter != '%' {
                result.push(letter);
                continue;
            }
            result += match letters.next() {
                Some('%') | None => "%",
                Some('H') => self.host_name,
                Some('l') => self.host_name.split('.').next().unwrap_or_default(),
                Some('m') => machine_id.trim(),
                Some('n') => self.unit,
                Some('N') => stem,
                Some('p') => prefix,
                Some('i') => instance,
                Some('E') => "/etc",
                Some('S') => "/var/lib",
                Some('t') => "/run",
                Some(_) => {
                    *is_exact = false;
                    UNKNOWN
                }
            };
        }
        result
    }
}

/// Splits a line into words, and removes their quotes.
pub(super) fn split(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => {
                word.get_or_insert_default()
                    .extend(letters.next().map(|escaped| if escaped == 's' { ' ' } else { escaped }));
            }
            '"' | '\'' if quote.is_none_or(|open| open == letter) => {
                quote = quote.xor(Some(letter));
                word.get_or_insert_default();
            }
            _ if letter.is_whitespace() && quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.into_iter().chain(word).collect()
}

/// As in systemd, a whole word `$NAME` becomes any number of words, and `${NAME}` stays within its word.
fn expand(words: Vec<String>, variables: &Variables) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let expand_word = |word: String| {
        if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$', '('])) {
            return split(value(name));
        }
        let mut result = String::new();
        let mut rest = &*word;
        while let Some((before, after)) = rest.split_once('$') {
            let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
            result.extend([before, braced.map_or("$", |(name, _)| value(name))]);
            rest = braced.map_or_else(|| after.strip_prefix('$').unwrap_or(after), |(_, rest)| rest);
        }
        vec![result + rest]
    };
    words.into_iter().flat_map(expand_word).collect()
}

fn settings(args: &[String], variables: &Variables) -> Variables {
    let flag = |variable: &str| Some(variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"));
    let mut settings: Variables =
        variables.iter().filter_map(|(name, value)| Some((flag(name)?, value.clone()))).collect();
    for (index, arg) in args.iter().enumerate().filter(|(_, arg)| arg.starts_with('-')) {
        let next = args.get(index + 1).map_or("", String::as_str);
        let (name, value) = arg.split_once('=').unwrap_or((arg, next));
        settings.insert(name.trim_start_matches('-').to_owned(), value.to_owned());
    }
    settings
}

/// Reads a text as a unit, and as each file that the unit names.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode(text: &str) {
    let read = |_: &str| Some(text.to_owned());
    let context = UnitContext { unit: "etcd@a.service", host_name: "a", variables: text, read: &read };
    let unit = UnitText::parse(text).with("a.conf", String::new(), String::new());
    let command = UnitCommand::read(&unit, &context);
    drop((command.data_dir(), command.changes(&[], &[])));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(text: &UnitText) -> UnitCommand {
        let read = |path: &str| match path {
            "/etc/default/etcd" => {
                Some("ETCD_DATA_DIR=/file\nARGS=\"--a --data-dir /args\"\nB='b c'".to_owned())
            }
            "/etc/machine-id" => Some("abc\n".to_owned()),
            "/etc/etcd.yml" => Some("{\"name\": yaml, data-dir: '/yaml/'}".to_owned()),
            _ => None,
        };
        let context = UnitContext {
            unit: "etcd@main.service",
            host_name: "db.example",
            variables: "ETCD_SHARED=1",
            read: &read,
        };
        UnitCommand::read(text, &context)
    }

    #[test]
    fn the_data_directory_is_the_one_that_the_next_start_gets() {
        let file =
            "EnvironmentFile=-/etc/default/%p\nEnvironmentFile=-/missing\nEnvironment=ETCD_DATA_DIR=/unit\n";
        for (unit, expected, is_exact) in [
            ("ExecStart=/bin/etcd-rs".to_owned(), "/default.etcd", true),
            (
                "WorkingDirectory=%S/e\nEnvironment=A=b \"ETCD_NAME=%l\"\nExecStart=-etcd".to_owned(),
                "/var/lib/e/db.etcd",
                true,
            ),
            (format!("{file}ExecStart=/opt/etcd-v3.5.1"), "/file", true),
            (format!("{file}EnvironmentFile=\nExecStart=/bin/etcd"), "/unit", true),
            (format!("{file}ExecStart=/bin/etcd $ARGS $NONE"), "/args", true),
            (
                format!("{file}ExecStart=/bin/etcd \\\n# --data-dir=/no \\\n -data-dir=\"/${{B}}/%i $$\""),
                "/b c/main $",
                true,
            ),
            (format!("{file}ExecStart=/bin/etcd --config-file %E/etcd.yml"), "/yaml", true),
            (
                format!("{file}ExecStart=/bin/sh -c \"N=$(nproc) /bin/etcd --data-dir=\\\"/${{B}}\\\"\""),
                "/b c",
                false,
            ),
            (format!("{file}ExecStart=/opt/etcd-start.sh --data-dir=/no"), "/file", false),
            (format!("{file}ExecStart=/bin/etcd --name=%m"), "/file", true),
            (format!("{file}ExecStart=/bin/etcd --name=%b"), "/file", false),
            (format!("{file}ExecStart=/bin/etcd --key-file=${{HOME}}/a"), "/file", false),
            ("WorkingDirectory=~\nExecStart=/bin/etcd".to_owned(), "/~/default.etcd", false),
            ("EnvironmentFile=/run/generated\nExecStart=/bin/etcd".to_owned(), "/default.etcd", false),
        ] {
            let command = command(&UnitText::parse(&unit));
            assert_eq!((command.data_dir().to_str(), command.is_exact), (Some(expected), is_exact), "{unit}");
        }
    }

    #[test]
    fn a_changed_flag_or_variable_is_named_unless_it_only_bootstraps() {
        let unit = "Environment=ETCD_NAME=a ETCD_TAKEOVER_TO=etcd\nExecStart=/bin/etcd --data-dir /d --initial-cluster=x";
        let command = command(&UnitText::parse(unit));
        let changes = |args: &str, name: &str| {
            let environment = [("ETCD_NAME", name), ("ETCD_SHARED", "1"), ("ETCD_EMPTY", "")]
                .map(|(a, b)| (a.into(), b.into()));
            command.changes(&split(args), &environment)
        };
        assert_eq!(changes("--data-dir=/d --initial-cluster=y", "a"), [""; 0]);
        assert_eq!(changes("--data-dir=/d", "b"), ["--name"]);
        assert_eq!(changes("--data-dir=/e --cert-file=c", "a"), ["--cert-file", "--data-dir"]);
    }

    #[test]
    fn a_removed_variable_is_a_change_but_a_value_that_only_systemd_knows_is_none() {
        let changes = |unit: &str| {
            let environment = [("ETCD_NAME", "abc"), ("ETCD_SHARED", "1")].map(|(a, b)| (a.into(), b.into()));
            command(&UnitText::parse(&format!("{unit}\nExecStart=/bin/etcd"))).changes(&[], &environment)
        };
        assert_eq!(changes(""), ["--name"]);
        assert_eq!(
            [changes("Environment=ETCD_NAME=%m"), changes("Environment=ETCD_NAME=%b")].concat(),
            [""; 0]
        );
    }

    #[test]
    fn drop_ins_count_in_the_order_of_their_names() {
        let start = |name: &str| format!("ExecStart=\nExecStart=/bin/etcd --name={name}\n");
        let text = format!("# /u/e.service\n{}\n# /u/e.service.d/b.conf\n{}", start("unit"), start("b"));
        let text = UnitText::parse(&text);
        let with = |name: &str| text.clone().with(name, name.to_owned(), start(name));
        for (text, file, name) in [
            (text.clone().without("b.conf"), "/u/e.service", "unit"),
            (with("a.conf"), "/u/e.service.d/b.conf", "b"),
            (with("c.conf"), "c.conf", "c.conf"),
        ] {
            let command = command(&text);
            assert_eq!((&*command.file, command.setting("name")), (file, Some(name)));
        }
    }
}
