//! The containers that the files of `docs/deploy` describe.

use super::yaml::documents;
use serde_json::Value;
use std::collections::BTreeMap;

const COMPOSE: &str = include_str!("../../../../docs/deploy/compose.yaml");
const KUBERNETES: &str = include_str!("../../../../docs/deploy/kubernetes.yaml");
const VOLUME_POD: &str = include_str!("../../../../docs/deploy/volume-pod.yaml");

const NAMESPACE: &str = "example";
const LIST_FLAG: &str = "--initial-cluster=";

#[derive(Clone)]
pub(super) struct Container {
    /// The member's name, which ends in a digit.
    pub(super) name: String,
    /// The name under which other containers reach this one.
    pub(super) host: String,
    pub(super) args: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    /// Where its persistent volume is mounted.
    pub(super) mount: String,
    pub(super) readiness: Probe,
    /// The probes whose failure restarts the container.
    pub(super) liveness: Vec<Probe>,
}

impl Container {
    /// The container with the next number, as a higher `replicas` or a copy of the service gives it.
    pub(super) fn successor(&self) -> Self {
        let (stem, digit) = self.name.split_at(self.name.len() - 1);
        let name = format!("{stem}{}", digit.parse::<u8>().expect("a digit") + 1);
        let mut next = Self { host: self.host.replace(&self.name, &name), name, ..self.clone() };
        for arg in next.args.iter_mut().filter(|arg| !arg.starts_with(LIST_FLAG)) {
            *arg = arg.replace(&self.name, &next.name);
        }
        next
    }

    pub(super) fn peer_url(&self) -> String {
        format!("http://{}:2380", self.host)
    }

    /// Replaces the list of the initial cluster, where the file has it.
    pub(super) fn set_list(&mut self, list: &str) {
        match self.args.iter_mut().find(|arg| arg.starts_with(LIST_FLAG)) {
            Some(arg) => *arg = format!("{LIST_FLAG}{list}"),
            None => list.clone_into(self.env.get_mut("ETCD_INITIAL_CLUSTER").expect("a list")),
        }
    }
}

#[derive(Clone)]
pub(super) enum Probe {
    Http { port: u16, path: String },
    Command(Vec<String>),
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no scalar")).to_owned()
}

fn number(value: &Value) -> u16 {
    text(value).parse().expect("a number")
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list")).iter()
}

fn named<'a>(list: &'a Value, name: &Value) -> &'a Value {
    items(list).find(|item| item["name"] == *name).unwrap_or_else(|| panic!("no {name} in {list}"))
}

pub(super) fn compose() -> Vec<Container> {
    let file = documents(&COMPOSE.replace("$$", "$")).remove(0);
    let mut unused_volumes = file["volumes"].as_object().expect("volumes").clone();
    let mut containers = Vec::new();
    for (name, service) in file["services"].as_object().expect("services") {
        let volume = text(&service["volumes"][0]);
        let (volume, mount) = volume.split_once(':').expect("a named volume");
        assert!(unused_volumes.remove(volume).is_some(), "{name} has no volume of its own");
        let check = &service["healthcheck"]["test"];
        assert_eq!(check[0], "CMD");
        let env = service["environment"].as_object().expect("variables");
        containers.push(Container {
            name: name.clone(),
            host: name.clone(),
            args: items(&service["command"]).map(text).collect(),
            env: env.iter().map(|(name, value)| (name.clone(), text(value))).collect(),
            mount: mount.to_owned(),
            readiness: Probe::Command(items(check).skip(1).map(text).collect()),
            liveness: Vec::new(),
        });
    }
    containers
}

