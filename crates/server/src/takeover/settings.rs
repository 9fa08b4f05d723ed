//! The variables of a takeover. They also count beside a configuration file, because the image sets them.

use std::path::PathBuf;
use std::time::Duration;

use config::flags::{TAKEOVER_VARIABLES, bare, file_values, go_duration, variable_name};
use datadir::takeover::Store;

/// The default delay. It outlasts the time in which an upgrade tool puts the old image back.
const DELAY: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The path of etcd.
    pub(super) etcd: PathBuf,
    /// How long all members must be ready before a takeover.
    pub(super) delay: Duration,
    /// The program that is to serve. The error is an obstacle: an invalid variable changes nothing.
    pub(super) target: Result<Store, String>,
    /// Whether the operator has named the target. Some takeovers need that consent.
    pub(super) is_explicit: bool,
}

impl Settings {
    /// `None` without `ETCD_TAKEOVER_FROM`.
    pub(super) fn of_process() -> Option<Self> {
        let value = |name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
        Self::parse(TAKEOVER_VARIABLES.map(|name| value(name).unwrap_or_default()))
    }

    fn parse(values: [String; 3]) -> Option<Self> {
        let [etcd, delay, target] = values.each_ref().map(|value| bare(value));
        let is_explicit = !target.is_empty();
        let target = match target {
            "" | "etcd-rs" => Ok(Store::EtcdRs),
            "etcd" => Ok(Store::Etcd),
            _ => Err("ETCD_TAKEOVER_TO is invalid. Set it to etcd-rs or etcd".to_owned()),
        };
        let (delay, target) = match if delay.is_empty() { Ok(DELAY) } else { go_duration(delay) } {
            Ok(delay) => (delay, target),
            Err(_) => (
                DELAY,
                Err("ETCD_TAKEOVER_DELAY is invalid. Set a duration with its unit, such as 10m".to_owned()),
            ),
        };
        (!etcd.is_empty()).then(|| Self { etcd: etcd.into(), delay, target, is_explicit })
    }
}

pub(super) fn arguments() -> Vec<String> {
    std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect()
}

/// The values of a flag in the arguments, the variables and the configuration file, even if other settings are invalid.
pub(super) fn named_values(flag: &str) -> Vec<String> {
    let args = arguments();
    let all = |flag: &str| Vec::from_iter(flag_values(&args, flag).chain(std::env::var(variable_name(flag))));
    let in_file = |file: String| file_values(&std::fs::read_to_string(file).ok()?)?.remove(flag);
    all(flag).into_iter().chain(all("config-file").into_iter().filter_map(in_file)).collect()
}

/// The configuration file that etcd reads.
pub(super) fn config_file() -> Option<String> {
    let flag = flag_values(&arguments(), "config-file").last().filter(|path| !path.is_empty());
    flag.or_else(|| std::env::var(variable_name("config-file")).ok()).filter(|path| !path.is_empty())
}

fn flag_values<'a>(args: &'a [String], flag: &'a str) -> impl Iterator<Item = String> + 'a {
    args.iter().enumerate().filter_map(move |(at, arg)| {
        match arg.strip_prefix('-')?.trim_start_matches('-').strip_prefix(flag)? {
            "" => args.get(at + 1).cloned(),
            rest => rest.strip_prefix('=').map(str::to_owned),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_found_in_each_form() {
        let args = ["--data-dir=a", "-data-dir", "b", "--data-dirs=c", "data-dir=d", "--data-dir"]
            .map(str::to_owned);
        assert_eq!(flag_values(&args, "data-dir").collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn an_invalid_variable_selects_no_program() {
        let parse = |values: [&str; 3]| {
            Settings::parse(values.map(str::to_owned)).map(|settings| (settings.delay, settings.target.ok()))
        };
        assert_eq!(parse(["", "1s", "etcd"]), None);
        assert_eq!(parse(["/etcd", "", ""]), Some((DELAY, Some(Store::EtcdRs))));
        assert_eq!(parse(["/etcd", "5s", "etcd"]), Some((Duration::from_secs(5), Some(Store::Etcd))));
        assert_eq!(parse(["/etcd", "", "Etcd"]), Some((DELAY, None)));
        assert_eq!(parse(["/etcd", "10", ""]), Some((DELAY, None)));
    }
}
