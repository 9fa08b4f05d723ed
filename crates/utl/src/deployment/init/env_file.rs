//! Reads and updates a file of `NAME=VALUE` lines, in the syntax of systemd's `EnvironmentFile`.

use std::collections::BTreeMap;
use std::ops::Range;

use super::checksum;

/// The checksum of each variable's value. It tells an edit from a derived value, and reveals no secret.
pub(super) type Checksums = BTreeMap<String, String>;

#[derive(Debug)]
pub(crate) struct Assignment<'a> {
    pub(crate) name: &'a str,
    pub(crate) value: String,
    /// The comments and empty lines above the assignment.
    pub(super) introduction: &'a str,
    /// The assignment as it is written, without its line end.
    pub(super) text: &'a str,
    /// The number of its first line.
    pub(super) line: usize,
    /// Whether the value has what looks like a comment. systemd knows only comments that have their own line.
    pub(super) has_comment: bool,
    /// Its place in the file, with the line end.
    span: Range<usize>,
}

/// The result of [`merge`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MergedFile {
    pub(super) text: String,
    /// The variables that did not get their new derived value, because the user has changed or removed them.
    pub(super) conflicts: Vec<String>,
}

/// All assignments in their order. A line may begin with `export`, which only a shell understands.
/// A line ends with LF, CRLF or CR.
pub(crate) fn assignments(text: &str) -> Vec<Assignment<'_>> {
    let mut found = Vec::new();
    let mut start = 0;
    let mut previous = 0;
    while let Some(line) = text[start..].split_inclusive(['\r', '\n']).next() {
        let name = line.split_once('=').map(|(before, _)| (before.len(), variable(before)));
        let Some((equals, Some(name))) = name else {
            start += line.len();
            continue;
        };
        let (value, length, has_comment) = read_value(&text[start + equals + 1..]);
        let span = start..start + equals + 1 + length;
        let line = text[..start].matches('\n').count() + 1;
        let introduction = &text[previous..start];
        let text = text[span.clone()].trim();
        start = span.end;
        previous = span.end;
        found.push(Assignment { name, value, introduction, text, line, has_comment, span });
    }
    found
}

/// The variables that a service gets from a file. An empty variable counts as missing.
pub(crate) fn values(text: &str) -> BTreeMap<String, String> {
    let read = assignments(text).into_iter().filter(|assignment| !assignment.text.starts_with("export"));
    let mut values: BTreeMap<_, _> =
        read.map(|assignment| (assignment.name.to_owned(), assignment.value)).collect();
    values.retain(|_, value| !value.is_empty());
    values
}

/// An empty variable has an empty checksum.
pub(super) fn checksums(text: &str) -> Checksums {
    let of = |value: &str| if value.is_empty() { String::new() } else { checksum(value.as_bytes()) };
    assignments(text).iter().map(|assignment| (assignment.name.to_owned(), of(&assignment.value))).collect()
}

/// The checksum of a variable; empty if the variable is empty or missing.
pub(super) fn checksum_in<'a>(checksums: &'a Checksums, name: &str) -> &'a str {
    checksums.get(name).map_or("", String::as_str)
}

/// Fails for a line that systemd would ignore, and for a value that would swallow the lines after it.
pub(super) fn check(text: &str) -> Result<(), String> {
    let extended = format!("{text}\nEND=\n");
    let found = assignments(&extended);
    let number = |offset: usize| extended[..offset].matches('\n').count() + 1;
    for assignment in &found {
        let is_ignored = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with(['#', ';']);
        if let Some(index) = assignment.introduction.lines().position(is_ignored) {
            let line = number(assignment.span.start - assignment.introduction.len()) + index;
            return Err(format!("line {line} is neither NAME=VALUE nor a comment"));
        }
    }
    match found.last().filter(|last| last.span.start <= text.len()) {
        Some(last) => Err(format!("the value in line {} does not end", number(last.span.start))),
        None => Ok(()),
    }
}

