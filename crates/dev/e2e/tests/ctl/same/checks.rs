//! `check perf` and `check datascale`.

use etcd_rs_e2e::{Console, Member, Shell, Target, eventually, range, real_is_before, run};

use super::{Line, Nothing, Old, Seen, Stderr, same_everywhere};

const QUOTES: &str = "newer ones put the command in quotes";

const LINES: &[Line] = &[
    ("check perf --load=nonsense", Nothing),
    ("check datascale --load=nonsense", Nothing),
    ("put /etcdctl-check-perf/k v", Nothing),
    ("check perf", Old(&Stderr(QUOTES))),
    ("put /etcdctl-check-datascale/k v", Nothing),
    ("check datascale", Nothing),
    ("check perf --load=small --prefix=/etcdctl", Old(&Stderr(QUOTES))),
    ("check datascale --load=small --prefix=/etcdctl", Nothing),
    // The failed checks must not delete the keys.
    ("get --prefix /etcdctl", Nothing),
];

same_everywhere!(LINES);

/// The exit code and output of `check datascale`, without the measured values.
async fn datascale(member: &Member, shell: Shell, name: &str) -> (i32, String, String) {
    let mut console = Console::new(shell, member, name);
    let mut said = console.run("check datascale --auto-compact --auto-defrag");
    // 3.4 prints its progress on stdout, and newer ones on stderr.
    let lines = said.stdout.split_inclusive(|&byte| byte == b'\n');
    said.stdout = lines.filter(|line| !line.starts_with(b"\r")).flatten().copied().collect();
    let Seen { stdout, stderr, code } = Seen::new(&console, &said);
    let revision = member.revision().await.to_string();
    // The memory may also decrease.
    let words = stdout.replace(&revision, "<revision>").replace("-<size>", "<size>");
    (code, words, stderr.lines().filter(|line| !line.contains(" / 10000 [")).collect())
}

async fn datascale_prints_the_same(member: Member) {
    let theirs = datascale(&member, Shell::theirs(&member), "theirs").await;
    let ours = datascale(&member, Shell::ours(&member), "ours").await;
    assert_eq!(ours, theirs);
    assert!(
        ours.0 == 0 && ours.1.ends_with("\nPASS: Approximate system memory used : <size>.\n"),
        "{ours:?}"
    );
    assert_eq!(member.range(range("\0", "\0")).await.count, 0, "what was put is deleted");
}

#[test]
fn datascale_prints_the_same_with_our_member() {
    run(Target::Binary, datascale_prints_the_same);
}

#[test]
fn datascale_prints_the_same_with_a_real_member() {
    run(Target::Real, datascale_prints_the_same);
}

/// Interrupts a check after its first put. Returns the exit code, the output and the number of remaining
/// keys.
async fn interrupted(member: &Member, shell: Shell, name: &str) -> (Option<i32>, Vec<String>, i64) {
    let prefix = format!("{name}/");
    let end = format!("{name}0");
    let keys = async || member.range(range(&prefix, &end)).await.count;
    let check = shell.start(&["check", "perf", "--prefix", prefix.as_str()]);
    eventually("the first keys", async || (keys().await > 0).then_some(())).await;
    check.signal("INT");
    let (status, said, _) = check.ended().await;
    (status.code(), said, keys().await)
}

/// Since 3.5 an interrupted check prints its results and deletes its keys. 3.4 exits at once.
#[test]
fn a_check_that_is_interrupted_cleans_up() {
    run(Target::Binary, async |member: Member| {
        let (code, _, left) = interrupted(&member, Shell::theirs(&member), "theirs").await;
        assert_eq!(code.is_none(), real_is_before("3.5"), "{code:?}, {left} keys");
        let (code, said, left) = interrupted(&member, Shell::ours(&member), "ours").await;
        // After such a short time the check may pass or fail.
        let verdict = if code == Some(0) { "PASS" } else { "FAIL" };
        assert_eq!((said.len(), said.last().map(String::as_str)), (4, Some(verdict)), "{code:?}: {said:?}");
        assert!(said[0].ends_with(" writes/s"), "{said:?}");
        assert_eq!(left, 0);
    });
}
