//! Checks that every command and flag of etcdctl and etcdutl 3.7 exists and is parsed as there.
//! `tests/golden/etcd-3.7.tsv` lists them.

use ctl::command::{Command, Path, flags_of};
use ctl::flags::{self, Kind};

/// Finds a command by its full name.
fn command(root: &'static Command, name: &str) -> Option<Path> {
    let mut path = vec![root];
    for word in name.split(' ').filter(|word| *word != "*") {
        let here = path[path.len() - 1];
        path.push(here.children().iter().find(|child| child.name == word)?);
    }
    Some(path)
}

fn kind(name: &str) -> Option<Kind> {
    Some(match name {
        "bool" => Kind::Bool,
        "int" | "int64" => Kind::Int,
        "uint" | "uint64" => Kind::Uint,
        "duration" => Kind::Duration,
        "string" => Kind::String,
        "stringSlice" => Kind::List,
        _ => return None,
    })
}

/// The difference between a row of the list and our flags, if there is one.
fn complaint(root: &'static Command, [name, flag, default, kind_name]: [&str; 4]) -> Option<String> {
    let Some(path) = command(root, name) else { return Some("there is no such command".into()) };
    if flag.is_empty() {
        return None;
    }
    let flags = flags_of(&path);
    let found = match flag.strip_prefix("--") {
        Some(long) => flags.iter().find(|found| found.name == long),
        None => flags.iter().find(|found| found.short.is_some_and(|short| flag == format!("-{short}"))),
    };
    let Some(found) = found else { return Some("there is no such flag".into()) };
    if found.default != default {
        return Some(format!("the default is {:?}", found.default));
    }
    if Some(found.kind) != kind(kind_name) {
        return Some(format!("the kind is {:?}", found.kind));
    }
    // A switch takes a value only after an equals sign.
    let apart = (found.kind != Kind::Bool).then(|| vec![flag.into(), default.into()]);
    for args in apart.into_iter().chain([vec![format!("{flag}={default}").into_bytes()]]) {
        match flags::parse(&flags, &args) {
            Ok(parsed) if parsed.get(found.name) == Some(default) && parsed.positionals.is_empty() => {}
            parsed => return Some(format!("it is parsed as {parsed:?}")),
        }
    }
    None
}

#[test]
fn every_command_and_flag_of_etcd_exists_and_is_parsed() {
    let list = include_str!("../tests/golden/etcd-3.7.tsv");
    let programs = [("etcdctl", ctl::root_with(&crate::OFFLINE_SNAPSHOT)), ("etcdutl", &crate::ROOT)];
    let mut complaints = Vec::new();
    for row in list.lines().filter(|line| !line.starts_with('#')).skip(1) {
        let cells: Vec<&str> = row.split('\t').collect();
        let [program_name, name, flag, default, kind] = cells[..] else { panic!("five cells: {row}") };
        let (_, root) = programs.iter().find(|(name, _)| *name == program_name).unwrap();
        let complaint = complaint(root, [name, flag, default, kind]);
        complaints.extend(complaint.map(|complaint| format!("{program_name} {name} {flag}: {complaint}")));
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}
