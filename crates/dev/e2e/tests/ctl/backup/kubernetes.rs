//! The rules of `restore-keys` for Kubernetes, each with the harmless situation that looks the same.

use etcd_rs_e2e::{Member, Running, Shell, each_target};
use serde_json::{Value, json};

use super::Backup;

/// Stores an object as JSON, whose UID is its name. The fields of `metadata` are added.
async fn store(member: &Member, path: &str, kind: &str, mut metadata: Value) {
    metadata.as_object_mut().unwrap().entry("uid").or_insert(path.rsplit('/').next().into());
    member
        .put(
            &format!("/registry/{path}"),
            &json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata }).to_string(),
        )
        .await;
}

async fn service(member: &Member, path: &str, ip: &str, node_port: u16) {
    let spec = json!({ "clusterIP": ip, "ports": [{ "nodePort": node_port }] });
    let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": {}, "spec": spec });
    member.put(&format!("/registry/services/specs/{path}"), &service.to_string()).await;
}

fn owned_by(name: &str, is_controller: bool) -> Value {
    json!({ "ownerReferences": [{ "name": name, "uid": name, "controller": is_controller }] })
}

fn terminating() -> Value {
    json!({ "deletionTimestamp": "2027-01-01T00:00:00Z" })
}

/// Saves a snapshot, and deletes all keys.
fn lose_everything(member: &Member) -> Backup {
    let backup = Backup::of(Shell::ours(member));
    backup.save_snapshot();
    backup.shell.says(&["del", "--prefix", "/"]);
    backup
}

async fn revision_of(member: &Member, path: &str) -> Option<i64> {
    member.get(&format!("/registry/{path}")).await.map(|kv| kv.mod_revision)
}

