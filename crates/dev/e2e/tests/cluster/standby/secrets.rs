//! No message of a standby shows a password or a token for its source.

use e2e::{Member, Session, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

use super::{standby_of, status_says, stopped_standby, succeeds, words};

const MARKER: &str = "TOPSECRET";

fn log(member: &Member) -> String {
    std::fs::read_to_string(member.log()).unwrap()
}

/// Regression: the error for a malformed URL quoted its password or its token.
#[test]
fn no_message_shows_a_secret() {
    e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        Session::anonymous(&source).enable(MARKER).await;
        let user = format!("--user=root:{MARKER}");
        let standby = standby_of(&source, &[&format!("--standby-user=root:{MARKER}")]).await;
        let ctl = Shell::ours(&standby).with(&[&user]);
        let mut shown = String::new();
        for url in
            ["http://root:SECRET@a:1", "http://root:SECRET,b@a:1", "http://root:SECRET", "a:1?token=SECRET"]
        {
            let url = url.replace("SECRET", MARKER);
            let said = ctl.run(&words(&format!("standby follow {url}")));
            assert!(said.code != Some(0) && said.err.contains("URL"), "{said:?}");
            shown += &said.err;
        }
        shown += &status_says(&ctl, "role: following").await;
        shown += &succeeds(&ctl, "standby status -w json").await;

        let wrong = format!("--standby-password={MARKER}-wrong");
        for (flags, cause) in [
            (&["--standby-user=root", &wrong][..], "--standby-user"),
            (&[&format!("--standby-of=http://root:{MARKER}")], "--standby-of: URL"),
        ] {
            let mut refused = stopped_standby(&source, flags);
            refused.begin().await;
            eventually("the exit", async || refused.ended()).await;
            assert!(log(&refused).contains(cause), "{}", log(&refused));
            shown += &log(&refused);
        }
        shown += &log(&standby);
        assert!(!shown.contains(MARKER), "{shown}");
    });
}
