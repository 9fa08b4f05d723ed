//! `lock` and `elect`: our command line and etcdctl can share locks and elections, with either server.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;

use e2e::{CONDITION_TIMEOUT, Member, Target, eventually, range, run, send_signal};

use etcd_rs_e2e as e2e;

use crate::{ours, theirs};

fn command(program: &PathBuf, member: &Member, words: &[&str]) -> Command {
    let mut command = Command::new(program);
    let endpoint = member.client_url().trim_start_matches("http://");
    command.env_remove("ETCDCTL_API").args(e2e::LONG_TIMEOUTS).args(["--endpoints", endpoint]).args(words);
    command
}

/// A running command. Dropping it kills the process.
struct Running {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Running {
    fn start(program: &PathBuf, member: &Member, words: &[&str]) -> Self {
        let mut child = command(program, member, words)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    /// The next two lines: a key and its value.
    fn pair(&self) -> (String, String) {
        let next = || self.lines.recv_timeout(CONDITION_TIMEOUT).expect("another line in time");
        (next(), next())
    }

    fn silent(&self) -> bool {
        self.lines.try_recv().is_err()
    }

    /// Sends a signal, and returns the exit status and stderr.
    async fn end(mut self, signal: &str) -> (ExitStatus, String) {
        send_signal(&self.child, signal);
        let status = eventually("the command's end", async || self.child.try_wait().unwrap()).await;
        let mut errors = BufReader::new(self.child.stderr.take().unwrap()).lines().map_while(Result::ok);
        (status, errors.find(|line| line.starts_with("Error: ")).unwrap_or_default())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Waits until this number of keys with the prefix exists.
async fn stand(member: &Member, name: &str, count: i64) {
    let key = format!("{name}/");
    let end = format!("{name}0");
    let enough = async || (member.range(range(&key, &end)).await.count == count).then_some(());
    eventually("the keys of waiting clients", enough).await;
}

async fn locks(member: &Member, [first, second]: [&PathBuf; 2]) {
    let holder = Running::start(first, member, &["lock", "l"]);
    let (key, value) = holder.pair();
    assert!(key.starts_with("l/") && value.is_empty(), "{key} {value}");
    let waiter = Running::start(second, member, &["lock", "l"]);
    stand(member, "l", 2).await;
    let (status, error) = Running::start(first, member, &["lock", "l"]).give_up(member).await;
    assert_eq!((status.code(), &*error), (Some(1), "Error: context canceled"));
    stand(member, "l", 2).await;
    assert!(waiter.silent());
    assert_eq!(holder.end("INT").await.0.code(), Some(0));
    let (next, _) = waiter.pair();
    assert_ne!(next, key);
    assert_eq!(waiter.end("TERM").await.0.code(), Some(0));
    stand(member, "l", 0).await;
}

impl Running {
    /// Waits until this command is the third in the queue, and interrupts it.
    async fn give_up(self, member: &Member) -> (ExitStatus, String) {
        stand(member, "l", 3).await;
        self.end("INT").await
    }
}

async fn elections(member: &Member, [first, second]: [&PathBuf; 2]) {
    let leader = Running::start(first, member, &["elect", "e", "one"]);
    let (key, value) = leader.pair();
    assert!(key.starts_with("e/") && value == "one", "{key} {value}");
    let observers = [first, second].map(|program| Running::start(program, member, &["elect", "-l", "e"]));
    let candidate = Running::start(second, member, &["elect", "e", "two"]);
    stand(member, "e", 2).await;
    for observer in &observers {
        assert_eq!(observer.pair(), (key.clone(), "one".to_owned()));
    }
    assert!(candidate.silent());
    assert_eq!(leader.end("INT").await.0.code(), Some(0));
    let told = candidate.pair();
    assert_eq!(told.1, "two");
    for observer in observers {
        assert_eq!(observer.pair(), told);
        assert_eq!(observer.end("TERM").await.0.code(), Some(0));
    }
    assert_eq!(candidate.end("TERM").await.0.code(), Some(0));
    stand(member, "e", 0).await;
}

/// The exit code, stdout and stderr of a command that ends by itself.
fn says(program: &PathBuf, member: &Member, words: &[&str]) -> (Option<i32>, String, String) {
    let output = command(program, member, words).stdin(Stdio::null()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let error = errors.lines().filter(|line| line.starts_with("Error: ")).collect();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned(), error)
}

async fn commands(member: &Member) {
    let show = ["lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV"];
    for program in [ours(), theirs()] {
        let before = member.revision().await;
        let (code, output, error) = says(&program, member, &show);
        assert_eq!((code, &*error), (Some(0), ""));
        let (key, revision) = output.trim_end().split_once(' ').unwrap();
        assert!(key.starts_with("l/"), "{output}");
        assert_eq!(revision, (before + 1).to_string());
        stand(member, "l", 0).await;
    }
    let failing = ["lock", "l", "--", "sh", "-c", "exit 7"];
    let (ours_code, _, ours_error) = says(&ours(), member, &failing);
    let (_, _, theirs_error) = says(&theirs(), member, &failing);
    assert_eq!((&*ours_error, &*theirs_error), ("Error: exit status 7", "Error: exit status 7"));
    // Since 3.5. Older versions always exit with 1.
    assert_eq!(ours_code, Some(7));
    let missing = ["lock", "l", "no-such-program"];
    assert_eq!(says(&ours(), member, &missing), says(&theirs(), member, &missing));
    stand(member, "l", 0).await;
}

async fn all(member: Member) {
    let ours = ours();
    let theirs = theirs();
    for pair in [[&ours, &theirs], [&theirs, &ours]] {
        locks(&member, pair).await;
        elections(&member, pair).await;
    }
    commands(&member).await;
    for line in [["elect", "e", "x", "-w", "table"], ["lock", "l", "-w", "table", "--ttl=2"]] {
        let (code, output, error) = says(&ours, &member, &line);
        assert_eq!((code, &*output, &*error), (Some(4), "", "Error: table not supported as output format"));
    }
}

#[test]
fn locks_and_elections_are_shared_with_etcdctl_with_a_real_etcd() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Real, all);
}

#[test]
fn locks_and_elections_are_shared_with_etcdctl_with_etcd_rs() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Binary, all);
}

