//! Runs the commands of README.md and docs/*.md, so that a command that does not work fails a test. All
//! commands of a page run in one shell, `docs.sh`, from top to bottom.
//!
//! | markup in the page | effect |
//! |---|---|
//! | a block of `sh` | every command must succeed |
//! | a block of `console` | each line after `$ ` is run and must print the lines below it; `...` matches any text |
//! | `<!-- test: COMMAND -->` | runs a command that readers do not see |
//! | `<!-- test: each host -->` | runs the next block three times, with 2 and 3 for the final `1` of each word in its first line |

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use e2e::{programs, real_etcd};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use crate::packages;

/// A command of a page.
#[derive(Debug, Default)]
struct Step {
    /// Its line in the page.
    line: usize,
    command: String,
    /// The expected output; `None` accepts any.
    output: Option<String>,
}

impl Step {
    /// Whether the command must fail, as its output shows.
    fn fails(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.contains("Error: "))
    }

    /// The command for the shell. One that the page ends with Ctrl-C goes on in the background after it has
    /// printed its output.
    fn script(&self) -> String {
        let Some(output) = self.output.as_ref().and_then(|output| output.strip_suffix("^C\n")) else {
            return self.command.clone();
        };
        format!("head --lines={} < <({} 2>/dev/null)\n", output.lines().count(), self.command.trim_end())
    }
}

/// Reads the commands of a page.
fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut hosts = 1..=1;
    let mut lines = (1..).zip(page.lines());
    while let Some((line, text)) = lines.next() {
        match text.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->")) {
            Some("each host") => hosts = 1..=3,
            Some(command) => steps.push(Step { line, command: format!("{command}\n"), output: None }),
            None => {}
        }
        let Some(language) = text.strip_prefix("```") else { continue };
        let block: Vec<(usize, &str)> = lines.by_ref().take_while(|(_, text)| *text != "```").collect();
        let hosts = std::mem::replace(&mut hosts, 1..=1);
        match language {
            "sh" => {
                steps.extend(hosts.map(|host| Step { line, command: script(&block, host), output: None }));
            }
            "console" => steps.extend(session(&block)),
            "js" | "json" | "rust" | "toml" => {}
            // The test of another page runs this script, because only that page has the hosts for it.
            "bash" => {}
            "text" => {
                let command =
                    block.iter().find(|(_, text)| text.starts_with("etcd") || text.starts_with("$ "));
                assert_eq!(command, None, "put commands into blocks of `sh` or `console`");
            }
            _ => panic!("line {line}: a block of {language:?}"),
        }
    }
    steps
}

/// A block of `sh` as it is typed on the host with this number.
fn script(block: &[(usize, &str)], host: u32) -> String {
    let on_host = |word: &str| match word.strip_suffix('1') {
        Some(stem) => format!("{stem}{host}"),
        None => word.to_owned(),
    };
    let mut lines: Vec<String> = block.iter().map(|(_, text)| format!("{text}\n")).collect();
    if let Some((_, first)) = block.first() {
        lines[0] = first.split(' ').map(on_host).collect::<Vec<_>>().join(" ") + "\n";
    }
    lines.concat()
}

/// Reads the commands of a `console` block.
fn session(block: &[(usize, &str)]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut continues = false;
    for (line, text) in block {
        if let Some(command) = text.strip_prefix("$ ") {
            steps.push(Step { line: *line, command: format!("{command}\n"), output: Some(String::new()) });
            continues = command.ends_with('\\');
            continue;
        }
        let step = steps.last_mut().expect("the first line of a block begins with `$ `");
        let target = if continues { &mut step.command } else { step.output.get_or_insert_default() };
        *target += &format!("{text}\n");
        continues &= text.ends_with('\\');
    }
    steps
}

/// Whether a text is the expected one, in which `...` matches anything.
fn matches(expected: &str, text: &str) -> bool {
    let mut parts: Vec<&str> = expected.trim_end().split("...").collect();
    let last = parts.pop().unwrap_or_default();
    let mut rest = text.trim_end();
    for (number, part) in parts.iter().enumerate() {
        match rest.find(part) {
            Some(at) if at == 0 || number > 0 => rest = &rest[at + part.len()..],
            _ => return false,
        }
    }
    if parts.is_empty() { rest == last } else { rest.ends_with(last) }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize().unwrap()
}

/// Fails for a link to a file that does not exist.
fn check_links(name: &str, page: &str) {
    for link in page.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()) {
        let file = root().join(name).with_file_name(link);
        assert!(link.starts_with("http") || link.is_empty() || file.exists(), "{name} links to {link}");
    }
}

/// Fails for advice to delete data, which may be the last copy of a cluster.
fn check_advice(name: &str, page: &str) {
    let text = page.to_lowercase();
    let words: Vec<&str> = text.split_whitespace().map(|word| word.trim_matches(['`', ',', '.'])).collect();
    for phrase in words.windows(4) {
        let object = phrase[1..].join(" ");
        let is_data = ["data directory", "data-dir", "/var/lib/"].iter().any(|data| object.contains(data));
        let deletes = ["delete", "remove", "wipe", "rm"].contains(&phrase[0]);
        assert!(!(deletes && is_data), "{name}: say \"move aside\" instead of {:?}", phrase.join(" "));
    }
}

