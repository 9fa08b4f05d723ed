//! The chart as a part of an application: its names, further values, and logins by password.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use e2e::{eventually, run_alone};
use serde_json::{Value, json};

use super::release::{Release, is_hook, render, render_chart};
use super::{VOTERS, ctl, members};
use crate::{contrib_file, e2e};

/// Regression: the service took the name of the parent's service.
#[test]
fn a_dependency_leaves_its_parent_the_name_and_keeps_its_volumes() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(parent.path().join("Chart.yaml"), "{apiVersion: v2, name: shop, version: 1.0.0}").unwrap();
    fs::create_dir(parent.path().join("charts")).unwrap();
    symlink(contrib_file("helm/etcd-rs"), parent.path().join("charts/etcd-rs")).unwrap();
    let common =
        "etcd-rs.image.repository=etcd-rs,etcd-rs.tls.enabled=false,etcd-rs.monitoring.podMonitor=true";
    for (release, value, service, name) in [
        ("shop", "nameOverride=", "shop-etcd-rs", "shop"),
        ("my-shop", "nameOverride=", "my-shop-etcd-rs", "my-shop"),
        ("other", "nameOverride=", "other", "other"),
        ("shop", "nameOverride=etcd", "shop-etcd", "shop-etcd"),
        ("shop", "fullnameOverride=shop", "shop", "shop"),
        ("shop", "fullnameOverride=store", "store", "store"),
    ] {
        let objects = render_chart(parent.path(), release, &[common, &format!("etcd-rs.{value}")]).unwrap();
        let names: BTreeSet<_> = objects
            .iter()
            .filter(|object| !is_hook(object))
            .map(|object| object["metadata"]["name"].as_str().unwrap())
            .collect();
        let others = ["members", "observers", "voter"].map(|suffix| format!("{name}-{suffix}"));
        assert_eq!(names, others.iter().map(String::as_str).chain([service]).collect(), "{release} {value}");
    }
}

#[test]
fn further_labels_variables_and_volumes_change_nothing_immutable() {
    let plain = "tls.enabled=false,backup.url=s3://bucket,backup.keySecret=key";
    let extras = [
        "podLabels.tier=db",
        "extraEnv[0].name=more",
        "extraVolumes[0].name=more",
        "extraVolumeMounts[0].name=more",
    ];
    let extras = extras.map(|value| format!("member.{value},backup.{value}")).join(",");
    let mut pods = 0;
    for (old, new) in
        render(&[plain]).unwrap().iter().zip(render(&[plain, "commonLabels.team=a", &extras]).unwrap())
    {
        assert_eq!(new["metadata"]["labels"]["team"], "a");
        for field in ["selector", "volumeClaimTemplates"] {
            assert_eq!(new["spec"][field], old["spec"][field]);
        }
        let Some(pod) = new["spec"].get("template").filter(|_| !is_hook(&new)) else { continue };
        let labels = &pod["metadata"]["labels"];
        let container = &pod["spec"]["containers"][0];
        assert_eq!([&labels["team"], &labels["tier"]], ["a", "db"]);
        for list in [&container["env"], &container["volumeMounts"], &pod["spec"]["volumes"]] {
            assert!(list.as_array().unwrap().contains(&json!({ "name": "more" })), "{list}");
        }
        pods += 1;
    }
    assert_eq!(pods, 2);
}

async fn upgrade_with_password(release: &mut Release, values: &str, password: &str) {
    fs::create_dir_all(release.path("login")).unwrap();
    fs::write(release.path("login/password"), format!("{password}\n")).unwrap();
    release.upgrade(&["auth.rootPasswordSecret=login", values]);
    release.ready().await;
}

/// Calls the JSON API with the certificate for clients.
fn call(release: &Release, scheme: &str, path: &str, token: Option<&str>, body: &Value) -> Value {
    let mut curl = Command::new("curl");
    curl.current_dir(release.path("etcd-client"))
        .args(["--cacert", "ca.crt", "--cert", "tls.crt", "--key", "tls.key"]);
    curl.args(["--noproxy", "*", "--resolve", &format!("etcd:2379:{}", release.address(VOTERS[0]))]);
    curl.args([
        "--header",
        &format!("Authorization: {}", token.unwrap_or_default()),
        "--data",
        &body.to_string(),
    ]);
    let output = curl.arg(format!("{scheme}://etcd:2379/v3/auth/{path}")).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn log_in(release: &Release, scheme: &str, password: &str) -> Option<String> {
    let response =
        call(release, scheme, "authenticate", None, &json!({ "name": "root", "password": password }));
    response["token"].as_str().map(str::to_owned)
}

/// Regression: the certificate for clients had a common name, which the JSON API refuses.
#[test]
fn a_json_client_logs_in_with_the_password_of_the_secret() {
    run_alone(async {
        let mut release = Release::new();
        let values = "groups.voter.replicas=1";
        fs::create_dir(release.path("login")).unwrap();
        fs::write(release.path("login/password"), "first").unwrap();
        release.upgrade(&["auth.rootPasswordSecret=login", values]);
        // The member needs no job to enable authentication.
        eventually("a ready member", async || release.get(VOTERS[0], "/readyz").await).await;
        let token = log_in(&release, "https", "first").unwrap();
        upgrade_with_password(&mut release, values, "first").await;
        let users = |token| call(&release, "https", "user/list", token, &json!({}))["users"].clone();
        assert_eq!([users(Some(&token)), users(None)], [json!(["root"]), Value::Null]);

        upgrade_with_password(&mut release, values, "second").await;
        assert_eq!(
            ["first", "second"].map(|password| log_in(&release, "https", password).is_some()),
            [false, true]
        );
        assert_eq!(ctl(&release, VOTERS[0], "user list").await, "root\n");
    });
}

#[test]
fn members_join_while_clients_use_a_password_without_tls() {
    run_alone(async {
        let mut release = Release::new();
        upgrade_with_password(&mut release, "tls.peersOnly=true,groups.voter.replicas=1", "secret").await;
        assert!(log_in(&release, "http", "secret").is_some());
        ctl(&release, VOTERS[0], "put color blue").await;
        upgrade_with_password(&mut release, "tls.peersOnly=true,groups.voter.replicas=2", "secret").await;
        assert_eq!(members(&mut release).await.len(), 2);
    });
}
