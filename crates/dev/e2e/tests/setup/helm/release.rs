//! Stands for Kubernetes: runs the pods that `helm template` renders as processes.
//!
//! Each pod has a loopback address, and a hosts file with the names of all pods. Volumes and buckets are directories.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use e2e::{Http, LONG_TIMEOUTS, eventually, free_port, programs, tool};
use serde_json::Value;
use tempfile::TempDir;

use crate::{contrib_file, e2e};

/// The pods that can run, in the order of their addresses.
const PODS: [&str; 8] = [
    "etcd-voter-0",
    "etcd-voter-1",
    "etcd-voter-2",
    "etcd-voter-3",
    "etcd-voter-4",
    "etcd-observer-0",
    "etcd-backup",
    "etcd-auth",
];

/// Renders the release `etcd` in the namespace `shop`. Returns its objects, or the error of helm.
pub(super) fn render(values: &[&str]) -> Result<Vec<Value>, String> {
    render_chart(&contrib_file("helm/etcd-rs"), "etcd", &[&["image.repository=etcd-rs"], values].concat())
}

pub(super) fn render_chart(chart: &Path, release: &str, values: &[&str]) -> Result<Vec<Value>, String> {
    let mut helm = Command::new(tool("helm"));
    helm.args(["template", release, "--namespace=shop"])
        .arg(chart)
        .args(values.iter().map(|value| format!("--set={value}")));
    let output = helm.output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok(serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap())
}

pub(super) fn is_hook(object: &Value) -> bool {
    object["metadata"]["annotations"]["helm.sh/hook"].is_string()
}

