//! The folders of the server and of raftlog: each uses only those below it, and modules form no circles across a folder.
//!
//! Imports are read as text: `crate::` and `super::` paths outside of tests.

use std::collections::{BTreeMap, BTreeSet};

use crate::tidy::File;

/// The sources of each checked crate, and its top folders and files, lowest first. Its `lib.rs` says what each does.
const CRATES: [(&str, &[&str]); 2] = [("crates/server/src/", SERVER), ("crates/raftlog/src/", RAFTLOG)];

const RAFTLOG: &[&str] = &[
    "sync",
    "ticks",
    "pauses",
    "metrics",
    "application",
    "error",
    "failure",
    "dial",
    "config",
    "types",
    "apply_queue",
    "log_store",
    "state_machine",
    "raft",
    "disk_space",
    "network",
    "leader",
    "writes",
    "reads",
    "service",
    "node",
    "replica",
    "rolling_upgrade",
];

const SERVER: &[&str] = &[
    "error",
    "clock",
    "counter",
    "spans",
    "admission",
    "grpc",
    "transport",
    "propose",
    "watch_hub",
    "audit",
    "member",
    "cluster",
    "apply",
    "maintenance",
    "migrate",
    "standby",
    "services",
    "http",
    "startup",
    "takeover",
    "program",
];

/// A module's path, and the paths of modules that it names.
type Imports = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

pub(crate) fn check(files: &[File], violations: &mut Vec<String>) {
    for (source, layers) in CRATES {
        check_crate(source, layers, files, violations);
    }
}

fn check_crate(source: &str, layers: &[&str], files: &[File], violations: &mut Vec<String>) {
    let imports = imports(source, files);
    let layer = |module: &[String]| layers.iter().position(|layer| *layer == module[0]);
    for (module, used) in &imports {
        let Some(own) = layer(module) else {
            violations.push(format!("{source}{}: say in `layers.rs` what may use it", module.join("/")));
            continue;
        };
        for above in used.iter().filter(|used| layer(used).is_some_and(|layer| layer > own)) {
            violations.push(format!(
                "{source}{}.rs: {} is above {} and must not be used here",
                module.join("/"),
                above.join("::"),
                module[0]
            ));
        }
    }
    for circle in circles(&imports) {
        let names: Vec<String> = circle.iter().map(|module| module.join("::")).collect();
        violations.push(format!("{source}: a circle of imports: {}", names.join(", ")));
    }
}

fn imports(source: &str, files: &[File]) -> Imports {
    let modules: BTreeMap<Vec<String>, &File> =
        files.iter().filter_map(|file| Some((module(source, &file.path)?, file))).collect();
    let of = |module: &[String], file: &File| {
        let named = paths(code(&file.text), module);
        let modules = named.iter().filter_map(|path| {
            (1..=path.len()).rev().map(|length| &path[..length]).find(|path| modules.contains_key(*path))
        });
        modules.filter(|used| *used != module).map(<[String]>::to_vec).collect()
    };
    modules.iter().map(|(module, file)| (module.clone(), of(module, file))).collect()
}

/// The module that a file holds, if it is in `source` and not for tests or fuzzers alone.
fn module(source: &str, path: &str) -> Option<Vec<String>> {
    let module: Vec<String> =
        path.strip_prefix(source)?.strip_suffix(".rs")?.split('/').map(str::to_owned).collect();
    let is_for_tests = |name: &String| ["tests", "testing", "fuzzing"].contains(&name.as_str());
    (!module.iter().any(is_for_tests) && !["lib", "main"].contains(&module[0].as_str())).then_some(module)
}

