//! A control plane of Kubernetes on three members with TLS.
//!
//! The leader of the members is killed, all are restarted one after the other, and one is replaced. Meanwhile clients
//! count up in objects, informers follow those and the pods, and a deployment shrinks. Then the members are restored
//! from a backup. No program of Kubernetes is ever restarted. After each fault:
//!
//! - Every acknowledged count is there, and no list was stale. The rolling restart has failed no request.
//! - Every informer has seen each count once, and equals a fresh list. Only the restore makes it list again.
//! - The deployment grows: the controllers create pods, and the scheduler binds them.

mod api;
mod control_plane;
mod counter;
mod faults;
mod informer;
mod manifest;

use crate::certificates::{ClientFiles, secure};
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Cluster, Outcome, Scratch, server_binary};
use api::{Api, Versions};
use control_plane::ControlPlane;
use counter::{Counters, Tally};
use informer::Informer;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// How long a step may take on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);

/// Flags of kubeadm's manifest. The log is cut sooner than there, so that a new member starts from a snapshot.
const FLAGS: [&str; 4] = [
    "--peer-client-cert-auth=true",
    "--experimental-watch-progress-notify-interval=5s",
    "--snapshot-count=200",
    "--snapshot-catchup-entries=100",
];

/// The collections with counters. The API server serves the first from its watch cache, and the second from the store.
const CACHED: &str = "/api/v1/namespaces/default/configmaps";
const UNCACHED: &str = "/api/v1/namespaces/default/podtemplates";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// The two sizes of the deployment.
const FEW_PODS: usize = 10;
const MANY_PODS: usize = 40;

/// Runs the steps of this module, with logs and data in `scratch`. The programs of Kubernetes are on the `PATH`.
///
/// # Errors
/// If a program is missing, a step times out or a check fails.
pub fn kubernetes(scratch: &Scratch, say: &mut dyn FnMut(&str)) -> Outcome {
    let dir = scratch.path();
    let mut cluster = Cluster::prepare(dir, 3, &FLAGS, &server_binary()?)?;
    let files = secure(&mut cluster, dir, dir)?;
    cluster.start_all()?;
    let mut test = ControlPlaneTest::start(cluster, dir, &files)?;
    say(&format!("the control plane is up, and has scheduled {MANY_PODS} pods"));
    manifest::apply(&test.api)?;
    say("the manifest of docs/deploy is valid, and its pods pass the level `restricted`");
    let uncompacted = test.api.get(UNCACHED)?;

    let tally = test.survive(faults::kill_leader)?;
    say(&format!("the leader was killed: {tally}"));
    let tally = test.survive(faults::restart_each)?;
    ensure(tally.failed.is_empty(), || format!("the rolling restart failed requests: {tally}"))?;
    say(&format!("every member was restarted: {tally}"));
    let tally = test.survive(faults::replace_follower)?;
    say(&format!("a member was replaced: {tally}"));
    test.wait_for_compaction(&uncompacted)?;
    say("the API server has compacted the history");
    let tally = test.restore(dir, &files)?;
    say(&format!("the members were restored from a backup: {tally}"));
    for informer in test.informers() {
        say(&format!("{informer}, nothing missed"));
    }
    Ok(())
}

struct ControlPlaneTest {
    control_plane: ControlPlane,
    cluster: Cluster,
    api: Api,
    counters: Counters,
    /// The informers of the collections with counters.
    counts: [Informer; 2],
    pods: Informer,
}

impl ControlPlaneTest {
    fn start(cluster: Cluster, dir: &Path, files: &ClientFiles) -> Outcome<Self> {
        let (control_plane, api) = ControlPlane::start(&cluster, dir, files)?;
        let room = json!({"cpu": "64", "memory": "256Gi", "pods": "110"});
        for name in ["n1", "n2", "n3"] {
            let status = json!({"capacity": room, "allocatable": room});
            api.create("/api/v1/nodes", &json!({"metadata": {"name": name}, "status": status}))?;
        }
        let labels = json!({"app": "web"});
        // Without a kubelet, only a pod without a grace period is ever removed.
        let containers = json!([{"name": "web", "image": "none"}]);
        let pod = json!({"terminationGracePeriodSeconds": 0, "containers": containers});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec =
            json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
        let created = || api.get("/api/v1/namespaces/default/serviceaccounts/default");
        retry("the controllers' first work", STEP_TIMEOUT, created)?;
        api.create(DEPLOYMENTS, &json!({"metadata": {"name": "web"}, "spec": spec}))?;

        let counts = [Informer::start(&api, CACHED)?, Informer::start(&api, UNCACHED)?];
        let pods = Informer::start(&api, PODS)?;
        let kinds = [(CACHED, json!({})), (UNCACHED, json!({"template": template}))];
        let counters = Counters::create(&api, &kinds)?;
        let test = Self { control_plane, cluster, api, counters, counts, pods };
        test.scale(MANY_PODS)?;
        test.wait_for_pods(MANY_PODS)?;
        Ok(test)
    }

