//! `get` of more keys than one page: the output is the same as for a single response.

use e2e::{IntoOp, Member, Said, Shell, each_target, put};

use etcd_rs_e2e as e2e;

/// The first page has 1000 keys.
const KEYS: usize = 2500;

async fn fill(member: &Member) {
    let names: Vec<String> = (0..KEYS).map(|number| format!("k{number:05}")).collect();
    for names in names.chunks(100) {
        let ops = names.iter().map(|name| put(name, &format!("value of {name}\n")).op()).collect();
        member.txn(Vec::new(), ops, Vec::new()).await;
    }
}

/// Compares the output of both clients for the same request, except for the parts that differ between
/// members.
fn check(ours: &Shell, theirs: &Shell, words: &[&str]) -> Said {
    let ours = ours.run(words);
    let theirs = theirs.run(words);
    // In protobuf, etcdctl before 3.7 drops the header's `leader_id`; `same` compares the other fields.
    let start = |said: &Said| said.out.find("k00000").filter(|_| words.contains(&"protobuf")).unwrap_or(0);
    let is_same = ours.out[start(&ours)..] == theirs.out[start(&theirs)..];
    assert!(is_same, "{words:?}: {:.2000}\n{:.2000}", ours.out, theirs.out);
    assert_eq!(ours.code, theirs.code, "{words:?}");
    ours
}

each_target! {
    everywhere;

    /// Every format, with various flags.
    async fn many_keys_are_printed_like_etcdctl(member) {
        e2e::programs();
        fill(&member).await;
        let ours = Shell::ours(&member);
        let theirs = Shell::theirs(&member);
        for format in ["simple", "json", "fields", "protobuf"] {
            let said = check(&ours, &theirs, &["get", "--prefix", "k", "-w", format]);
            assert_eq!(said.code, Some(0), "{format}: {}", said.err);
            assert!(said.out.len() > KEYS * 10, "{format}");
        }
        for words in [
            &["--prefix", "", "--keys-only"][..],
            &["--from-key", "k00500", "--print-value-only"],
            &["k00100", "k02400", "-w", "fields"],
            &["--prefix", "k", "--limit", "1700", "-w", "fields"],
            &["--prefix", "k", "--limit", "1700", "-w", "json"],
            &["--prefix", "k", "--order", "DESCEND"],
            &["--prefix", "k", "--order", "ASCEND"],
            &["--prefix", "k", "--sort-by", "MODIFY", "--order", "DESCEND", "-w", "fields"],
            &["--prefix", "k", "--consistency", "s"],
            &["--prefix", "k", "--rev", "5", "-w", "fields"],
            &["--prefix", "nothing", "-w", "fields"],
            &["--prefix", "k", "--hex"],
        ] {
            check(&ours, &theirs, &[&["get"], words].concat());
        }
    }

    /// The errors are the same as for a single response, and come before any output.
    async fn errors_are_those_of_a_single_response(member) {
        e2e::programs();
        fill(&member).await;
        member.compact(10).await;
        let ours = Shell::ours(&member);
        for (words, code, error) in [
            (&["--rev", "5"][..], 1, "Error: etcdserver: mvcc: required revision has been compacted"),
            (&["--rev", "5000"], 1, "Error: etcdserver: mvcc: required revision is a future revision"),
            (&["-w", "table"], 4, "Error: table not supported as output format"),
            (&["-w", "json", "--print-value-only"], 128, "Error: print-value-only is only for `--write-out=simple`"),
            (&["--count-only"], 128, "Error: --count-only is only for `--write-out=fields`"),
        ] {
            let said = ours.run(&[&["get", "--prefix", "k"], words].concat());
            assert_eq!((said.code, &*said.out, said.err.trim_end()), (Some(code), "", error), "{words:?}");
        }
    }
}