/// Returns the pods, and checks the settings that make Kubernetes treat them as the test does.
pub(super) fn stateful_set() -> Vec<Container> {
    let objects = documents(KUBERNETES);
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let set = of_kind("StatefulSet").next().expect("a StatefulSet");
    let spec = &set["spec"];
    assert_eq!(spec["podManagementPolicy"], "Parallel");

    let labels = &spec["template"]["metadata"]["labels"];
    for service in of_kind("Service") {
        assert_eq!(service["spec"]["selector"], *labels);
        assert_eq!(service["metadata"]["labels"], *labels);
    }
    let spread = &spec["template"]["spec"]["topologySpreadConstraints"][0];
    assert_eq!(spread["minDomains"], "3", "two nodes would share the pods of a deleted one");
    assert!(spread["nodeTaintsPolicy"].is_null(), "a drained node must still count");
    let headless =
        of_kind("Service").find(|service| service["metadata"]["name"] == spec["serviceName"]);
    let headless = &headless.expect("the service of the StatefulSet")["spec"];
    assert_eq!(headless["clusterIP"], "None");
    assert_eq!(headless["publishNotReadyAddresses"], "true");
    let budget = &of_kind("PodDisruptionBudget").next().expect("a disruption budget")["spec"];
    assert_eq!(budget["selector"]["matchLabels"], *labels);
    assert_eq!(budget["maxUnavailable"], "1");

    let policy = &of_kind("NetworkPolicy").next().expect("a network policy")["spec"];
    assert_eq!(policy["podSelector"]["matchLabels"], *labels);
    let [peers, clients, metrics] = [0, 1, 2].map(|rule| &policy["ingress"][rule]);
    assert_eq!(
        [peers, clients, metrics].map(|rule| number(&rule["ports"][0]["port"])),
        [2380, 2379, 2381]
    );
    assert_eq!(peers["from"], serde_json::json!([{"podSelector": {"matchLabels": labels}}]));
    assert_eq!(clients["from"][0], serde_json::json!({"podSelector": {}}));

    let (member, helper) = (&spec["template"]["spec"], &documents(VOLUME_POD)[0]["spec"]);
    let pause = number(&member["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]);
    assert!(pause >= 30, "a pod stops while DNS caches have the old address of the one before");
    assert!(number(&member["terminationGracePeriodSeconds"]) >= pause + 30);
    assert_eq!(helper["securityContext"], member["securityContext"]);
    for field in ["image", "resources", "volumeMounts"] {
        assert_eq!(helper["containers"][0][field], member["containers"][0][field]);
    }

    let name = text(&set["metadata"]["name"]);
    (0..number(&spec["replicas"])).map(|ordinal| pod(spec, &format!("{name}-{ordinal}"))).collect()
}

fn pod(set: &Value, name: &str) -> Container {
    let container = &set["template"]["spec"]["containers"][0];
    let startup = &container["startupProbe"];
    let seconds = number(&startup["periodSeconds"]) * number(&startup["failureThreshold"]);
    assert!(seconds > 15 * 60, "the startup probe ends a repair after {seconds} s");

    let mut env = BTreeMap::new();
    for variable in items(&container["env"]) {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => name.to_owned(),
            Some("metadata.namespace") => NAMESPACE.to_owned(),
            _ => expand(&variable["value"], &env),
        };
        env.insert(text(&variable["name"]), value);
    }
    let probe = |kind: &str| {
        let request = &container[kind]["httpGet"];
        let port = number(&named(&container["ports"], &request["port"])["containerPort"]);
        Probe::Http { port, path: text(&request["path"]) }
    };
    let claim = &set["volumeClaimTemplates"][0]["metadata"]["name"];
    Container {
        name: name.to_owned(),
        host: format!("{name}.{}.{NAMESPACE}.svc", text(&set["serviceName"])),
        args: items(&container["args"]).map(|arg| expand(arg, &env)).collect(),
        env,
        mount: text(&named(&container["volumeMounts"], claim)["mountPath"]),
        readiness: probe("readinessProbe"),
        liveness: vec![probe("startupProbe"), probe("livenessProbe")],
    }
}

/// Replaces each `$(NAME)`, as the kubelet does.
fn expand(template: &Value, env: &BTreeMap<String, String>) -> String {
    let mut expanded = text(template);
    for (name, value) in env {
        expanded = expanded.replace(&format!("$({name})"), value);
    }
    expanded
}
