//! Applies the manifest of `docs/deploy`. There is no kubelet, so its pods are created but never run.

use super::STEP_TIMEOUT;
use super::api::{self, Api};
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Failure, Outcome};
use serde_json::json;

const MANIFEST: &str = include_str!("../../../../docs/deploy/kubernetes.yaml");
const VOLUME_POD: &str = include_str!("../../../../docs/deploy/volume-pod.yaml");

const PODS: &str = "/api/v1/namespaces/deploy/pods";
const BUDGETS: &str = "/apis/policy/v1/namespaces/deploy/poddisruptionbudgets";

/// Checks that the objects pass strict validation, and their pods the security level `restricted`.
pub(super) fn apply(api: &Api) -> Outcome {
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    api.create("/api/v1/namespaces", &json!({"metadata": {"name": "deploy", "labels": labels}}))?;
    let account = || api.get("/api/v1/namespaces/deploy/serviceaccounts/default");
    retry("the namespace's service account", STEP_TIMEOUT, account)?;
    let containers = json!([{"name": "root", "image": "none"}]);
    let unrestricted = json!({"metadata": {"name": "root"}, "spec": {"containers": containers}});
    must_refuse(api.create(PODS, &unrestricted), "violates PodSecurity")?;

    for object in MANIFEST.split("\n---\n") {
        let collection = match object.lines().find_map(|line| line.strip_prefix("kind: ")) {
            Some("Service") => "/api/v1/namespaces/deploy/services",
            Some("StatefulSet") => "/apis/apps/v1/namespaces/deploy/statefulsets",
            Some("NetworkPolicy") => "/apis/networking.k8s.io/v1/namespaces/deploy/networkpolicies",
            Some("PodDisruptionBudget") => BUDGETS,
            kind => return Err(Failure::new(format!("add the kind {kind:?} to this test"))),
        };
        let misspelled = format!("{object}\nmisspelled: true");
        must_refuse(api.create_strictly(collection, &misspelled), "unknown field")?;
        api.create_strictly(collection, object)?;
    }

    // The security level is enforced only when the controller creates a pod, and a refusal becomes an event.
    retry("three pods under the disruption budget", STEP_TIMEOUT, || {
        let pods = api::items(&api.get(PODS)?).count();
        let budget = api.get(&format!("{BUDGETS}/oarlock"))?;
        let events = api.get("/api/v1/namespaces/deploy/events")?;
        ensure(pods == 3 && budget["status"]["desiredHealthy"] == 2, || {
            let events: Vec<_> = api::items(&events).map(|event| &event["message"]).collect();
            format!("{pods} pods, the budget {}, and the events {events:?}", budget["status"])
        })
    })?;
    api.create_strictly(PODS, VOLUME_POD).map(drop)
}

/// Shows that a check of the API server is switched on.
fn must_refuse<T>(answer: Outcome<T>, reason: &str) -> Outcome {
    match answer {
        Err(failure) if failure.to_string().contains(reason) => Ok(()),
        Err(failure) => Err(failure),
        Ok(_) => Err(Failure::new(format!("the API server did not answer `{reason}`"))),
    }
}
