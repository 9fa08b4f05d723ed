//! `snapshot save`: timeouts and progress.

use std::net::TcpListener;

use e2e::{Member, Shell, Target, Terminal, each_target, run};
use tokio::net::TcpSocket;

use etcd_rs_e2e as e2e;

const TOO_LATE: &str = "Error: context deadline exceeded";

/// The command hung forever if no endpoint responded, because a snapshot has no timeout.
#[test]
fn a_save_times_out_if_no_endpoint_responds() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Binary, async |member: Member| {
        // The kernel accepts connections to this socket, but there is never a response.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        // A bound socket that does not listen refuses connections and reserves the port.
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let path = member.scratch().join("s.db");
        for endpoint in [silent.local_addr().unwrap(), refusing.local_addr().unwrap()] {
            let shell = Shell::ours(&member).to(&endpoint.to_string());
            let words = ["--command-timeout", "300ms", "snapshot", "save", path.to_str().unwrap()];
            let (status, out, err) = shell.start(&words).ended().await;
            assert_eq!(
                (status.code(), &*out.concat(), err.last().map(String::as_str)),
                (Some(5), "", Some(TOO_LATE)),
                "{endpoint}"
            );
        }
        assert_eq!(std::fs::read_dir(member.scratch()).unwrap().filter(is_snapshot).count(), 0);
    });
}

fn is_snapshot(file: &std::io::Result<std::fs::DirEntry>) -> bool {
    file.as_ref().unwrap().file_name().to_string_lossy().starts_with("s.db")
}

each_target! {
    everywhere;

    /// The progress is printed only if stderr is a terminal.
    async fn a_save_shows_its_progress_only_on_a_terminal(member) {
        e2e::programs();
        member.put("k", &"v".repeat(100_000)).await;
        let shell = Shell::ours(&member);
        let path = member.scratch().join("s.db");
        let words = ["snapshot", "save", path.to_str().unwrap()];
        let (status, shown) = Terminal::start(&mut shell.command(&words)).ended().await;
        assert!(status.success(), "{shown}");
        assert!(shown.contains(&format!("[{}] 100%  ", "=".repeat(50))), "{shown:?}");
        assert!(shown.contains(&format!("\r\nSnapshot saved at {}\r\n", path.display())), "{shown:?}");
        let said = shell.run(&words);
        assert_eq!(said.code, Some(0), "{said:?}");
        assert!(!said.err.contains(['\r', '\u{1b}', '%']), "{said:?}");

        let restore = |name: &str| {
            let data_dir = member.scratch().join(name).to_str().unwrap().to_owned();
            ["snapshot".to_owned(), "restore".to_owned(), words[2].to_owned(), "--data-dir".to_owned(), data_dir]
        };
        let (status, shown) = Terminal::start(&mut shell.command(&restore("one"))).ended().await;
        assert!(status.success(), "{shown}");
        assert!(shown.contains("B written\u{1b}[K\r\n"), "{shown:?}");
        let said = shell.run(&restore("two"));
        assert_eq!(said.code, Some(0), "{said:?}");
        assert!(!said.err.contains(['\r', '\u{1b}']), "{said:?}");
    }
}
