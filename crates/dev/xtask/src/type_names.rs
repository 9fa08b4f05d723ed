//! A crate defines each type name once, so that a search for the name finds one type.
//!
//! Definitions are read as text, outside of tests, fuzz targets and generated code.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::tidy::File;

/// Reports each definition of a type whose name its crate has used before.
pub(crate) fn check(files: &[File], violations: &mut Vec<String>) {
    let mut first = BTreeMap::new();
    for file in files.iter().filter(|file| is_product(file)) {
        let Some(owner) = file.crate_name() else { continue };
        for (number, name) in definitions(&file.text) {
            match first.entry((owner, name)) {
                Entry::Vacant(vacant) => _ = vacant.insert(&file.path),
                Entry::Occupied(other) => {
                    let message = format!("{} also defines a type {name}: rename one of them", other.get());
                    violations.push(file.violation(number, &message));
                }
            }
        }
    }
}

/// Whether the file is a module of a library or program. Each test, example and file in `bin/` is its own crate.
fn is_product(file: &File) -> bool {
    let Some((_, module)) = file.path.split_once("/src/") else { return false };
    let is_apart = |name| ["bin", "tests", "testing", "fuzzing"].contains(&name);
    file.is_rust() && !module.trim_end_matches(".rs").split('/').any(is_apart)
}

/// The types that are defined before the tests, each with its line number.
fn definitions(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let code = text.lines().take_while(|line| *line != "mod tests {");
    code.enumerate().filter_map(|(number, line)| Some((number, defined_type(line)?)))
}

fn defined_type(line: &str) -> Option<&str> {
    let is_modifier = |word: &&str| ["pub", "unsafe"].contains(word) || word.starts_with("pub(");
    let mut words = line.split_whitespace().skip_while(is_modifier);
    match words.next()? {
        "struct" | "enum" | "union" | "trait" => {}
        // An indented alias is an associated type, whose name the trait prescribes.
        "type" if !line.starts_with(' ') => {}
        _ => return None,
    }
    let name = words.next()?.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    name.starts_with(char::is_uppercase).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The violations if a crate with the type `Answer` gets this file.
    fn violations(path: &str, text: &str) -> Vec<String> {
        let files = [("crates/compat/x/src/a.rs", "pub struct Answer {\n"), (path, text)];
        let mut violations = Vec::new();
        check(
            &files.map(|(path, text)| File { path: path.to_owned(), text: text.to_owned() }),
            &mut violations,
        );
        violations
    }

    #[test]
    fn a_second_definition_is_reported_with_both_files() {
        for text in [
            "enum Answer {",
            "pub(crate) type Answer<T> = T;",
            "    struct Answer(u8);",
            "trait Answer: Send {",
        ] {
            let found = violations("crates/compat/x/src/b/c.rs", text);
            assert!(
                found.len() == 1 && found[0].contains("c.rs:1: crates/compat/x/src/a.rs"),
                "{text}: {found:?}"
            );
        }
    }

    #[test]
    fn other_crates_tests_and_generated_code_may_repeat_a_name() {
        for path in
            ["y/src/a.rs", "x/tests/a.rs", "x/src/a/tests.rs", "x/src/testing.rs", "x/src/generated/a.rs"]
        {
            assert_eq!(violations(&format!("crates/compat/{path}"), "struct Answer;"), [""; 0], "{path}");
        }
    }

    #[test]
    fn only_definitions_of_the_same_name_count() {
        for text in [
            "    type Answer = u8;",
            "// struct Answer;",
            "struct Answers;",
            "mod tests {\n    struct Answer;",
        ] {
            assert_eq!(violations("crates/compat/x/src/b.rs", text), [""; 0], "{text}");
        }
    }
}
