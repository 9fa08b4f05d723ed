//! The life of a release of the Helm chart with TLS, a password and a backup, by the steps of the documentation.

use super::commands::{contains, equal, eventually, step};
use super::host::Host;
use super::{bucket, kubernetes};

const PASSWORD: &str = "secret";
const WAIT: &str = "--wait --wait-for-jobs --timeout=6m";
const VOTERS: [&str; 3] = ["etcd-voter-0", "etcd-voter-1", "etcd-voter-2"];

pub(super) fn test() -> Result<(), String> {
    let node = step("chart: start Kubernetes", kubernetes::start)?;
    test_on(&node).map_err(|error| {
        let reports = ["get pods", "logs --prefix --tail=10 --selector=app.kubernetes.io/instance"]
            .map(|arguments| node.run(&format!("kubectl {arguments}")).unwrap_or_else(|error| error));
        format!("{error}\n{}", reports.join("\n"))
    })?;
    node.remove()
}

fn test_on(node: &Host) -> Result<(), String> {
    create_secrets(node)?;
    step("chart: install and uninstall the chart", || {
        HelmRelease::install(node, "trial", "new")?;
        node.run("helm uninstall trial --wait")
    })?;
    let release = step("chart: install the old release", || HelmRelease::install(node, "etcd", "old"))?;
    step("chart: restore with the old release, and leave the request in place", || use_request(&release))?;
    step("chart: upgrade", || upgrade(&release))?;
    step("chart: replace a lost volume", || lose_one_volume(&release))?;
    let (revision, request) =
        step("chart: wait after the loss of all volumes", || lose_all_volumes(&release))?;
    step("chart: restore the backup", || restore(&release, &request, revision))?;
    step("chart: refuse a used number, fewer voters and a shared backup", || refuse_mistakes(&release))?;
    step("chart: restart without a second restore", || restart_all(&release))
}

fn create_secrets(node: &Host) -> Result<(), String> {
    node.write("/root/bucket.env", bucket::variables())?;
    node.run("etcd-rs-ctl backup new-key backup.key")?;
    let password = format!("root-password --from-literal=password={PASSWORD}");
    for secret in ["bucket --from-env-file=bucket.env", "backup-key --from-file=backup.key", &password] {
        node.run(&format!("kubectl create secret generic {secret}"))?;
    }
    Ok(())
}

fn use_request(release: &HelmRelease<'_>) -> Result<(), String> {
    release.node.run(&format!(
        "helm upgrade etcd /srv/old/helm/etcd-rs --reuse-values --set restore.request=1 {WAIT}"
    ))?;
    expect_color(release, "blue")?;
    release.save_color("blue").map(drop)
}

fn upgrade(release: &HelmRelease<'_>) -> Result<(), String> {
    let volumes = || release.node.run("kubectl get pvc --output=jsonpath={..volumeName}");
    let before = (release.ctl("member list")?, volumes()?);
    release.upgrade("")?;
    equal("the list of members", &release.ctl("member list")?, &before.0)?;
    equal("the list of volumes", &volumes()?, &before.1)?;
    let version = release.node.run("etcd-rs --version")?;
    for pod in VOTERS {
        equal(pod, &release.node.run(&format!("kubectl exec {pod} -- etcd-rs --version"))?, &version)?;
    }
    expect_color(release, "blue")
}

fn lose_one_volume(release: &HelmRelease<'_>) -> Result<(), String> {
    let before = release.ctl("member list")?;
    lose_volumes(release.node, &VOTERS[2..])?;
    expect_color(release, "blue")?;
    let after = release.ctl("member list")?;
    let kept = after.lines().filter(|member| before.contains(member)).count();
    if (kept, after.lines().count()) != (2, 3) {
        return Err(format!("not exactly one member was replaced:\n{before}\nbecame\n{after}"));
    }
    Ok(())
}

/// Returns the last revision before the loss, and the request that the members log.
fn lose_all_volumes(release: &HelmRelease<'_>) -> Result<(u64, String), String> {
    let node = release.node;
    let revision = release.save_color("yellow")?;
    let mut request = String::new();
    lose_volumes(node, &VOTERS)?;
    for pod in VOTERS {
        request = eventually(|| {
            bucket::logged_request(&node.run(&format!("kubectl logs {pod}"))?, "restore.request=")
        })?;
        node.run(&format!("kubectl wait --for=condition=Ready=false --timeout=0 pod/{pod}"))?;
    }
    Ok((revision, request))
}

fn restore(release: &HelmRelease<'_>, request: &str, last_revision: u64) -> Result<(), String> {
    release.upgrade(&format!("--set restore.request={request}"))?;
    expect_color(release, "yellow")?;
    release.expect_authentication()?;
    bucket::expect_raised(last_revision, release.save_color("white")?)
}

