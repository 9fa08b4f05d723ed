//! Updates the variables in a file of `NAME=VALUE` lines that the user may have edited.

use std::collections::BTreeMap;

/// The result of [`merge`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MergedFile {
    pub(super) text: String,
    /// The new assignments that were left out, because the user has changed or removed their variables.
    pub(super) conflicts: Vec<String>,
}

/// Applies to `current` the assignments that differ between the generated texts `old` and `new`.
pub(super) fn merge(current: &str, old: &str, new: &str) -> MergedFile {
    let mut lines: Vec<String> = current.split_inclusive('\n').map(str::to_owned).collect();
    let mut conflicts = Vec::new();
    // The comment and the empty line above an assignment.
    let mut introduction = String::new();
    for line in new.lines() {
        let Some(name) = variable(line) else {
            introduction += &format!("{line}\n");
            continue;
        };
        let introduction = std::mem::take(&mut introduction);
        let generated = old.lines().rfind(|line| variable(line) == Some(name));
        // The last assignment counts.
        let index = lines.iter().rposition(|line| variable(line) == Some(name));
        let found = index.map(|index| lines[index].trim());
        if generated == Some(line) || found == Some(line) {
            continue;
        }
        if found != generated {
            conflicts.push(line.to_owned());
        } else if let Some(index) = index {
            lines[index] = format!("{line}\n");
        } else {
            let line_end = if lines.last().is_some_and(|last| !last.ends_with('\n')) { "\n" } else { "" };
            lines.extend([format!("{line_end}{introduction}"), format!("{line}\n")]);
        }
    }
    MergedFile { text: lines.concat(), conflicts }
}

/// The assignment of each variable that differs between a file and its generated text; `None` for a removed one.
pub(super) fn edits(current: &str, generated: &str) -> BTreeMap<String, Option<String>> {
    // The last assignment counts.
    let assignments = |text: &str| -> BTreeMap<String, String> {
        text.lines().filter_map(|line| Some((variable(line)?.to_owned(), line.trim().to_owned()))).collect()
    };
    let (current, generated) = (assignments(current), assignments(generated));
    let edited =
        current.keys().chain(generated.keys()).filter(|name| current.get(*name) != generated.get(*name));
    edited.map(|name| (name.clone(), current.get(name).cloned())).collect()
}

/// Makes the [`edits`] of another file in a generated text.
pub(super) fn with_edits(generated: &str, edits: &BTreeMap<String, Option<String>>) -> String {
    let (mut text, mut added) = (String::new(), edits.clone());
    for line in generated.lines() {
        text += &match variable(line).and_then(|name| added.remove(name)) {
            None => format!("{line}\n"),
            Some(None) => format!("#{line}\n"),
            Some(Some(edited)) => format!("{edited}\n"),
        };
    }
    let added: String = added.into_values().flatten().map(|line| line + "\n").collect();
    if added.is_empty() { text } else { format!("{text}\n{added}") }
}

/// The variable that a line assigns.
fn variable(line: &str) -> Option<&str> {
    let line = line.trim_start();
    let name = line.strip_prefix("export ").unwrap_or(line).split_once('=')?.0.trim();
    let is_upper =
        name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
    (is_upper || ["http_proxy", "https_proxy", "no_proxy"].contains(&name)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "# About A.\nA=1\nB=1\n";

    fn merged(current: &str, new: &str) -> (String, String) {
        let MergedFile { text, conflicts } = merge(current, OLD, new);
        (text, conflicts.join(" "))
    }

    #[test]
    fn a_generated_value_changes_and_the_edits_around_it_stay() {
        let found = merged("# Mine.\r\nA=1\r\nB=7\r\nC=1", "# About A.\nA=2\nB=1\n");
        assert_eq!(found, ("# Mine.\r\nA=2\nB=7\r\nC=1".to_owned(), String::new()));
    }

    #[test]
    fn an_edited_overridden_or_removed_variable_is_a_conflict() {
        for current in ["A=7\n", "A=1\nA=7\n", "#A=1\n", ""] {
            assert_eq!(merged(current, "A=2\nB=1\n"), (current.to_owned(), "A=2".to_owned()));
        }
        assert_eq!(merged("A=2\n", "A=2\nB=1\n"), ("A=2\n".to_owned(), String::new()));
    }

    #[test]
    fn a_new_variable_is_appended_with_its_comment() {
        let found = merged("A=1\nB=7", "A=1\nB=1\n\n# About C.\nexport C=1\n");
        assert_eq!(found, ("A=1\nB=7\n\n# About C.\nexport C=1\n".to_owned(), String::new()));
    }
}