/// Replaces the assignments of a variable by one, or by none. A new variable is appended with its introduction.
pub(crate) fn set(text: &str, name: &str, introduction: &str, assignment: Option<&str>) -> String {
    let mut result = text.to_owned();
    let mut rest = assignment.map(|line| format!("{line}\n"));
    for earlier in assignments(text).into_iter().rev().filter(|assignment| assignment.name == name) {
        result.replace_range(earlier.span, &rest.take().unwrap_or_default());
    }
    if let Some(line) = rest {
        let line_end = if result.is_empty() || result.ends_with('\n') { "" } else { "\n" };
        result = format!("{result}{line_end}{introduction}{line}");
    }
    result
}

/// Applies to `current` what has changed between the derived variables `old` and the derived text `new`.
pub(super) fn merge(current: &str, old: &Checksums, new: &str) -> MergedFile {
    let found = checksums(current);
    let wanted = checksums(new);
    let written = assignments(new);
    let added = written.iter().map(|assignment| assignment.name);
    let removed = old.keys().map(String::as_str).filter(|name| !wanted.contains_key(*name));
    let mut merged = MergedFile { text: current.to_owned(), conflicts: Vec::new() };
    for name in added.chain(removed) {
        let [found, old, wanted] = [&found, old, &wanted].map(|checksums| checksum_in(checksums, name));
        if old == wanted || found == wanted {
            continue;
        }
        let last = written.iter().rfind(|assignment| assignment.name == name);
        let text =
            set(&merged.text, name, last.map_or("", |last| last.introduction), last.map(|last| last.text));
        // An open quote at the end of the file swallows an appended line.
        if found == old && checksum_in(&checksums(&text), name) == wanted {
            merged.text = text;
        } else {
            merged.conflicts.push(name.to_owned());
        }
    }
    merged
}