/// The spec of a pod with its annotations, whose change restarts the pod, too.
fn annotated(template: &Value) -> Value {
    let mut spec = template["spec"].clone();
    spec["annotations"] = template["metadata"]["annotations"].clone();
    spec
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

/// A running pod. Dropping it kills the process.
struct Pod {
    spec: Value,
    process: Child,
}

impl Drop for Pod {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// An installed release.
pub(super) struct Release {
    /// The pods by their host names.
    pods: BTreeMap<String, Pod>,
    /// The pod of the job that has not run yet.
    job: Option<Value>,
    /// The list of voters in the `ConfigMap`.
    config: Value,
    /// Keeps the addresses of this release apart from those of other tests.
    port: u16,
    directory: TempDir,
}

impl Release {
    pub(super) fn new() -> Self {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let release =
            Self { pods: BTreeMap::new(), job: None, config: Value::Null, port: free_port(), directory };
        let line =
            |pod: &str| format!("{} {pod}.etcd-members.shop.svc.cluster.local\n", release.address(pod));
        let service = format!("{} etcd.shop.svc.cluster.local\n", release.address(PODS[0]));
        fs::write(release.path("hosts"), PODS.map(line).concat() + &service).unwrap();
        release
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn address(&self, pod: &str) -> String {
        let [high, low] = self.port.to_be_bytes();
        format!("127.{}.{high}.{low}", 100 + PODS.iter().position(|known| *known == pod).unwrap())
    }

    /// `helm upgrade --install`. Returns the pods that it has started or restarted.
    pub(super) fn upgrade(&mut self, values: &[&str]) -> Vec<String> {
        self.upgrade_except(values, &[])
    }

    /// An upgrade that has not reached the pods `late` yet.
    pub(super) fn upgrade_except(&mut self, values: &[&str], late: &[&str]) -> Vec<String> {
        // `helm template` cannot look up the secrets of the first installation.
        let kept = [
            "tls.peerSecret=etcd-peer,tls.serverSecret=etcd-server,tls.clientSecret=etcd-client",
            "tls.rootSecret=etcd-root",
        ];
        let kept: &[&str] = if self.config.is_null() { &[] } else { &kept };
        let mut wanted = BTreeMap::new();
        for object in render(&[values, kept].concat()).unwrap() {
            let name = text(&object["metadata"]["name"]);
            let spec = &object["spec"];
            let template = &spec["template"]["spec"];
            match text(&object["kind"]) {
                "ConfigMap" => self.config = object["data"].clone(),
                "Secret" => {
                    fs::create_dir(self.path(name)).unwrap();
                    for (key, data) in object["data"].as_object().unwrap() {
                        fs::write(self.path(name).join(key), STANDARD.decode(text(data)).unwrap()).unwrap();
                    }
                }
                "StatefulSet" => {
                    let numbers = 0..spec["replicas"].as_u64().unwrap();
                    wanted.extend(numbers.map(|number| (format!("{name}-{number}"), template.clone())));
                }
                "Deployment" => _ = wanted.insert(name.to_owned(), annotated(&spec["template"])),
                "Job" if !is_hook(&object) => self.job = Some(template.clone()),
                "Pod" => _ = wanted.insert(text(&spec["hostname"]).to_owned(), spec.clone()),
                _ => {}
            }
        }
        self.pods.retain(|name, pod| late.contains(&&**name) || wanted.get(name) == Some(&pod.spec));
        wanted.retain(|name, _| !late.contains(&&**name) && !self.pods.contains_key(name));
        for (name, spec) in &wanted {
            self.start(name, spec.clone());
        }
        wanted.into_keys().collect()
    }

    /// What `helm rollback` does before it applies a revision with these values.
    pub(super) async fn run_rollback_hook(&self, values: &[&str]) {
        let hook = render(values).unwrap().into_iter().find(is_hook).unwrap();
        self.run_job(&hook["spec"]["template"]["spec"]).await;
    }

    async fn run_job(&self, spec: &Value) {
        let container = &spec["containers"][0];
        let mut job = self.command("etcd-auth", spec, container, &container["command"]);
        eventually("the job", async || job.output().unwrap().status.success().then_some(())).await;
    }

    pub(super) fn stop(&mut self, pod: &str) {
        self.pods.remove(pod);
    }

    /// `helm uninstall`, which keeps volumes and secrets.
    pub(super) fn uninstall(&mut self) {
        self.pods.clear();
    }

    fn start(&mut self, name: &str, spec: Value) {
        let log = File::options().create(true).append(true).open(self.path(&format!("{name}.log"))).unwrap();
        let container = &spec["containers"][0];
        let mut command = self.command(name, &spec, container, &container["command"]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.pods.insert(name.to_owned(), Pod { spec, process });
    }

    /// The directory of a volume.
    fn volume(&self, pod: &str, spec: &Value, name: &Value) -> PathBuf {
        let volume = items(&spec["volumes"]).find(|volume| volume["name"] == *name).unwrap_or(&Value::Null);
        let named = [&volume["secret"]["secretName"], &volume["persistentVolumeClaim"]["claimName"]];
        let own = format!("{}-{pod}", text(name));
        let directory = self.path(named.into_iter().find_map(Value::as_str).unwrap_or(&own));
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    /// A command line in a container, with its variables, volumes and address.
    fn command(&self, pod: &str, spec: &Value, container: &Value, words: &Value) -> Command {
        let local = |word: &str, variables: &[(&str, String)]| {
            let mut word = word.replace("0.0.0.0", &self.address(pod));
            for (name, value) in variables {
                word = word.replace(&format!("$({name})"), value);
            }
            let (flag, path) = word.split_at(word.find('=').map_or(0, |at| at + 1));
            let mounted = items(&container["volumeMounts"]).find_map(|mount| {
                let rest = Path::new(path).strip_prefix(text(&mount["mountPath"])).ok()?;
                Some(self.volume(pod, spec, &mount["name"]).join(rest))
            });
            let bucket = path.strip_prefix("s3://").map(|name| self.path(name));
            mounted.or(bucket).map_or_else(|| word.clone(), |path| format!("{flag}{}", path.display()))
        };
        let mut variables = Vec::new();
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = match from["configMapKeyRef"]["key"].as_str() {
                Some(key) => text(&self.config[key]).to_owned(),
                None if from["fieldRef"]["fieldPath"] == "metadata.name" => pod.to_owned(),
                None if from["secretKeyRef"].is_object() => {
                    let [name, key] = ["name", "key"].map(|field| text(&from["secretKeyRef"][field]));
                    fs::read_to_string(self.path(name).join(key)).unwrap()
                }
                None => local(text(&variable["value"]), &variables),
            };
            variables.push((text(&variable["name"]), value));
        }
        let ours = programs().server.parent().unwrap().display();
        e2e::privilege::require_namespaces();
        let mut command = Command::new("unshare");
        command.env_clear().env("PATH", format!("{ours}:{}", std::env::var("PATH").unwrap()));
        command.args([
            "--map-root-user",
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$0" /etc/hosts && exec "$@""#,
        ]);
        command.arg(self.path("hosts")).args(items(words).map(|word| local(text(word), &variables)));
        command.envs(variables);
        command
    }

    /// `kubectl exec POD -- etcd-rs-ctl LINE`.
    pub(super) fn ctl(&self, pod: &str, line: &str) -> Output {
        let words = ["etcd-rs-ctl"].into_iter().chain(LONG_TIMEOUTS).chain(line.split(' ')).collect();
        let spec = &self.pods[pod].spec;
        self.command(pod, spec, &spec["containers"][0], &words).output().unwrap()
    }

    /// Restarts these pods with empty volumes.
    pub(super) fn lose_volumes(&mut self, pods: &[&str]) {
        let specs: Vec<Value> = pods.iter().map(|pod| self.pods.remove(*pod).unwrap().spec.clone()).collect();
        for (pod, spec) in pods.iter().zip(specs) {
            fs::remove_dir_all(self.path(&format!("data-{pod}"))).unwrap();
            self.start(pod, spec);
        }
    }

    /// The body of a successful response from the metrics port of a pod.
    pub(super) async fn get(&self, pod: &str, path: &str) -> Option<String> {
        let address = format!("{}:2381", self.address(pod));
        TcpStream::connect(&address).ok()?;
        let response = Http::send_to(&address, "GET", path, &[], "").await;
        if response.status == 200 { Some(response.body().await) } else { None }
    }

    /// Whether a probe of a pod succeeds. A member must not have ended.
    pub(super) async fn probe(&mut self, name: &str, probe: &str) -> bool {
        let pod = self.pods.get_mut(name).unwrap();
        if let Some(status) = pod.process.try_wait().unwrap() {
            // The backup ends if its first login fails, and Kubernetes restarts it.
            assert_eq!(name, "etcd-backup", "the pod has ended with {status}");
            let spec = pod.spec.clone();
            self.start(name, spec);
            return false;
        }
        let Some(path) = pod.spec["containers"][0][probe]["httpGet"]["path"].as_str() else { return true };
        let path = path.to_owned();
        self.get(name, &path).await.is_some()
    }

    /// `helm upgrade --wait --wait-for-jobs`.
    pub(super) async fn ready(&mut self) {
        for name in self.pods.keys().cloned().collect::<Vec<_>>() {
            eventually(&name, async || self.probe(&name, "readinessProbe").await.then_some(())).await;
        }
        if let Some(spec) = self.job.take() {
            self.run_job(&spec).await;
        }
    }

    pub(super) fn log(&self, pod: &str) -> String {
        fs::read_to_string(self.path(&format!("{pod}.log"))).unwrap_or_default()
    }
}

impl Drop for Release {
    #[expect(clippy::print_stderr, reason = "shown only with a failed test")]
    fn drop(&mut self) {
        for pod in PODS.iter().filter(|_| std::thread::panicking()) {
            let log = self.log(pod);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {pod}\n{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
