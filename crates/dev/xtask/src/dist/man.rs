//! Manual pages, made from what the programs print for `--help`.

use super::{Program, VERSION, text};

/// Returns each name of the program with its page.
pub(super) fn pages(program: &Program) -> Result<Vec<(&'static str, Vec<u8>)>, String> {
    [
        ("etcd-rs", "member of a cluster that serves clients of etcd v3"),
        ("etcd-rs-ctl", "client for etcd v3"),
        ("etcd-rs-utl", "tool for the files of stopped members"),
    ]
    .into_iter()
    .map(|(name, summary)| {
        // A wide terminal, since `man` breaks the lines.
        let help =
            |words: &[&str]| text(program.command(name).args(words).arg("--help").env("COLUMNS", "1000"));
        let mut page = page(name, summary, &help(&[])?);
        if name == "etcd-rs-ctl" {
            page += &body(&text(program.command(name).arg("options"))?);
        }
        if name != "etcd-rs" {
            commands(name, &mut Vec::new(), &help, &mut page)?;
        }
        Ok((name, page.into_bytes()))
    })
    .collect()
}

fn page(name: &str, summary: &str, help: &str) -> String {
    let title = name.to_uppercase();
    format!(
        ".TH {title} 1 \"\" \"etcd-rs {VERSION}\"\n.SH NAME\n{} \\- {}\n.SH DESCRIPTION\n{}",
        escaped(name),
        escaped(summary),
        body(help)
    )
}

/// Adds a section for each command below the one with these words.
fn commands(
    program: &str,
    words: &mut Vec<String>,
    help: &dyn Fn(&[&str]) -> Result<String, String>,
    page: &mut String,
) -> Result<(), String> {
    let text = help(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
    if !words.is_empty() {
        *page += &format!(".SH {}\n{}", escaped(&format!("{program} {}", words.join(" "))), body(&text));
    }
    let mut listed = false;
    for line in text.lines() {
        if !line.starts_with(' ') && !line.is_empty() {
            listed = lists_commands(line);
        } else if listed && let Some(word) = line.split_whitespace().next() {
            words.push(word.to_owned());
            commands(program, words, help, page)?;
            words.pop();
        }
    }
    Ok(())
}

/// Whether a line is the heading of a list of commands. It may lack the colon of other headings.
fn lists_commands(heading: &str) -> bool {
    heading.trim_end_matches(':').to_lowercase().ends_with("commands")
}

/// Whether a line that is not indented is a heading. Sentences before an example end with a colon, too.
fn is_heading(line: &str) -> bool {
    lists_commands(line) || (line.ends_with(':') && line.split_whitespace().count() <= 5)
}

/// Marks up a help text: headings, flags and commands with their descriptions, paragraphs.
fn body(help: &str) -> String {
    let mut text = String::new();
    let mut listed = false;
    // The indentation of the last flag, whose description may continue on further lines.
    let mut flag = None;
    // Whether the paragraph is an example: the one before it ends with a colon.
    let mut example = false;
    let mut colon = false;
    for line in help.lines().filter(|line| !line.starts_with("Use \"")) {
        let words = line.trim_start();
        let indentation = line.len() - words.len();
        if words.is_empty() {
            text += ".PP\n";
            flag = None;
            example = std::mem::take(&mut colon);
        } else if indentation == 0 && is_heading(words) {
            text += &format!(".SS {}\n", escaped(words.trim_end_matches(':')));
            listed = lists_commands(words);
        } else if words.starts_with('-') || (listed && indentation > 0) {
            let (name, about) = words.split_once(if listed { " " } else { "  " }).unwrap_or((words, ""));
            text += &format!(".TP\n\\fB{}\\fR\n{}\n", escaped(name), escaped(about.trim_start()));
            flag = Some(indentation);
        } else if flag.is_some_and(|flag| indentation > flag) || (indentation == 0 && !example) {
            text += &format!("{}\n", escaped(words));
            colon = words.ends_with(':');
        } else {
            // Usage and examples keep their lines.
            text += &format!(".br\n{}\n", escaped(words));
        }
    }
    text
}

fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_becomes_headings_entries_and_paragraphs() {
        let help = "\
Runs a member.

Usage:
  etcd-rs [flags]

Utility commands
  get    Gets a key
  status Shows the state

Flags:
  -w, --write-out string   the
                           format
      --name <TEXT>
          name
";
        assert_eq!(
            body(help),
            "Runs a member.\n.PP\n.SS Usage\n.br\netcd\\-rs [flags]\n.PP\n.SS Utility commands\n\
             .TP\n\\fBget\\fR\nGets a key\n.TP\n\\fBstatus\\fR\nShows the state\n.PP\n.SS Flags\n\
             .TP\n\\fB\\-w, \\-\\-write\\-out string\\fR\nthe\nformat\n\
             .TP\n\\fB\\-\\-name <TEXT>\\fR\n\nname\n"
        );
    }
}
