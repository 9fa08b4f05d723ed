//! Golden files: output of a program that was reviewed once and must not change unnoticed.
//!
//! A golden script consists of blocks, separated by empty lines. A block contains commands, one per line,
//! then `---`, then the expected output. Lines that begin with `#` are comments. With `UPDATE_GOLDEN=1` in
//! the environment, the tests write their current output to the files instead; review the difference.
//!
//! ```text
//! # Revoking a lease deletes its keys.
//! grant 1 10
//! revoke 1
//! ---
//! granted 10
//! deleted k
//! ```

use std::fs;
use std::path::Path;

/// Runs every script in a directory, each with a new `W`. `command` runs one command and returns its output,
/// in which each line ends with a newline. For a block without output the script contains `ok`.
///
/// # Panics
/// If the output differs from a script, or the directory contains no script.
pub fn run<W>(
    directory: impl AsRef<Path>,
    mut new: impl FnMut() -> W,
    mut command: impl FnMut(&mut W, &str) -> String,
) {
    run_blocks(directory, &mut new, |world, commands| {
        let printed: String = commands.iter().map(|line| command(world, line)).collect();
        if printed.is_empty() { "ok\n".to_owned() } else { printed }
    });
}

/// Like [`run`], but `block` gets all commands of a block at once.
///
/// # Panics
/// If the output differs from a script, or the directory contains no script.
pub fn run_blocks<W>(
    directory: impl AsRef<Path>,
    mut new: impl FnMut() -> W,
    mut block: impl FnMut(&mut W, &[&str]) -> String,
) {
    let files = fs::read_dir(&directory).expect("the script directory is readable");
    let mut scripts: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", directory.as_ref().display());
    for script in scripts {
        let text = fs::read_to_string(&script).expect("a script is UTF-8");
        let mut world = new();
        compare(&script, &with_current_output(&text, |commands| block(&mut world, commands)));
    }
}

/// The script with its output replaced by the current one.
fn with_current_output(text: &str, mut block: impl FnMut(&[&str]) -> String) -> String {
    let blocks = text.trim_end().split("\n\n").map(|written| {
        let lines: Vec<&str> = written.lines().take_while(|line| *line != "---").collect();
        let mut fresh: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let commands: Vec<&str> = lines.into_iter().filter(|line| !line.starts_with('#')).collect();
        if !commands.is_empty() {
            fresh += "---\n";
            fresh += &block(&commands);
        }
        fresh
    });
    blocks.collect::<Vec<_>>().join("\n")
}

/// Compares a text with a golden file. With `UPDATE_GOLDEN` in the environment, writes the file instead.
///
/// # Panics
/// If they differ, or the file does not exist.
pub fn compare(file: impl AsRef<Path>, text: &str) {
    let file = file.as_ref();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(file, text).expect("the golden file can be written");
        return;
    }
    let golden = fs::read_to_string(file).unwrap_or_default();
    let first = golden.lines().zip(text.lines()).position(|(one, other)| one != other);
    let line = first.unwrap_or_else(|| golden.lines().count().min(text.lines().count())) + 1;
    assert!(
        golden == text,
        "{}: line {line} differs; with UPDATE_GOLDEN=1 it would read:\n{text}",
        file.display()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_output_is_replaced_and_comments_are_kept() {
        let script = "# first\nadd 1\nadd 2\n---\nold\n\n# a comment alone\n\nadd 3\n---\nold\nold\n";
        let fresh = with_current_output(script, |commands| format!("{}\n", commands.join(", ")));
        assert_eq!(
            fresh,
            "# first\nadd 1\nadd 2\n---\nadd 1, add 2\n\n# a comment alone\n\nadd 3\n---\nadd 3\n"
        );
    }

    #[test]
    fn each_script_starts_with_a_new_state() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
        run(
            directory,
            || 0,
            |sum: &mut i32, command| {
                let number: i32 = command.strip_prefix("add ").expect("a command").parse().expect("a number");
                *sum += number;
                if number == 0 { String::new() } else { format!("{sum}\n") }
            },
        );
    }

    #[test]
    #[should_panic(expected = "line 2 differs")]
    fn a_difference_is_reported_with_its_line() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/sums");
        let golden = fs::read_to_string(&file).expect("a script");
        compare(&file, &golden.replace("add 1", "add 2"));
    }
}
