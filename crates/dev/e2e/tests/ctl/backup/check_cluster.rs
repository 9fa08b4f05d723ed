//! `check cluster` compares the backup that the variable `BACKUP` names with the live revision.

use std::fs;

use etcd_rs_e2e::{Member, Shell, Target, free_port, run};
use serde_json::Value;

use super::Backup;

/// What the report says about the backup: `passed`, or the kind and the text of its entry.
fn verdict(backup: &Backup, location: &str) -> String {
    let mut command = backup.shell.command(&["check", "cluster", "-w", "json"]);
    command.env_clear().env("BACKUP", location).envs(backup.variables.clone()).current_dir(backup.path(""));
    let report: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
    let entries = |list: &str| report[list].as_array().unwrap().clone();
    let mut verdicts =
        Vec::from_iter(entries("passed").contains(&"backup".into()).then(|| "passed".to_owned()));
    for list in ["findings", "unchecked"] {
        let own = entries(list).into_iter().filter(|entry| entry["check"] == "backup");
        verdicts.extend(own.map(|entry| format!("{list}: {}", entry["text"])));
    }
    verdicts.join("; ")
}

/// Moves the times in all names back by about a day.
fn age(backup: &Backup) {
    for file in ["snapshot", "changes"].into_iter().flat_map(|kind| backup.objects(kind)) {
        let stem = file.file_stem().unwrap().to_str().unwrap();
        let numbers: Vec<i64> = stem.split('-').map(|number| number.parse().unwrap()).collect();
        let [since, until] = [numbers[2], numbers[3]].map(|time| time - 100_000_000);
        let older = file.with_file_name(format!("{:012}-{:012}-{since}-{until}", numbers[0], numbers[1]));
        fs::rename(&file, older.with_extension(file.extension().unwrap())).unwrap();
    }
}

/// Regression: the check passed although the backup had stopped.
#[test]
fn only_a_backup_that_has_missed_writes_is_a_problem() {
    run(Target::Binary, async |member: Member| {
        let mut backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        running.signal("TERM");
        running.ended().await;
        age(&backup);
        assert_eq!(verdict(&backup, "store"), "passed", "the cluster is idle");
        member.put("unsaved", "").await;
        let stopped = verdict(&backup, "store");
        assert!(stopped.starts_with("findings") && stopped.contains("ended 28 hours ago"), "{stopped}");

        fs::create_dir(backup.path("mount-point")).unwrap();
        backup.variables = vec![
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", free_port())),
            ("AWS_ACCESS_KEY_ID", "id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ];
        for (location, reason) in [
            ("", "members cannot see"),
            ("missing", "cannot open missing"),
            ("s3://bucket/prod", "cannot list s3://bucket/prod"),
            (backup.path("mount-point").to_str().unwrap(), "may not be mounted"),
            (".", "nothing of this cluster"),
        ] {
            let found = verdict(&backup, location);
            assert!(found.starts_with("unchecked") && found.contains(reason), "{found}");
        }
    });
}
