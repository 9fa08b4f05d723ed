//! Masks the parts of an output that differ between runs: IDs, times, sizes and paths.

/// Returns the output as text, with the `hidden` strings and everything that looks like an ID, a time or a
/// size masked. If it is not printable text, bytes other than ASCII and newlines appear as `{hex}`.
pub(crate) fn mask(said: &[u8], hidden: &[(String, &'static str)]) -> String {
    let mut text = visible(said);
    for (what, mask) in hidden {
        text = text.replace(what, mask);
    }
    text.split_inclusive('\n').map(line).collect()
}

fn visible(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') => text.to_owned(),
        _ => bytes
            .iter()
            .map(|&byte| match byte {
                b'\n' | b' '..=b'~' => char::from(byte).to_string(),
                _ => format!("{{{byte:02x}}}"),
            })
            .collect(),
    }
}

fn line(line: &str) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for c in line.chars() {
        if c.is_ascii_alphanumeric() || c == '.' || c == 'µ' {
            word.push(c);
            continue;
        }
        push(&mut masked, &std::mem::take(&mut word));
        masked.push(c);
    }
    push(&mut masked, &word);
    for name in NUMBERS {
        masked = masked_after(&masked, name);
    }
    for unit in [" B", " kB", " MB", " GB"] {
        masked = masked_before(&masked, unit, "<size>");
    }
    let masked = masked_before(&masked, "%", "<percentage>");
    if masked.starts_with(['+', '|', '┌', '├', '└', '│']) {
        return even(&masked);
    }
    if masked.starts_with("<endpoint>, ") || masked.starts_with("http://<endpoint>, ") {
        return cells(&masked);
    }
    // An ID may be padded with spaces.
    masked.replace("Member  <id>", "Member <id>").replace("cluster  <id>", "cluster <id>")
}

/// Names that precede variable numbers.
const NUMBERS: &[&str] = &[
    "\"dbSize\":",
    "\"dbSizeInUse\":",
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    "\"hash\":",
    "\"DBSize\" : ",
    "\"DBSizeInUse\" : ",
    "\"RaftIndex\" : ",
    "\"RaftAppliedIndex\" : ",
    "\"Hash\" : ",
    "remaining(",
    "\"TTL\" : ",
    "\"ttl\":",
];

fn push(masked: &mut String, word: &str) {
    // A full stop at the end of a sentence is not part of a number.
    let core = word.trim_end_matches('.');
    masked.push_str(match core {
        core if is_id(core) => "<id>",
        core if is_time(core) => "<time>",
        core => core,
    });
    masked.push_str(&word[core.len()..]);
}

/// IDs are random 64-bit numbers, and rarely shorter than this.
fn is_id(word: &str) -> bool {
    let decimal = word.len() >= 15 && word.bytes().all(|byte| byte.is_ascii_digit());
    let lower_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    decimal || ((12..=16).contains(&word.len()) && word.bytes().all(lower_hex))
}

/// Whether this is a measured duration. Whole seconds are configured values and are not masked.
fn is_time(word: &str) -> bool {
    let number = word.trim_end_matches(|c: char| c.is_ascii_lowercase() || c == 'µ');
    let unit = &word[number.len()..];
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    is_number && (["ms", "µs", "ns"].contains(&unit) || (unit == "s" && number.contains('.')))
}

fn masked_after(text: &str, name: &str) -> String {
    let mut parts = text.split(name);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let mask = if rest.len() < part.len() { "<number>" } else { "" };
        masked = masked + name + mask + rest;
    }
    masked
}

/// Masks numbers together with the unit that follows them.
fn masked_before(text: &str, unit: &str, mask: &str) -> String {
    let mut parts = text.split(unit);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = masked.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.').len();
        let number = rest < masked.len() && !part.starts_with(|c: char| c.is_ascii_alphanumeric());
        if number {
            masked.truncate(rest);
            masked.push_str(mask);
        } else {
            masked.push_str(unit);
        }
        masked.push_str(part);
    }
    masked
}

/// Normalizes the width of table columns, which depends on the masked values.
fn even(line: &str) -> String {
    let number = |word: &&str| word.bytes().all(|byte| byte.is_ascii_digit());
    let words = line.split_whitespace().map(|word| if number(&word) { "<number>" } else { word });
    let mut even = words.collect::<Vec<_>>().join(" ");
    while even.contains("--") {
        even = even.replace("--", "-");
    }
    even + "\n"
}

/// Masks the numbers in a row about an endpoint.
fn cells(row: &str) -> String {
    let number = |cell: &str| !cell.is_empty() && cell.bytes().all(|byte| byte.is_ascii_digit());
    let row = row.strip_suffix('\n').unwrap_or(row);
    let masked: Vec<&str> =
        row.split(", ").map(|cell| if number(cell) { "<number>" } else { cell }).collect();
    masked.join(", ") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(text: &str) -> String {
        mask(text.as_bytes(), &[("127.0.0.1:39999".to_owned(), "<endpoint>")])
    }

    #[test]
    fn ids_times_sizes_and_paths_are_masked() {
        let cases = [
            ("lease 2e46a2038f4c3962 granted with TTL(100s)\n", "lease <id> granted with TTL(100s)\n"),
            ("Member  60282fa81cb61a added\n", "Member <id> added\n"),
            (
                "{\"cluster_id\":14841639068965178418,\"revision\":7}\n",
                "{\"cluster_id\":<id>,\"revision\":7}\n",
            ),
            ("took = 2.280212ms\n", "took = <time>\n"),
            ("took 853.1µs.\n", "took <time>.\n"),
            ("127.0.0.1:39999, 25 kB, 17%, 87\n", "<endpoint>, <size>, <percentage>, <number>\n"),
            ("+-----+----+\n", "+-+-+\n"),
            ("|   87 | true |\n", "| <number> | true |\n"),
            ("remaining(99s)\n", "remaining(<number>s)\n"),
            ("abc 123 deadbeef\n", "abc 123 deadbeef\n"),
        ];
        for (text, expected) in cases {
            assert_eq!(masked(text), expected);
        }
    }

    #[test]
    fn binary_output_is_shown_as_hex() {
        assert_eq!(mask(b"a\x00\xff\n", &[]), "a{00}{ff}\n");
    }
}