/// Each process holds stdout, so the output ends only when all have ended. One is an orphan in a session of its own.
const WITH_DESCENDANTS: &str = r#"
    (setsid sh -c 'trap "echo orphan; exit" TERM; echo ready; sleep 999 & wait' &)
    sh -c 'trap "sleep 0.2; echo child; exit" TERM; echo ready; sleep 999 & wait'
    echo went on"#;

/// Regression: the command ran on while another client held the lock.
#[test]
fn a_command_that_loses_its_lock_is_stopped_with_its_descendants() {
    run(Target::Binary, async |mut member| {
        let shell = e2e::Shell::ours(&member);
        for (loss, ttl) in [("revoke", "--ttl=600"), ("delete", "--ttl=600"), ("outage", "--ttl=6")] {
            let holder = shell.start(&["lock", ttl, loss, "--", "sh", "-c", WITH_DESCENDANTS]);
            assert_eq!(holder.lines(2), ["ready"; 2]);
            let key = shell.says(&["get", "--prefix", "--keys-only", loss]);
            match loss {
                "revoke" => drop(shell.says(&["lease", "revoke", key.trim().trim_start_matches("revoke/")])),
                "delete" => drop(shell.says(&["del", key.trim()])),
                _ => member.kill(),
            }
            let (status, mut output, errors) = holder.ended().await;
            output.sort();
            assert_eq!((status.code(), output.join(" ")), (Some(1), "child orphan".to_owned()), "{errors:?}");
            assert!(errors.concat().ends_with("; the command was stopped"), "{errors:?}");
        }
    });
}

/// Regression: `lock` ignored SIGTERM, so a supervisor had to kill it.
#[test]
fn sigterm_reaches_the_descendants_and_the_lock_lasts_until_they_have_ended() {
    run(Target::Binary, async |member| {
        let script = r#"
            (setsid sh -c 'trap "echo orphan; exit" TERM; echo ready; sleep 999 & wait' &)
            sh -c 'trap "echo child; until [ -e gate ]; do sleep 0.1 || exit; done; exit" TERM; echo ready; sleep 999 & wait'
            echo went on"#;
        let mut lock = command(&ours(), &member, &["lock", "--ttl=600", "l", "--", "sh", "-c", script]);
        let holder = e2e::Running::new(lock.current_dir(member.scratch()));
        assert_eq!(holder.lines(2), ["ready"; 2]);
        holder.signal("TERM");
        let mut traps = holder.lines(2);
        traps.sort();
        assert_eq!(traps, ["child", "orphan"]);
        // The next holder sees whether it has had to wait for the gate.
        let mut lock = command(&ours(), &member, &["lock", "l", "--", "test", "-e", "gate"]);
        let next = e2e::Running::new(lock.current_dir(member.scratch()));
        stand(&member, "l", 2).await;
        std::fs::write(member.scratch().join("gate"), "").unwrap();
        let (status, output, errors) = holder.ended().await;
        assert_eq!((status.code(), output.len()), (Some(255), 0), "{output:?} {errors:?}");
        assert!(next.ended().await.0.success());
    });
}