each_target! {
    everywhere;

    /// The keys sort in another order than their owners need.
    async fn a_namespace_returns_in_the_order_of_its_owners_and_nothing_else_does(member) {
        let written = [
            ("example.com/apps/shop/app", "App", json!({})),
            ("deployments/shop/web", "Deployment", owned_by("app", true)),
            ("pods/shop/alone", "Pod", owned_by("web", false)),
            ("namespaces/shop", "Namespace", json!({})),
        ];
        let others = [
            ("pods/shop/web-1", "Pod", owned_by("web", true)),
            ("endpointslices/shop/web-2", "EndpointSlice", owned_by("web", true)),
            ("events/shop/started", "Event", json!({})),
            ("configmaps/shop/doomed", "ConfigMap", terminating()),
            ("namespaces/shop2", "Namespace", json!({})),
            ("pods/shop2/shop", "Pod", json!({})),
            ("clusterroles/shop", "ClusterRole", json!({})),
            ("example.com/zones/shop", "Zone", json!({})),
        ];
        for (path, kind, metadata) in written.iter().chain(&others) {
            store(&member, path, kind, metadata.clone()).await;
        }
        let backup = lose_everything(&member);
        let before = member.revision().await;
        let preview = backup.ask("restore-keys saved.db -n shop");
        let kinds = "Event: 1 leave out (transient)\nNamespace: 1 create\n\
                     Pod: 1 create, 1 leave out (transient)\n\
                     Only objects return. The data of deleted volumes does not.\nWould change 4 keys ";
        assert!(preview.out.contains(kinds) && preview.err.contains("shows no apps.example.com until"), "{preview:?}");
        assert_eq!(member.revision().await, before);

        let json = backup.json("restore-keys saved.db --namespace shop --yes");
        assert_eq!((&json["transient"], &json["kinds"]["ConfigMap"]), (&json!(3), &json!({ "terminating": 1 })));
        for (number, (path, ..)) in (1..).zip(&written) {
            assert_eq!(revision_of(&member, path).await, Some(before + number), "{path}");
        }
        assert_eq!(member.revision().await, before + 4);

        // Newer objects go only on request, and those of controllers stay even then.
        store(&member, "pods/shop/web-3", "Pod", owned_by("web", true)).await;
        store(&member, "jobs/shop/new", "Job", json!({})).await;
        assert!(backup.says("restore-keys saved.db -n shop --yes").contains("Job: 1 keep (did not exist then)\n"));
        assert!(backup.says("restore-keys saved.db -n shop --yes --delete-newer").contains("\nChanged 1 key "));
        assert!(revision_of(&member, "pods/shop/web-3").await.is_some());
        assert_eq!(revision_of(&member, "jobs/shop/new").await, None);

        backup.refuses("restore-keys saved.db --exact-key /registry/configmaps/shop/doomed --yes", "could not write 1 key");
        backup.refuses("restore-keys saved.db -n shop,shop2", "repeat --namespace");
        backup.refuses("restore-keys saved.db -n shop -n sho", "has no namespace sho;");
    }

    /// The values are no objects, so only the keys select them.
    async fn a_namespace_is_found_below_another_prefix_and_keeps_what_others_have_changed(member) {
        for key in ["namespaces/shop", "secrets/shop/deleted", "secrets/shop/lost", "secrets/shop/put"] {
            member.put(&format!("/blue/{key}"), "old").await;
        }
        let backup = lose_everything(&member);
        backup.refuses("restore-keys saved.db -n shop", "--etcd-prefix selects another prefix");
        let since = member.revision().await;
        member.put("/blue/secrets/shop/put", "new").await;
        member.put("/blue/secrets/shop/deleted", "new").await;
        member.delete("/blue/secrets/shop/deleted").await;
        let line = format!("restore-keys saved.db -n shop --etcd-prefix blue/ --yes --unchanged-since {since}");
        backup.refuses(&line, "could not write 2 keys");
        let kvs = member.range(etcd_rs_e2e::range("/", "0")).await.kvs;
        let expected = ["/blue/namespaces/shop=old", "/blue/secrets/shop/lost=old", "/blue/secrets/shop/put=new"];
        assert_eq!(etcd_rs_e2e::pairs(&kvs), expected);
    }

    /// Regression: the old claim replaced the new one, whose volume Kubernetes would then release.
    async fn an_object_that_was_created_again_is_replaced_only_on_request(member) {
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        for name in ["edited", "named", "new"] {
            store(&member, &format!("persistentvolumeclaims/shop/{name}"), "Claim", json!({})).await;
        }
        let backup = lose_everything(&member);
        for (name, uid) in [("edited", "edited"), ("named", "other"), ("new", "other")] {
            store(&member, &format!("persistentvolumeclaims/shop/{name}"), "Claim", json!({ "uid": uid, "labels": {} })).await;
        }
        let said = backup.says("restore-keys saved.db -n shop --exact-key /registry/persistentvolumeclaims/shop/named --yes");
        assert!(said.contains("Claim: 2 update, 1 keep (was created again)\n"), "{said}");
        assert!(backup.says("restore-keys saved.db -n shop --yes --delete-newer").contains("Claim: 1 update, 2 unchanged\n"));
    }

    /// Regression: the garbage collector deleted a restored owner, and the command succeeded. The test stands for the collector.
    async fn the_loss_of_a_restored_owner_fails_the_command(member) {
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        store(&member, "cronjobs/shop/top", "CronJob", json!({})).await;
        store(&member, "jobs/shop/expired", "Job", owned_by("top", true)).await;
        store(&member, "pods/shop/done", "Pod", owned_by("expired", true)).await;
        store(&member, "jobs/shop/middle", "Job", owned_by("top", true)).await;
        store(&member, "secrets/shop/leaf", "Secret", owned_by("middle", true)).await;
        let backup = lose_everything(&member);
        for (name, code) in [("expired", 0), ("middle", 1)] {
            let key = format!("/registry/jobs/shop/{name}");
            let running = Running::new(&mut backup.command("restore-keys saved.db -n shop --yes"));
            while running.line() != format!("create {key:?}") {}
            running.signal("STOP");
            member.delete(&key).await;
            running.signal("CONT");
            let (status, lines, errors) = running.ended().await;
            assert!(lines.contains(&format!("deleted again by Kubernetes {key:?}")), "{lines:?}");
            assert_eq!(status.code(), Some(code), "{errors:?}");
            backup.shell.says(&["del", "--prefix", "/"]);
        }
    }

    /// Headless Services share the IP `None`, and a Service may keep its own IP.
    async fn a_service_is_left_out_only_if_another_one_has_its_address(member) {
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        for (name, ip, node_port) in [("ip", "10.0.0.1", 0), ("port", "10.0.0.2", 30002), ("own", "10.0.0.3", 30003), ("headless", "None", 0)] {
            service(&member, &format!("shop/{name}"), ip, node_port).await;
        }
        let backup = lose_everything(&member);
        for (path, ip, node_port) in [("a/one", "10.0.0.1", 0), ("a/two", "None", 30002), ("shop/own", "10.0.0.3", 30004)] {
            service(&member, path, ip, node_port).await;
        }
        let said = backup.ask("restore-keys saved.db -n shop --yes");
        assert!(said.out.contains("Service: 1 create, 1 update, 2 leave out (its IP or node port is in use)\n"), "{said:?}");
        let named = r#""/registry/services/specs/a/two" now has the node port 30002 of "/registry/services/specs/shop/port""#;
        assert!(said.code == Some(1) && said.err.contains(named), "{said:?}");
        assert!(revision_of(&member, "namespaces/shop").await.is_some());
        assert_eq!(revision_of(&member, "services/specs/shop/ip").await, None);
    }

    /// Without `--delete-newer`, the newest holder stays, and so does each Service that waits for it.
    async fn an_address_is_free_if_the_command_takes_it_from_its_holder(member) {
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        for (name, ip) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3")] {
            service(&member, &format!("shop/{name}"), ip, 0).await;
        }
        let backup = lose_everything(&member);
        // `a` needs the IP of `b`, which needs that of `c`, which needs that of `new`.
        for (name, ip) in [("b", "10.0.0.1"), ("c", "10.0.0.2"), ("new", "10.0.0.3")] {
            service(&member, &format!("shop/{name}"), ip, 0).await;
        }
        backup.refuses("restore-keys saved.db -n shop --yes", "could not write 3 keys");
        assert!(backup.says("restore-keys saved.db -n shop --yes --delete-newer").contains("Service: 1 create, 2 update, 1 delete\n"));
    }

    /// One live value under the old key shows that the API server has that key.
    async fn a_value_under_a_retired_key_is_refused_before_any_write(member) {
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        store(&member, "configmaps/shop/plain", "ConfigMap", json!({})).await;
        member.put("/registry/secrets/shop/token", "k8s:enc:aescbc:v1:old:ciphertext").await;
        // An Event is not written, so its key does not matter.
        member.put("/registry/events/shop/started", "k8s:enc:aescbc:v1:old:").await;
        let backup = lose_everything(&member);
        member.put("/registry/events/a/started", "k8s:enc:aescbc:v1:new:").await;
        assert!(backup.ask("restore-keys saved.db -n shop").err.contains("secrets has 1 encrypted object"));
        for number in 0..40 {
            member.put(&format!("/registry/secrets/a/{number}"), "k8s:enc:aescbc:v1:new:").await;
        }
        let before = member.revision().await;
        for selection in ["-n shop", "--prefix /registry/", "--exact-key /registry/secrets/shop/token"] {
            backup.refuses(&format!("restore-keys saved.db --yes {selection}"), "the encryption aescbc:v1:old, which no live value");
        }
        assert_eq!(member.revision().await, before);

        member.put("/registry/secrets/z/proof", "k8s:enc:aescbc:v1:old:").await;
        member.put("/registry/configmaps/a/other", "k8s:enc:aescbc:v1:new:").await;
        backup.refuses("restore-keys saved.db -n shop --yes", "the encryption identity, which no live value");
        member.delete("/registry/configmaps/a/other").await;
        let said = backup.ask("restore-keys saved.db -n shop --yes --diff");
        assert!(said.code == Some(0) && said.out.contains("has encrypted with aescbc:v1:old)"), "{said:?}");
    }

    /// The live Namespace, the snapshot and the backup each have a terminating version.
    async fn a_terminating_namespace_is_refused_with_the_last_point_before_its_deletion(member) {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        store(&member, "namespaces/shop", "Namespace", json!({})).await;
        store(&member, "secrets/shop/token", "Secret", json!({})).await;
        let last = member.revision().await;
        store(&member, "namespaces/shop", "Namespace", terminating()).await;
        member.delete("/registry/secrets/shop/token").await;
        store(&member, "namespaces/shop", "Namespace", terminating()).await;
        backup.saved(&member).await;
        backup.save_snapshot();
        // The newest state no longer has the history of the Namespace.
        member.compact(member.revision().await).await;
        member.put("later", "").await;
        backup.finish(running, &member).await;
        backup.refuses(&format!("restore-keys @ -n shop --yes --to-revision {last}"), "shop is still terminating");

        member.delete("/registry/namespaces/shop").await;
        backup.refuses("restore-keys saved.db -n shop --yes", "is terminating in this snapshot");
        for point in [format!("--to-revision {}", last + 3), String::new()] {
            backup.refuses(&format!("restore-keys @ -n shop --yes {point}"), &format!("its deletion is revision {last}. "));
        }
        assert!(backup.says(&format!("restore-keys @ -n shop --yes --to-revision {last}")).contains("\nChanged 2 keys "));

        // Regression: a prefix wrote the terminating version over the live one, so Kubernetes deleted the namespace.
        let said = backup.says("restore-keys @ --prefix /registry/namespaces/ --yes");
        assert!(said.starts_with("leave out (Kubernetes was deleting it) \"/registry/namespaces/shop\"\nChanged 0 keys "), "{said}");
    }

    /// Its deletion timestamp cannot be read.
    async fn an_encrypted_namespace_replaces_no_live_one(member) {
        member.put("/registry/namespaces/shop", "k8s:enc:aescbc:v1:key:old").await;
        let backup = lose_everything(&member);
        assert!(backup.says("restore-keys saved.db -n shop --yes").contains("\nChanged 1 key "));
        member.put("/registry/namespaces/shop", "k8s:enc:aescbc:v1:key:new").await;
        assert!(backup.says("restore-keys saved.db -n shop --yes").contains("\nChanged 0 keys "));
    }
}
