//! Our command line in a terminal: password prompts, interactive watches and transactions, colours and
//! progress.

use e2e::{Member, Session, Shell, Terminal, each_target, eventually};

use etcd_rs_e2e as e2e;

fn sit_at(member: &Member, words: &[&str]) -> Terminal {
    Terminal::start(&mut Shell::ours(member).command(words))
}

/// Types an answer at each prompt. The answers must not be echoed.
async fn answers(mut terminal: Terminal, asked: &[(&str, &str)]) -> (Option<i32>, String) {
    for (question, answer) in asked {
        terminal.shows(question).await;
        terminal.type_line(answer);
    }
    let (status, text) = terminal.ended().await;
    for (_, answer) in asked {
        assert!(!text.contains(answer), "{text:?}");
    }
    (status.code(), text)
}

each_target! {
    everywhere;

    /// A new password must be typed twice, a login password once, both without echo.
    async fn password_prompts_have_no_echo(member) {
        e2e::programs();
        let first = "Password of alice: ";
        let again = "Type password of alice again for confirmation: ";
        let (code, text) =
            answers(sit_at(&member, &["user", "add", "alice"]), &[(first, "secret1"), (again, "secret1")]).await;
        assert_eq!((code, &*text), (Some(0), &*format!("{first}\r\n{again}\r\nUser alice created\r\n")));
        let (code, text) =
            answers(sit_at(&member, &["user", "passwd", "alice"]), &[(first, "secret2"), (again, "secret3")]).await;
        assert_eq!(code, Some(128));
        assert!(text.ends_with("Error: given passwords are different\r\n"), "{text:?}");
        let (code, text) =
            answers(sit_at(&member, &["user", "passwd", "alice"]), &[(first, "secret2"), (again, "secret2")]).await;
        assert_eq!((code, text.ends_with("Password updated\r\n")), (Some(0), true), "{text:?}");

        Session::anonymous(&member).enable("pw").await;
        Session::login(&member, "root", "pw").await.grant_role("alice", "root").await;
        let login = || sit_at(&member, &["--user", "alice", "put", "k", "v"]);
        let (code, text) = answers(login(), &[("Password: ", "secret2")]).await;
        assert_eq!((code, &*text), (Some(0), "Password: \r\nOK\r\n"));
        let (code, text) = answers(login(), &[("Password: ", "secret1")]).await;
        assert_eq!(code, Some(2));
        assert!(text.ends_with("Error: etcdserver: authentication failed, invalid user ID or password\r\n"), "{text:?}");
    }

    /// Several watches can be started one after another; the end of input ends the command.
    async fn interactive_watches_read_commands_from_the_terminal(member) {
        e2e::programs();
        let mut terminal = sit_at(&member, &["watch", "-i"]);
        member.put("one", "1").await;
        terminal.type_line("watch one --rev 2");
        terminal.shows("PUT\r\none\r\n1\r\n").await;
        terminal.type_line("watch two --rev 2 --prev-kv");
        member.put("two", "a").await;
        terminal.shows("PUT\r\ntwo\r\na\r\n").await;
        member.put("two", "b").await;
        terminal.shows("PUT\r\ntwo\r\na\r\ntwo\r\nb\r\n").await;
        terminal.type_line("nonsense");
        terminal.shows("Invalid command nonsense (only support watch)\r\n").await;
        terminal.end_input();
        let (status, text) = terminal.ended().await;
        assert_eq!(status.code(), Some(3));
        assert!(text.ends_with("Error: error reading watch request line: EOF\r\n"), "{text:?}");
    }

    /// There is a prompt for each section of a transaction.
    async fn interactive_transactions_prompt_for_each_section(member) {
        e2e::programs();
        member.put("t", "1").await;
        let mut terminal = sit_at(&member, &["txn", "-i"]);
        for (question, lines) in [
            ("compares:\r\n", &["value(\"t\") = \"1\"", ""][..]),
            ("success requests (get, put, del):\r\n", &["put t 2", "get t", ""]),
            ("failure requests (get, put, del):\r\n", &[""]),
        ] {
            terminal.shows(question).await;
            lines.iter().for_each(|line| terminal.type_line(line));
        }
        let (status, text) = terminal.ended().await;
        assert_eq!(status.code(), Some(0), "{text}");
        assert!(text.ends_with("SUCCESS\r\n\r\nOK\r\n\r\nt\r\n2\r\n"), "{text:?}");
    }

    /// The word `Error:` is red if the terminal has colours and `NO_COLOR` is not set.
    async fn errors_are_red_if_the_terminal_has_colours(member) {
        e2e::programs();
        let shown = async |variables: &[(&str, &str)]| {
            let mut command = Shell::ours(&member).command(&["put", "a", "b", "--lease", "1"]);
            command.env_remove("NO_COLOR").env("TERM", "xterm").envs(variables.iter().copied());
            Terminal::start(&mut command).ended().await.1
        };
        let why = "etcdserver: requested lease not found\r\n";
        assert_eq!(shown(&[]).await, format!("\u{1b}[1;31mError:\u{1b}[0m {why}"));
        for plain in [("NO_COLOR", "1"), ("TERM", "dumb")] {
            assert_eq!(shown(&[plain]).await, format!("Error: {why}"));
        }
    }

    /// A check shows the elapsed share of its minute.
    async fn a_check_shows_its_progress(member) {
        e2e::programs();
        let terminal = sit_at(&member, &["check", "perf"]);
        terminal.shows(&format!("[{}]   0%  ", " ".repeat(50))).await;
        terminal.shows("[=").await;
    }

    /// A mirror shows its progress.
    async fn a_mirror_shows_its_progress(member) {
        e2e::programs();
        member.put("a/k", "1").await;
        let revision = member.revision().await;
        let to = member.client_url().trim_start_matches("http://");
        let terminal = sit_at(&member, &["make-mirror", to, "--prefix", "a/", "--dest-prefix", "b/"]);
        terminal.shows(&format!("1 changes mirrored, up to revision {revision}")).await;
        member.put("a/l", "2").await;
        let arrived = async || member.get("b/l").await.map(drop);
        eventually("a mirrored key", arrived).await;
        terminal.shows("2 changes mirrored, up to revision ").await;
    }
}
