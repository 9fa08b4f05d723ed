//! What a start script and a supervisor see of the parent.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// The id of the member's child.
fn child(member: &Member) -> String {
    let parent = member.process().unwrap();
    fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap().trim().to_owned()
}

fn name(process: &str) -> String {
    fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap().split('\0').next().unwrap().to_owned()
}

/// Regression: Bitnami's script found two processes with the name `etcd`, and systemd did not restart a killed etcd.
#[test]
fn the_child_has_a_full_path_as_its_name_and_the_parent_ends_by_its_signal() {
    run_alone(async {
        let mut member = sole_member(&[]).await;
        let start = async |member: &mut Member, target| {
            let from = format!("ETCD_TAKEOVER_FROM={}", real_etcd().join("etcd").display());
            let words = ["env", &from, TO_ETCD, "bash", "-c", r#"exec -a etcd "$0" "$@""#];
            member.set_inside(words.map(str::to_owned).into());
            member.set_target(Target::Binary);
            member.begin().await;
            serve_as(target, std::slice::from_ref(member)).await;
            assert_eq!(name(&member.process().unwrap().to_string()), "etcd");
            assert!(name(&child(member)).starts_with('/'));
        };
        start(&mut member, Target::Real).await;
        kill_process(Pid::from_raw(child(&member).parse().unwrap()).unwrap(), Signal::KILL).unwrap();
        assert_eq!(eventually("the end", async || member.ended()).await.signal(), Some(9));

        start_as(Target::Binary, &mut member, &[]).await;
        member.stop("TERM").await;
        // The rollback is held back, so etcd-rs stays the child.
        member.add_flags(["--console".to_owned()]);
        start(&mut member, Target::Binary).await;
    });
}

/// Regression: on arm64, etcd 3.4 prints its version only with this variable, and after a notice.
#[test]
fn etcd_gets_the_variable_of_its_architecture() {
    run_alone(async {
        let mut member = sole_member(&[]).await;
        let etcd = member.scratch().join("etcd");
        let script = format!(
            "#!/bin/sh\n[ \"$ETCD_UNSUPPORTED_ARCH\" = s390x ] || exit 1\necho a notice\nexec {}/etcd \"$@\"\n",
            real_etcd().display()
        );
        fs::write(&etcd, script).unwrap();
        fs::set_permissions(&etcd, fs::Permissions::from_mode(0o755)).unwrap();
        symlink(real_utl(), etcd.with_file_name(real_utl().file_name().unwrap())).unwrap();
        let from = format!("ETCD_TAKEOVER_FROM={}", etcd.display());
        start_as(Target::Binary, &mut member, &[&from, "ETCD_UNSUPPORTED_ARCH=s390x"]).await;
    });
}

/// Regression: the parent took any existing path for its own binary, and exited after the conversion.
#[test]
fn a_member_whose_binary_is_replaced_during_the_delay_serves() {
    run_alone(async {
        let mut member = sole_member(&[]).await;
        let binary = member.scratch().join("etcd-rs");
        succeeded(&Command::new("cp").arg(&programs().server).arg(&binary).output().unwrap());
        member.set_program(&binary);
        set_image(&mut member, &["ETCD_TAKEOVER_DELAY=3s"]);
        member.begin().await;
        logs(&member, "all members are ready").await;
        fs::remove_file(&binary).unwrap();
        // The kernel now reports this path.
        fs::create_dir(member.scratch().join("etcd-rs (deleted)")).unwrap();
        serve_as(Target::Binary, &[member]).await;
    });
}
