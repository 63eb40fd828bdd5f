//! The API server, the controller manager and the scheduler. Only the first listens, on 127.0.0.1; it dials the
//! members, and the other two dial it.

use super::STEP_TIMEOUT;
use super::api::Api;
use crate::certificates::ClientFiles;
use crate::drivers::foreign;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Cluster, Outcome, Process, free_port};
use oarlock_transport::tls::{Authority, Request};
use serde_json::json;
use std::fs;
use std::path::Path;

/// Files are named relative to the test's directory, in which the programs run.
const API_SERVER: &[&str] = &[
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none", // the others refuse a loopback address
    "--tls-cert-file=apiserver.pem",
    "--tls-private-key-file=apiserver.key",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-issuer=https://127.0.0.1",
    "--service-account-key-file=accounts.pem",
    "--service-account-signing-key-file=accounts.key",
    "--service-cluster-ip-range=192.0.2.0/24", // for documentation (RFC 5737); nothing dials a service
    "--disable-admission-plugins=TaintNodesByCondition", // no kubelet reports a node as ready
    "--watch-cache-sizes=podtemplates#0",
    // Short, so that history is compacted and leases expire during the faults.
    "--etcd-compaction-interval=15s",
    "--event-ttl=10s",
    "--lease-reuse-duration-seconds=2",
];

/// For the controller manager and the scheduler. Each exits if it cannot renew its lease in time, and the default of
/// 10 s is less than a restore takes on a busy machine.
const CLIENT: &[&str] = &[
    "--kubeconfig=kubeconfig.json",
    "--secure-port=0",
    "--leader-elect-lease-duration=60s",
    "--leader-elect-renew-deadline=50s",
];

const CONTROLLER_MANAGER: &[&str] = &[
    "--controllers=*,-node-lifecycle-controller", // it would taint nodes that have no kubelet
    "--root-ca-file=kubernetes-ca.pem",
    "--flex-volume-plugin-dir=volume-plugins",
];

/// The three programs, which are killed on drop.
#[derive(Debug)]
pub(super) struct ControlPlane {
    processes: Vec<Process>,
}

impl ControlPlane {
    /// Starts the programs with their files in `dir`, and returns a client of the API server once that is ready.
    pub(super) fn start(
        cluster: &Cluster,
        dir: &Path,
        store: &ClientFiles,
    ) -> Outcome<(Self, Api)> {
        let port = free_port()?;
        let api = write_credentials(dir, port)?;
        let members = cluster.members.iter().filter_map(|member| member.flags.secure_client_url());
        let addresses = [
            format!("--secure-port={port}"),
            format!("--etcd-servers={}", members.collect::<Vec<_>>().join(",")),
            format!("--etcd-cafile={}", store.ca.display()),
            format!("--etcd-certfile={}", store.cert.display()),
            format!("--etcd-keyfile={}", store.key.display()),
        ];

        let spawn = |program, args: &[&[&str]]| {
            let mut command = foreign::installed(program, dir)?;
            Process::spawn(
                program,
                command.args(args.concat()),
                &dir.join(format!("{program}.log")),
            )
        };

        let api_server =
            spawn("kube-apiserver", &[API_SERVER, &addresses.each_ref().map(String::as_str)])?;
        let mut this = Self { processes: vec![api_server] };
        retry("a ready API server", STEP_TIMEOUT, || {
            if let Err(ended) = this.check_running() {
                return Ok(Err(ended));
            }
            let answer = api.open("/readyz")?.complete()?;
            ensure(answer.status == 200, || answer.body).map(Ok)
        })??;

        this.processes.push(spawn("kube-controller-manager", &[CLIENT, CONTROLLER_MANAGER])?);
        this.processes.push(spawn("kube-scheduler", &[CLIENT])?);
        Ok((this, api))
    }

    /// Fails if one of the programs has ended.
    pub(super) fn check_running(&mut self) -> Outcome {
        self.processes.iter_mut().try_for_each(|process| match process.ended() {
            None => Ok(()),
            Some(_) => Err(process.failure("has ended")),
        })
    }
}

/// Writes certificates, an administrator's token and a kubeconfig, and returns a client that uses them.
fn write_credentials(dir: &Path, port: u16) -> Outcome<Api> {
    let (authority, ca) = (Authority::new("the CA of Kubernetes")?, dir.join("kubernetes-ca.pem"));
    authority.write_ca(&ca)?;
    for name in ["apiserver", "accounts"] {
        let issued = authority.issue(&Request::new(["127.0.0.1"]).common_name(name))?;
        issued.write(dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")))?;
    }
    let token = format!("{:032x}", fastrand::u128(..));
    fs::write(dir.join("tokens.csv"), format!("{token},admin,1,system:masters\n"))?;
    let cluster =
        json!({"server": format!("https://127.0.0.1:{port}"), "certificate-authority": ca});
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    });
    fs::write(dir.join("kubeconfig.json"), kubeconfig.to_string())?;
    Api::new(port, &ca, &token)
}