/// The chart finds these mistakes by looking into Kubernetes, which `helm template` cannot do.
fn refuse_mistakes(release: &HelmRelease<'_>) -> Result<(), String> {
    let upgrade = "upgrade etcd /srv/new/helm/etcd-rs --reuse-values --set restore.request=";
    let install = "install copy /srv/new/helm/etcd-rs --values /srv/kubernetes/values.yaml --set backup.url=";
    for (command, right, wrong, reason) in [
        (upgrade, "3@10m", "2@10m", "is done already"),
        (upgrade, "2,groups.voter.replicas=1", "3,groups.voter.replicas=1", "a restore needs every voter"),
        (install, "s3://backups/copy", "s3://backups/etcd", "saves another cluster"),
    ] {
        let helm = |value: &str| release.node.run(&format!("helm {command}{value} --dry-run=server"));
        helm(right)?;
        contains(&helm(wrong).err().unwrap_or_default(), reason)?;
    }
    Ok(())
}

/// The request is still in the values. A second restore would change the cluster's revision.
fn restart_all(release: &HelmRelease<'_>) -> Result<(), String> {
    let before = release.save_color("black")?;
    release.node.run(&format!("kubectl delete pod {}", VOTERS.join(" ")))?;
    expect_color(release, "black")?;
    contains(&release.ctl("get color --write-out=json")?, &format!("\"revision\":{before},"))
}

fn lose_volumes(node: &Host, pods: &[&str]) -> Result<(), String> {
    for pod in pods {
        node.run(&format!("kubectl delete pvc data-{pod} --wait=false"))?;
    }
    node.run(&format!("kubectl delete pod {}", pods.join(" "))).map(drop)
}

/// Waits until all voters are ready, and reads the key in each pod and through the service.
fn expect_color(release: &HelmRelease<'_>, color: &str) -> Result<(), String> {
    let get = "get color --print-value-only";
    for pod in VOTERS {
        eventually(|| release.node.run(&format!("kubectl wait --for=condition=Ready pod/{pod}")))?;
        let value = eventually(|| release.node.run(&format!("kubectl exec {pod} -- etcd-rs-ctl {get}")))?;
        equal(&format!("the value in {pod}"), &value, color)?;
    }
    equal("the value behind the service", &release.ctl(get)?, color)
}

/// A release and its client. The client keeps the address, the certificate and the password that it got at the installation.
struct HelmRelease<'a> {
    node: &'a Host,
    name: &'a str,
}

impl<'a> HelmRelease<'a> {
    /// Installs the `old` or the `new` chart, and saves a key.
    fn install(node: &'a Host, name: &'a str, version: &str) -> Result<Self, String> {
        node.run(&format!(
            "helm install {name} /srv/{version}/helm/etcd-rs --values /srv/kubernetes/values.yaml \
             --set backup.url=s3://backups/{name} {WAIT}"
        ))?;
        for file in ["ca.crt", "tls.crt", "tls.key"] {
            node.write("/root/template", format!("{{{{index .data {file:?} | base64decode}}}}"))?;
            let content =
                node.run(&format!("kubectl get secret {name}-client -o go-template-file=template"))?;
            node.write(&format!("/root/{name}-{file}"), content)?;
        }
        let release = Self { node, name };
        release.expect_authentication()?;
        release.save_color("blue")?;
        Ok(release)
    }

    fn upgrade(&self, flags: &str) -> Result<(), String> {
        let name = self.name;
        self.node
            .run(&format!("helm upgrade {name} /srv/new/helm/etcd-rs --reuse-values {flags} {WAIT}"))
            .map(drop)
    }

    fn call(&self, arguments: &str) -> Result<String, String> {
        let name = self.name;
        self.node.run(&format!(
            "etcd-rs-ctl --endpoints=https://{name}.default.svc.cluster.local:2379 \
             --cacert={name}-ca.crt --cert={name}-tls.crt --key={name}-tls.key {arguments}"
        ))
    }

    /// Calls the service as root. The service follows its pods with a delay, so the call is repeated.
    fn ctl(&self, arguments: &str) -> Result<String, String> {
        eventually(|| self.call(&format!("--user=root:{PASSWORD} {arguments}")))
    }

    fn expect_authentication(&self) -> Result<(), String> {
        eventually(|| match self.call("get color") {
            Ok(_) => Ok(Err("the service needs no password".to_owned())),
            Err(error) => contains(&error, "user name is empty").map(Ok),
        })?
    }

    /// Writes the key, waits until the backup has it, and returns its revision.
    fn save_color(&self, color: &str) -> Result<u64, String> {
        let response = self.ctl(&format!("put color {color} --write-out=json"))?;
        bucket::wait_until_saved(self.node, &format!("s3://backups/{}", self.name), &response)
    }
}
