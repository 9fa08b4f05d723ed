//! The commands that messages suggest, as they are typed in a shell.

/// The flags with a value that a repeated command does not take over.
const REPLACED: [&str; 5] = ["--to-time", "--to-revision", "--chain", "--unchanged-since", "--password"];

/// A word as it is typed in a shell.
pub(super) fn shell_word(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+:=@,".contains(byte);
    match std::str::from_utf8(word) {
        Ok(text) if !text.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if crate::go::printable(word) == text => format!("'{}'", text.replace('\'', "'\\''")),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

/// A command line of `restore-keys` with other flags for its point. It has no password, so it asks for one.
pub(super) fn repeated(mut words: impl Iterator<Item = Vec<u8>>, flags: &str) -> String {
    let mut line = Vec::new();
    while let Some(word) = words.next().filter(|word| word != b"--") {
        let text = String::from_utf8_lossy(&word);
        let name = text.split('=').next().unwrap_or_default();
        let mut value =
            || word.get(name.len() + 1..).map(<[u8]>::to_vec).or_else(|| words.next()).unwrap_or_default();
        match name {
            "--yes" => {}
            "--prefix" | "--exact-key" => line.push(format!("{name}={}", shell_word(&value()))),
            "--user" => line.extend(
                value().split(|byte| *byte == b':').next().map(|user| format!("--user={}", shell_word(user))),
            ),
            _ if REPLACED.contains(&name) => drop(value()),
            _ => line.push(shell_word(&word)),
        }
    }
    let rest: String = words.map(|word| format!(" {}", shell_word(&word))).collect();
    format!("{} {flags}{}{rest}", line.join(" "), if rest.is_empty() { "" } else { " --" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_has_the_new_point_and_no_password() {
        let line = |line: &str| repeated(line.split(' ').map(Vec::from), "NEW");
        assert_eq!(line("ctl --user a:b --to-time 10m --chain=1 --yes it's"), "ctl --user=a 'it'\\''s' NEW");
        assert_eq!(line("ctl --password b --prefix --yes -- -\x1b"), "ctl --prefix=--yes NEW -- $'-\\x1b'");
    }
}
