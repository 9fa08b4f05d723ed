//! `watch`: commands for events, and lost connections.

use std::sync::Arc;

use e2e::{Member, Running, Shell, Target, each_target, run};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use etcd_rs_e2e as e2e;

const SHOW: &str = "printf '%s|' $ETCD_WATCH_REVISION \"$ETCD_WATCH_EVENT_TYPE\" \"$ETCD_WATCH_KEY\" \"$ETCD_WATCH_VALUE\"; echo";

/// Two puts and a delete, with characters that must be quoted.
async fn past(member: &Member) {
    member.put("foo", "bar \"baz\"").await;
    member.put("foo", "line\nline\t\u{1}").await;
    member.delete("foo").await;
}

each_target! {
    everywhere;

    /// As in etcdctl, the command gets the event in its environment, with quotes around the values.
    async fn a_command_is_run_for_each_event(member) {
        e2e::programs();
        past(&member).await;
        let words = ["watch", "foo", "--rev", "2", "--", "sh", "-c", SHOW];
        let expected = [
            "PUT", "foo", "bar \"baz\"", "PUT", "foo", "line", "line\t\u{1}", "DELETE", "foo", "",
            r#"4|"PUT"|"foo"|"bar \"baz\""|"#,
            r#"4|"PUT"|"foo"|"line\nline\t\x01"|"#,
            r#"4|"DELETE"|"foo"|""|"#,
        ];
        assert_eq!(Shell::ours(&member).start(&words).lines(expected.len()), expected);
        assert_eq!(Shell::theirs(&member).start(&words).lines(expected.len()), expected);
    }

    /// Interactive watches can run commands, too, for several watches at once.
    async fn an_interactive_watch_runs_commands_too(member) {
        e2e::programs();
        member.put("foo", "1").await;
        for shell in [Shell::ours(&member), Shell::theirs(&member)] {
            let mut watch = shell.start(&["watch", "-i"]);
            watch.tell("watch foo --rev 2 -- printenv ETCD_WATCH_KEY");
            assert_eq!(watch.lines(4), ["PUT", "foo", "1", "\"foo\""]);
            watch.tell("get foo");
            assert_eq!(watch.complaint(), "Invalid command get foo (only support watch)");
        }
    }

    /// A failing command ends the watch.
    async fn a_command_that_fails_ends_the_watch(member) {
        e2e::programs();
        past(&member).await;
        for (command, complaint) in [
            ("false", "command [\"false\"] error (exit status 1)"),
            ("no-such-program", "command [\"no-such-program\"] error (exec: \"no-such-program\": executable file not found in $PATH)"),
        ] {
            let words = ["watch", "foo", "--rev", "2", "--", command];
            for shell in [Shell::ours(&member), Shell::theirs(&member)] {
                let (status, _, err) = shell.start(&words).ended().await;
                assert_eq!((status.code(), err.last().map(String::as_str)), (Some(1), Some(complaint)));
            }
        }
    }

    /// The key can be set in the environment.
    async fn the_environment_can_name_the_keys(member) {
        e2e::programs();
        past(&member).await;
        let mut command = Shell::ours(&member).command(&["watch", "--rev", "4", "--", "sh", "-c", SHOW]);
        let watch = Running::new(command.env("ETCDCTL_WATCH_KEY", "f").env("ETCDCTL_WATCH_RANGE_END", "g"));
        assert_eq!(watch.lines(4), ["DELETE", "foo", "", r#"4|"DELETE"|"foo"|""|"#]);
    }
}

/// The output lines for this range of puts.
fn puts(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.flat_map(|number| ["PUT".to_owned(), format!("k{number}"), format!("v{number}")]).collect()
}

async fn write(member: &Member, numbers: std::ops::Range<usize>) {
    for number in numbers {
        member.put(&format!("k{number}"), &format!("v{number}")).await;
    }
}

async fn outlives(mut member: Member) {
    write(&member, 0..10).await;
    let watch = Shell::ours(&member).start(&["watch", "k", "--prefix", "--rev", "2"]);
    assert_eq!(watch.lines(30), puts(0..10));
    for round in 1..4 {
        let numbers = round * 10..round * 10 + 10;
        write(&member, numbers.start..numbers.start + 5).await;
        member.kill();
        member.launch().await;
        write(&member, numbers.start + 5..numbers.end).await;
        assert_eq!(watch.lines(30), puts(numbers));
    }
}

#[test]
fn a_watch_continues_after_restarts_of_etcd_rs() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Binary, outlives);
}

#[test]
fn a_watch_continues_after_restarts_of_a_real_etcd() {
    e2e::programs();
    run(Target::Real, outlives);
}

/// A proxy between a client and a member whose connections can be cut.
struct Line {
    listener: Arc<TcpListener>,
    to: String,
}

impl Line {
    async fn to(member: &Member) -> Self {
        let listener = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        Self { listener, to: member.client_url().trim_start_matches("http://").to_owned() }
    }

    fn address(&self) -> String {
        self.listener.local_addr().unwrap().to_string()
    }

    /// Forwards connections while `work` runs, and then cuts them all.
    async fn while_doing<T>(&self, work: impl Future<Output = T>) -> T {
        let mut serving = JoinSet::new();
        serving.spawn(serve(Arc::clone(&self.listener), self.to.clone()));
        let done = work.await;
        serving.shutdown().await;
        done
    }
}

async fn serve(listener: Arc<TcpListener>, to: String) {
    let mut connections = JoinSet::new();
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(&to).await.unwrap();
        connections.spawn(async move {
            // It does not matter how the connection ends.
            drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
        });
    }
}

#[test]
fn a_watch_with_repeatedly_lost_connections_receives_each_event_once() {
    e2e::programs();
    run(Target::Binary, async |member: Member| {
        let line = Line::to(&member).await;
        let watch = Shell::ours(&member).to(&line.address()).start(&["watch", "k", "--prefix", "--rev", "2"]);
        let mut seen = Vec::new();
        for round in 0..10 {
            let numbers = round * 30..round * 30 + 30;
            // Cut after the first events; the others must arrive over the next connection.
            let some = async {
                write(&member, numbers).await;
                tokio::task::block_in_place(|| watch.lines(10 * 3))
            };
            seen.extend(line.while_doing(some).await);
        }
        let rest = 300 * 3 - seen.len();
        seen.extend(line.while_doing(async { tokio::task::block_in_place(|| watch.lines(rest)) }).await);
        assert_eq!(seen, puts(0..300));
        assert_eq!(watch.waiting(), [""; 0]);
    });
}
