//! What `run` reports as saved is a state of the live cluster, and can be restored.

use std::fs;

use api::etcdserverpb::alarm_request::AlarmAction;
use etcd_rs_e2e::{Member, Running, Shell, Target, eventually, free_port, run};

use super::{Backup, fence, gauge, logs, state};

async fn ages(address: &str) {
    eventually("a rising age", async || (gauge(address, "age_seconds").await > 1.0).then_some(())).await;
}

async fn a_fenced_source_is_not_followed(member: Member) {
    let backup = Backup::of(Shell::ours(&member));
    let address = format!("127.0.0.1:{}", free_port());
    let running = backup.begin(&member, &format!("--listen-metrics {address}")).await;
    fence(&member, AlarmAction::Activate).await;
    ages(&address).await;
    logs(&backup.start(""), "is fenced; --endpoints must name");
    fence(&member, AlarmAction::Deactivate).await;
    member.put("again", "").await;
    backup.saved(&member).await;
    backup.finish(running, &member).await;
}

#[test]
fn a_fenced_etcd_rs_is_not_followed() {
    run(Target::Binary, a_fenced_source_is_not_followed);
}

#[test]
fn a_fenced_real_etcd_is_not_followed() {
    run(Target::Real, a_fenced_source_is_not_followed);
}

/// Each fault strikes a backup of an idle source, while `run` is at work or away.
async fn a_chain_that_cannot_be_restored_ends(member: Member, is_away: bool) {
    fn flip(backup: &Backup, extension: &str) {
        let file = &backup.objects(extension)[0];
        let mut bytes = fs::read(file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(file, bytes).unwrap();
    }
    let faults: [fn(&Backup); 4] = [
        |backup| flip(backup, "snapshot"),
        |backup| flip(backup, "changes"),
        |backup| backup.objects("changes").iter().rev().skip(1).for_each(|it| fs::remove_file(it).unwrap()),
        |backup| {
            backup.says("new-key other");
            fs::rename(backup.path("other"), backup.path("key")).unwrap();
        },
    ];
    for fault in faults {
        let backup = Backup::of(Shell::ours(&member));
        let running = Some(backup.begin(&member, "").await).filter(|_| !is_away);
        fault(&backup);
        let running = running.unwrap_or_else(|| backup.start(""));
        logs(&running, "a new chain begins");
        logs(&running, "saved a snapshot");
        assert_eq!(backup.export(""), state(&member).await);
    }
}

#[test]
fn a_chain_that_breaks_is_replaced() {
    run(Target::Binary, |member| a_chain_that_cannot_be_restored_ends(member, false));
}

#[test]
fn a_broken_chain_is_not_continued() {
    run(Target::Binary, |member| a_chain_that_cannot_be_restored_ends(member, true));
}

#[test]
fn the_age_of_an_idle_source_rises_without_the_store() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let address = format!("127.0.0.1:{}", free_port());
        let _running = backup.begin(&member, &format!("--listen-metrics {address}")).await;
        eventually("a file in place of the store", async || {
            fs::remove_dir_all(backup.path("store")).and_then(|()| fs::write(backup.path("store"), "")).ok()
        })
        .await;
        ages(&address).await;
    });
}

#[test]
fn a_stop_saves_the_last_change_of_users() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        backup.shell.says(&["role", "add", "former-admin"]);
        let running = Running::new(&mut backup.command("run @ --interval 600ms"));
        logs(&running, "saved a snapshot");
        backup.shell.says(&["role", "delete", "former-admin"]);
        backup.finish(running, &member).await;
        assert!(!String::from_utf8_lossy(&fs::read(backup.path("out.db")).unwrap()).contains("former-admin"));
    });
}