/// systemd, `timeout` and the terminal signal the command themselves. A second signal would break its cleanup.
#[test]
fn a_trap_runs_once_whether_the_client_or_its_group_gets_the_signal() {
    run(Target::Binary, async |member| {
        let script = r#"trap 'echo begun; sleep 2 && echo cleaned; kill -KILL $!; exit 0' TERM INT
            sh -c 'trap "" TERM INT; echo $0; exec sleep 999' $PPID & wait"#;
        for (signal, group) in [("TERM", ""), ("TERM", "-"), ("INT", "-")] {
            let mut lock = command(&ours(), &member, &["lock", "--ttl=600", "l", "--", "sh", "-c", script]);
            let holder = e2e::Running::new(std::os::unix::process::CommandExt::process_group(&mut lock, 0));
            let kill = format!("kill -s {signal} -- {group}{}", holder.line());
            assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
            let (status, output, errors) = holder.ended().await;
            assert_eq!(
                (status.code(), output.join(" ")),
                (Some(0), "begun cleaned".to_owned()),
                "{kill}: {errors:?}"
            );
            assert_eq!(member.range(range("l/", "l0")).await.count, 0);
        }
    });
}

/// Regression: the command of a killed client ran on without the lock.
#[test]
fn the_command_dies_with_the_client() {
    run(Target::Binary, async |member| {
        let script = r#"trap "" TERM; echo $$; exec sleep 999"#;
        let holder = e2e::Shell::ours(&member).start(&["lock", "l", "--", "sh", "-c", script]);
        let stat = format!("/proc/{}/stat", holder.line());
        // This kills the client.
        drop(holder);
        let runs = || std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
        eventually("the end of the command", async || (!runs()).then_some(())).await;
    });
}

/// A refused renewal does not end the lease, and a hangup does not end the client before its command.
#[test]
fn a_command_outlasts_a_hangup_and_refused_renewals_until_the_ttl_has_passed() {
    run(Target::Binary, async |member| {
        let shell = e2e::Shell::ours(&member);
        for words in
            [&["user", "add", "root:old"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
        {
            shell.says(words);
        }
        let shell = shell.with(&["--user=root:old"]);
        let begun = std::time::Instant::now();
        let holder =
            shell.start(&["lock", "--ttl=9", "l", "--", "sh", "-c", "sleep 1; echo ready; exec sleep 999"]);
        assert_eq!(holder.line(), "ready");
        holder.signal("HUP");
        let mut change = shell.start(&["user", "passwd", "root", "--interactive=false"]);
        change.tell("new");
        assert!(change.ended().await.0.success());
        let (status, _, errors) = holder.ended().await;
        assert!(errors.concat().ends_with("; the command was stopped"), "{status} {errors:?}");
        assert!(begun.elapsed().as_secs() >= 9, "{errors:?}");
    });
}

/// The shell leaves a job of its own to `lock`, which is not a part of the command.
#[test]
fn a_command_that_ignores_sigterm_is_killed_and_other_processes_stay() {
    run(Target::Binary, async |member| {
        let script = r#"(until [ -e gate ]; do sleep 0.1 || exit; done; echo stayed) &
            exec "$@" lock --ttl=600 l -- sh -c 'trap "" TERM; echo $ETCD_LOCK_KEY; sleep 999'"#;
        let client = command(&ours(), &member, &[]);
        let mut shell = Command::new("sh");
        shell.args(["-c", script, "sh"]).arg(client.get_program()).args(client.get_args());
        let holder = e2e::Running::new(shell.current_dir(member.scratch()));
        member.delete(&holder.line()).await;
        assert!(holder.complaint().ends_with("; the command was stopped"));
        std::fs::write(member.scratch().join("gate"), "").unwrap();
        let (status, output, _) = holder.ended().await;
        assert_eq!((status.code(), output), (Some(1), vec!["stayed".to_owned()]));
    });
}

/// The command is in the client's process group, so the terminal reaches it.
#[test]
fn a_restart_within_the_ttl_leaves_the_command_alone() {
    run(Target::Binary, async |mut member| {
        let shell = e2e::Shell::ours(&member);
        let gate = member.scratch().join("gate");
        let script = r#"cut -d' ' -f5 /proc/$$/stat /proc/$PPID/stat; until [ -e "$0" ]; do sleep 0.1; done"#;
        let holder =
            shell.start(&["lock", "--ttl=600", "l", "--", "sh", "-c", script, gate.to_str().unwrap()]);
        assert_eq!(holder.line(), holder.line());
        member.kill();
        member.launch().await;
        std::fs::write(&gate, "").unwrap();
        let (status, _, errors) = holder.ended().await;
        assert!(status.success(), "{errors:?}");
        assert_eq!(member.range(range("l/", "l0")).await.count, 0);
    });
}