/// The variable that the text before an equals sign names.
fn variable(before: &str) -> Option<&str> {
    let name = before.trim();
    let name = name.strip_prefix("export ").map_or(name, str::trim_start);
    let is_valid = name.starts_with(|letter: char| !letter.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid.then_some(name)
}

/// The value at the start of a text, its length there with the line end, and whether it has what looks like a comment.
fn read_value(text: &str) -> (String, usize, bool) {
    let mut value = String::new();
    let mut letters = text.chars();
    // Quotes count only before the first unquoted letter. Blanks count only between unquoted letters.
    let mut quote = None;
    let mut blanks = None::<String>;
    let mut follows_gap = false;
    let mut has_comment = false;
    while let Some(letter) = letters.next() {
        let precedes_blank = quote.is_none() && letters.as_str().starts_with([' ', '\t']);
        has_comment |= (follows_gap || precedes_blank) && ['#', ';'].contains(&letter);
        follows_gap = quote.map_or([' ', '\t'].contains(&letter), |open| letter == open);
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (Some('"'), '\\') => match letters.next() {
                None | Some('\n') => {}
                Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            (Some(_), _) => value.push(letter),
            (None, '\r') if letters.as_str().starts_with('\n') => {}
            (None, '\r' | '\n') => break,
            (None, '"' | '\'') if blanks.is_none() => quote = Some(letter),
            (None, ' ' | '\t') => blanks.iter_mut().for_each(|blanks| blanks.push(letter)),
            (None, _) => {
                value.extend(blanks.replace(String::new()));
                value.extend(if letter == '\\' {
                    letters.next().filter(|next| !['\r', '\n'].contains(next))
                } else {
                    Some(letter)
                });
            }
        }
    }
    (value, text.len() - letters.as_str().len(), has_comment)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "# About A.\nA=1\nB=1\n";

    fn merged(current: &str, new: &str) -> (String, String) {
        let MergedFile { text, conflicts } = merge(current, &checksums(OLD), new);
        (text, conflicts.join(" "))
    }

    /// The value that `bucket.awk` exports to a shell.
    fn exported(shell: &str, text: &str) -> String {
        let script = r#"eval "$(printf %s "$2" | LC_ALL=C awk "$1")"; printenv AWS_A"#;
        let mut command = std::process::Command::new(shell);
        command.args(["-ec", script, shell, include_str!("scripts/bucket.awk"), text]).env_remove("AWS_A");
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    }

    #[test]
    fn this_parser_and_bucket_awk_read_the_values_that_systemd_reads() {
        for (text, value) in [
            ("AWS_A=plain\r\n", "plain"),
            // Regression: with CR alone as the line end, the whole file was one comment.
            ("# About A.\rAWS_A=first\rAWS_A=a\\\rb \r;AWS_A=no\r", "ab"),
            ("AWS_A='a\rb'\r#\r", "a\rb"),
            ("AWS_A=a\\\r\nb\r\n", "a"),
            ("AWS_A=pa$word&true;`id` # 'a' ", "pa$word&true;`id` # 'a'"),
            (" AWS_A = \"$(id) \\\" \\n\"\r\n", "$(id) \" \\n"),
            ("AWS_A='a\\\nAWS_B=b'\"'\"\n", "a\\\nAWS_B=b'"),
            ("AWS_A=a\\ b\\\nc\n#AWS_A=no\n;AWS_A=no\n", "a bc"),
            ("AWS_A=first\nexit 1\nPATH=\nAWS_$(exit)=1\nAWS_A='open\n", "open\n"),
        ] {
            assert_eq!(values(text), [("AWS_A".to_owned(), value.to_owned())].into(), "{text:?}");
            for shell in ["sh", "bash"] {
                assert_eq!(exported(shell, text), format!("{value}\n"), "{shell}: {text:?}");
            }
        }
        // systemd ignores such a line. `install` removes the word from the credentials, as `bucket.awk` does.
        assert_eq!(values("export AWS_A=1"), BTreeMap::new());
        assert_eq!(exported("sh", "export AWS_A=1"), "1\n");
        assert_eq!(exported("sh", "# About A.\rexport AWS_A=1\r"), "1\n");
    }

    #[test]
    fn an_ignored_line_or_an_open_value_is_an_error() {
        for text in ["", "A=1", "# A: 1\r\n\r\n ; B\nexport A='1\n2'\n", "A=1\\\n"] {
            assert_eq!(check(text), Ok(()), "{text:?}");
        }
        for text in ["A=1\nB: 1", "\n=======\nA=1\n", "A=1\nB='1\nC=1\n", "A=1\nB=\\"] {
            assert!(check(text).unwrap_err().contains("line 2 "), "{text:?}");
        }
    }

    #[test]
    fn only_an_unquoted_sign_beside_a_blank_or_after_a_quote_looks_like_a_comment() {
        for text in [
            "A=1 # a",
            "A=1\t#a",
            "A='1' # a",
            "A= # a",
            "A=1 ; a",
            "A=1; a",
            "A=1# a",
            "A='1'#a",
            "A=\"1\";",
        ] {
            assert!(assignments(text)[0].has_comment, "{text:?}");
        }
        for text in
            ["A=1#a", "A=#a", "A='1 # a'", "A=\"1 # a\"", "A=1\\ #a", "A=1 \n# a", "A=1 \r# a", "A=a;b;"]
        {
            assert!(!assignments(text)[0].has_comment, "{text:?}");
        }
    }

    #[test]
    fn a_derived_value_changes_and_the_edits_around_it_stay() {
        let found = merged("# Mine.\r\nA='1'\r\nB=7\r\nC=1", "# About A.\nA=2\nB=1\n");
        assert_eq!(found, ("# Mine.\r\nA=2\nB=7\r\nC=1".to_owned(), String::new()));
        assert_eq!(merged("# Mine.\rA=1\rB=7\r", "A=2\nB=1\n").0, "# Mine.\rA=2\nB=7\r");
        assert_eq!(merged("A=0\nB=1\nA=1\n", "B=1\n").0, "B=1\n");
    }

    #[test]
    fn an_edited_overridden_or_removed_variable_is_a_conflict() {
        for current in ["A=7\n", "A=1\nA=7\n", "#A=1\n", ""] {
            assert_eq!(merged(current, "A=2\nB=1\n"), (current.to_owned(), "A".to_owned()));
        }
        assert_eq!(merged("A=2\n", "A=2\nB=1\n"), ("A=2\n".to_owned(), String::new()));
    }

    #[test]
    fn a_new_variable_is_appended_with_its_comment() {
        let found = merged("A=1\nB=7", "A=1\nB=1\n\n# About C.\nexport C=1\n");
        assert_eq!(found, ("A=1\nB=7\n\n# About C.\nexport C=1\n".to_owned(), String::new()));
    }
}