    fn informers(&self) -> impl Iterator<Item = &Informer> {
        self.counts.iter().chain([&self.pods])
    }

    /// Runs `fault` under load, and then the checks.
    fn survive(
        &mut self,
        fault: fn(&mut Cluster, &dyn Fn() -> Outcome) -> Outcome,
    ) -> Outcome<Tally> {
        let lists: Vec<_> = self.informers().map(Informer::lists).collect();
        self.scale(FEW_PODS)?;
        let tally = self.counters.count_during(|progress| fault(&mut self.cluster, progress))?;
        self.check()?;
        // A new list would hide what the watch has missed.
        for (informer, before) in self.informers().zip(lists) {
            ensure(informer.lists() == before, || {
                format!("{informer}: its watch could not resume")
            })?;
        }
        Ok(tally)
    }

    /// Checks that the deployment has shrunk and can grow, and that the informers are right.
    fn check(&mut self) -> Outcome {
        self.control_plane.check_running()?;
        self.wait_for_pods(FEW_PODS)?;
        self.scale(MANY_PODS)?;
        self.wait_for_pods(MANY_PODS)?;
        self.informers().try_for_each(|informer| informer.check().map(drop))?;
        self.control_plane.check_running()
    }

    /// Restores a backup under the running control plane, whose caches must forget everything after the backup.
    fn restore(&mut self, dir: &Path, files: &ClientFiles) -> Outcome<Tally> {
        let saved: Vec<Versions> =
            self.counts.iter().map(Informer::check).collect::<Outcome<_>>()?;
        let saved_counters = self.counters.clone();
        let backup = faults::back_up(&self.cluster, dir, files)?;

        self.api.create(CACHED, &json!({"metadata": {"name": "after-the-backup"}}))?;
        self.counters.count_during(|_| Ok(()))?;
        self.scale(FEW_PODS)?;
        self.wait_for_pods(FEW_PODS)?;
        self.informers().try_for_each(|informer| informer.check().map(drop))?;

        faults::restore(&mut self.cluster, dir, &backup)?;
        for (informer, saved) in self.counts.iter().zip(saved) {
            retry("the state of the backup", STEP_TIMEOUT, || informer.compare(&saved))?;
        }
        self.wait_for_pods(MANY_PODS)?;
        self.counters = saved_counters;
        self.scale(FEW_PODS)?;
        let tally = self.counters.count_during(|_| Ok(()))?;
        self.check()?;
        Ok(tally)
    }

    fn scale(&self, replicas: usize) -> Outcome {
        let (path, patch) =
            (format!("{DEPLOYMENTS}/web/scale"), json!({"spec": {"replicas": replicas}}));
        retry("scaling", STEP_TIMEOUT, || self.api.patch(&path, &patch).map(drop))
    }

    /// Waits until there are `replicas` pods, each bound to a node.
    fn wait_for_pods(&self, replicas: usize) -> Outcome {
        // A fault can cut a deletion short, which only a kubelet would finish.
        let is_live = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_null();
        retry(&format!("{replicas} pods on nodes"), STEP_TIMEOUT, || {
            let live = self.pods.count(is_live);
            let bound = self.pods.count(|pod| is_live(pod) && pod["spec"]["nodeName"].is_string());
            ensure([live, bound] == [replicas; 2], || format!("{bound} of {live} have a node"))
        })
    }

    /// Waits until the revision of `list` cannot be read any more.
    fn wait_for_compaction(&self, list: &Value) -> Outcome {
        let version = api::version(list)?;
        let path = format!("{UNCACHED}?resourceVersion={version}&resourceVersionMatch=Exact");
        retry("a compaction", STEP_TIMEOUT, || {
            let status = self.api.open(&path)?.status;
            ensure(status == api::GONE, || format!("{path} answers {status}"))
        })
    }
}