fn run_page(name: &str) {
    let page = fs::read_to_string(root().join(name)).unwrap();
    check_links(name, &page);
    check_advice(name, &page);
    let steps = steps(&page);
    if steps.is_empty() {
        return;
    }
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    symlink(root().join("contrib"), directory.path().join("contrib")).unwrap();
    let place = |number: usize| directory.path().join(format!("steps/{number:03}"));
    for (number, step) in steps.iter().enumerate() {
        fs::create_dir_all(place(number)).unwrap();
        fs::write(place(number).join("command"), step.script()).unwrap();
        if step.fails() {
            fs::write(place(number).join("fails"), "").unwrap();
        }
    }

    e2e::privilege::require_namespaces();
    let ours = programs().server.parent().unwrap().display();
    let path = format!("{ours}:{}:{}", std::env::var("PATH").unwrap(), real_etcd().display());
    let mut shell = Command::new("timeout");
    if page.contains("$DIST") {
        shell.env("DIST", packages::packages());
    }
    for tool in ["helm", "kube-apiserver", "kubeadm", "kubectl", "minio"] {
        let variable = tool.to_uppercase().replace('-', "_");
        if page.contains(&format!("${variable}")) {
            shell.env(variable, e2e::tool(tool));
        }
    }
    let shell = shell
        .args(["14m", "unshare", "--map-root-user", "--net", "--mount", "bash"])
        .arg(root().join("crates/dev/e2e/tests/setup/docs.sh"))
        .current_dir(directory.path())
        .env("PATH", path)
        .env("ROOT", root())
        .output()
        .unwrap();

    for (number, step) in steps.iter().enumerate() {
        let read = |file| fs::read_to_string(place(number).join(file)).unwrap_or_default();
        let code = read("code");
        let output = read("output");
        let report = format!(
            "{name}:{}: {}exit code {code}{output}{}",
            step.line,
            step.command,
            String::from_utf8_lossy(&shell.stderr)
        );
        assert_eq!(code.trim() != "0", step.fails(), "{report}");
        if let Some(expected) = &step.output {
            let expected = expected.trim_end_matches("^C\n");
            assert!(matches(expected, &output), "{report}\nexpected:\n{expected}");
        }
    }
}

/// Makes a test of each page, and one that fails for a page that is not listed.
macro_rules! pages {
    ($($test:ident: $page:literal)+) => {
        $(#[test]
        fn $test() {
            run_page($page);
        })+

        #[test]
        fn every_page_is_tested() {
            for folder in ["docs", "docs/internals", "docs/reference"] {
                for file in fs::read_dir(root().join(folder)).unwrap() {
                    let page = format!("{folder}/{}", file.unwrap().file_name().display());
                    assert!(root().join(&page).is_dir() || [$($page),+].contains(&&*page), "add {page} to `pages!`");
                }
            }
        }
    };
}

pages! {
    readme_commands_work: "README.md"
    api_commands_work: "docs/reference/api.md"
    architecture_commands_work: "docs/internals/architecture.md"
    audit_commands_work: "docs/audit.md"
    backup_commands_work: "docs/backup.md"
    bench_readme_commands_work: "crates/dev/bench/README.md"
    benchmarks_commands_work: "docs/benchmarks.md"
    clustering_commands_work: "docs/clustering.md"
    compatibility_commands_work: "docs/compatibility.md"
    configuration_commands_work: "docs/configuration.md"
    embedding_commands_work: "docs/embedding.md"
    flags_commands_work: "docs/reference/flags.md"
    formats_commands_work: "docs/internals/formats.md"
    glossary_commands_work: "docs/reference/glossary.md"
    helm_commands_work: "docs/helm.md"
    installation_commands_work: "docs/installation.md"
    kubeadm_commands_work: "docs/kubeadm.md"
    kubernetes_commands_work: "docs/kubernetes.md"
    limits_commands_work: "docs/limits.md"
    logs_and_metrics_commands_work: "docs/reference/logs-and-metrics.md"
    migration_commands_work: "docs/migration.md"
    monitoring_commands_work: "docs/monitoring.md"
    production_commands_work: "docs/production.md"
    proxies_commands_work: "docs/proxies.md"
    recipes_commands_work: "docs/recipes.md"
    recovery_commands_work: "docs/recovery.md"
    resources_commands_work: "docs/internals/resources.md"
    security_commands_work: "docs/security.md"
    space_commands_work: "docs/space.md"
    standby_commands_work: "docs/standby.md"
    takeover_commands_work: "docs/takeover.md"
    testing_commands_work: "docs/internals/testing.md"
    tools_commands_work: "docs/reference/tools.md"
    troubleshooting_commands_work: "docs/troubleshooting.md"
    tutorial_commands_work: "docs/tutorial.md"
    v2_api_commands_work: "docs/v2-api.md"
}