/// The text before the tests.
fn code(text: &str) -> &str {
    text.split_once("\n#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code)
}

/// All paths in `text` that begin with `crate` or `super`, seen from `module`, without that beginning.
fn paths(text: &str, module: &[String]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for line in text.split('\n').filter(|line| !line.trim_start().starts_with("//")) {
        for (at, _) in line.match_indices("crate::").chain(line.match_indices("super::")) {
            let is_word = line[..at]
                .ends_with(|before: char| before.is_alphanumeric() || before == '_' || before == ':');
            if is_word {
                continue;
            }
            // A list may go on over several lines.
            let start = line.as_ptr() as usize - text.as_ptr() as usize + at;
            let mut rest = &text[start..];
            let mut base = module.to_vec();
            if let Some(after) = rest.strip_prefix("crate::") {
                rest = after;
                base = Vec::new();
            }
            while let Some(after) = rest.strip_prefix("super::") {
                base.pop();
                rest = after;
            }
            tree(rest, &base, &mut found);
        }
    }
    found
}

/// Adds the paths of one import, `a::{b, c::d}`, below `base`; returns what follows it.
fn tree<'a>(mut text: &'a str, base: &[String], found: &mut Vec<Vec<String>>) -> &'a str {
    let mut path = base.to_vec();
    loop {
        if let Some(list) = text.strip_prefix('{') {
            text = list.trim_start();
            while !text.is_empty() && !text.starts_with('}') {
                let rest = tree(text, &path, found);
                // What is no name ends the list: nothing can be made of it.
                if rest.len() == text.len() {
                    return "";
                }
                text = rest.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            }
            return text.strip_prefix('}').unwrap_or_default();
        }
        let end = text.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '*').unwrap_or(text.len());
        path.push(text[..end].to_owned());
        text = &text[end..];
        match text.strip_prefix("::") {
            Some(rest) => text = rest,
            None => break,
        }
    }
    found.push(path);
    text.strip_prefix(" as ")
        .map_or(text, |renamed| renamed.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_'))
}

/// Modules that import each other in a circle, unless they are a module and its children.
fn circles(imports: &Imports) -> Vec<Vec<&Vec<String>>> {
    let reached: BTreeMap<&Vec<String>, BTreeSet<&Vec<String>>> =
        imports.keys().map(|module| (module, reach(imports, module))).collect();
    let mut circles = BTreeSet::new();
    for (module, reached_from) in &reached {
        let circle: Vec<&Vec<String>> =
            reached_from.iter().copied().filter(|other| reached[*other].contains(module)).collect();
        let parent = circle.iter().min_by_key(|module| module.len()).map(|shortest| shortest.as_slice());
        let family = |parent: &[String]| {
            circle.iter().all(|module| *module == parent || module[..module.len() - 1] == *parent)
        };
        let is_family = parent.is_none_or(|top| family(top) || family(&top[..top.len() - 1]));
        if !is_family {
            circles.insert(circle);
        }
    }
    circles.into_iter().collect()
}

/// Every module that `from` uses, directly or by way of others.
fn reach<'a>(imports: &'a Imports, from: &Vec<String>) -> BTreeSet<&'a Vec<String>> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        let used = imports.get(module).into_iter().flatten();
        next.extend(used.filter(|used| reached.insert(*used)).collect::<Vec<_>>());
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(path, text): &(&str, &str)| File {
            path: format!("crates/server/src/{path}"),
            text: (*text).to_owned(),
        };
        let files: Vec<File> = files.iter().map(file).collect();
        let mut violations = Vec::new();
        check(&files, &mut violations);
        violations
    }

    #[test]
    fn an_import_from_a_higher_folder_is_found() {
        let files = [
            ("transport.rs", ""),
            ("transport/serve.rs", "use crate::{error::Error, http::{self, answer}};\n"),
            ("http.rs", ""),
        ];
        let found = violations(&files);
        assert!(found.len() == 1 && found[0].contains("http is above transport"), "{found:?}");
        let files = [("transport.rs", ""), ("http.rs", "fn a() { crate::transport::b(); }\n")];
        assert_eq!(violations(&files), Vec::<String>::new());
    }

    #[test]
    fn tests_and_comments_may_name_any_folder() {
        let text = "// crate::http\nfn a() {}\n\n#[cfg(test)]\nmod tests {\n    use crate::http::b;\n}\n";
        assert_eq!(violations(&[("transport.rs", text), ("http.rs", "")]), Vec::<String>::new());
    }

    #[test]
    fn a_circle_is_found_unless_it_is_a_module_with_its_children() {
        let family = [
            ("member.rs", "use crate::member::a::A;\n"),
            ("member/a.rs", "use super::b::B;\n"),
            ("member/b.rs", "use super::State;\n"),
        ];
        assert_eq!(violations(&family), Vec::<String>::new());
        let strangers =
            [("member/a/x.rs", "use crate::member::b::B;\n"), ("member/b.rs", "use super::a::x::X;\n")];
        let found = violations(&strangers);
        assert!(found.len() == 1 && found[0].contains("member::a::x, member::b"), "{found:?}");
    }

    #[test]
    fn a_folder_without_a_place_is_found() {
        assert_eq!(violations(&[("brand_new.rs", "")]).len(), 1);
    }
}
