//! The settings that installers give to etcd, in the way that each gives them.
//!
//! Addresses and paths are the test's: `CLIENT`, `PEER`, `METRICS` and `HTTP` stand for free ports of 127.0.0.1.

use std::fs;

use oarlock_tests::{Client, Outcome, Process, Scratch, eventually, free_port, http_get, scenario};

use super::{BOUND, oarlock, write_certificates};

#[derive(Clone, Copy)]
struct Settings {
    flags: &'static str,
    variables: &'static str,
    /// The text of `etcd.yml`.
    file: &'static str,
    /// The paths that the installer probes at `METRICS`.
    probes: &'static [&'static str],
}

const NONE: Settings = Settings { flags: "", variables: "", file: "", probes: &[] };

/// `getEtcdCommand` in Kubernetes' `cmd/kubeadm/app/phases/etcd/local.go`.
const KUBEADM: Settings = Settings {
    flags: "--name=cp --data-dir=data --snapshot-count=10000 --feature-gates=InitialCorruptCheck=true
        --watch-progress-notify-interval=5s --listen-metrics-urls=http://METRICS
        --listen-client-urls=https://CLIENT --advertise-client-urls=https://CLIENT
        --listen-peer-urls=https://PEER --initial-advertise-peer-urls=https://PEER --initial-cluster=cp=https://PEER
        --cert-file=server.pem --key-file=server.key --trusted-ca-file=ca.pem --client-cert-auth=true
        --peer-cert-file=peer.pem --peer-key-file=peer.key --peer-trusted-ca-file=ca.pem --peer-client-cert-auth=true",
    probes: &["/livez", "/readyz"],
    ..NONE
};

/// `ETCDConfig` in K3s's `pkg/daemons/executor/executor.go`, as its `pkg/etcd/etcd.go` fills it in.
const RKE2: Settings = Settings {
    flags: "--config-file=etcd.yml",
    file: "\
advertise-client-urls: https://CLIENT
client-transport-security:
  cert-file: server.pem
  client-cert-auth: true
  key-file: server.key
  trusted-ca-file: ca.pem
data-dir: data
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://PEER
initial-cluster: cp-5a1f=https://PEER
initial-cluster-state: new
listen-client-http-urls: https://HTTP
listen-client-urls: https://CLIENT
listen-metrics-urls: http://METRICS
listen-peer-urls: https://PEER
log-outputs:
- stderr
logger: zap
name: cp-5a1f
peer-transport-security:
  cert-file: peer.pem
  client-cert-auth: true
  key-file: peer.key
  trusted-ca-file: ca.pem
snapshot-count: 10000
socket-options:
  reuse-address: true
  reuse-port: true
",
    probes: &["/health?serializable=true"],
    ..NONE
};

/// Talos's `internal/app/machined/pkg/system/services/etcd.go`.
const TALOS: Settings = Settings {
    flags: "--name=cp --data-dir=data --auto-tls=false --peer-auto-tls=false --initial-cluster-state=new
        --listen-client-urls=https://CLIENT --advertise-client-urls=https://CLIENT
        --listen-peer-urls=https://PEER --initial-advertise-peer-urls=https://PEER --initial-cluster=cp=https://PEER
        --cert-file=server.pem --key-file=server.key --trusted-ca-file=ca.pem --client-cert-auth=true
        --peer-cert-file=peer.pem --peer-key-file=peer.key --peer-trusted-ca-file=ca.pem --peer-client-cert-auth=true
        --experimental-initial-corrupt-check=true --experimental-compact-hash-check-enabled=true
        --experimental-watch-progress-notify-interval=5s",
    ..NONE
};

/// `etcdProcess` in kOps's etcd-manager.
const KOPS: Settings = Settings {
    variables: "ETCD_NAME=etcd-a ETCD_DATA_DIR=data ETCD_LOGGER=zap ETCD_LOG_OUTPUTS=stdout ETCD_ENABLE_V2=false
        ETCD_LISTEN_CLIENT_URLS=https://CLIENT ETCD_ADVERTISE_CLIENT_URLS=https://CLIENT
        ETCD_LISTEN_PEER_URLS=https://PEER ETCD_INITIAL_ADVERTISE_PEER_URLS=https://PEER
        ETCD_LISTEN_METRICS_URLS=http://METRICS ETCD_INITIAL_CLUSTER=etcd-a=https://PEER
        ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=-x8Qz ETCD_STRICT_RECONFIG_CHECK=true
        ETCD_CERT_FILE=server.pem ETCD_KEY_FILE=server.key ETCD_TRUSTED_CA_FILE=ca.pem ETCD_CLIENT_CERT_AUTH=true
        ETCD_PEER_CERT_FILE=peer.pem ETCD_PEER_KEY_FILE=peer.key ETCD_PEER_TRUSTED_CA_FILE=ca.pem
        ETCD_PEER_CLIENT_CERT_AUTH=true ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true",
    probes: &["/metrics"],
    ..NONE
};

/// kubeasz's `roles/etcd/templates/etcd.service.j2`. Its default for the directory of the log is empty.
const KUBEASZ: Settings = Settings {
    flags: "--name=etcd-127.0.0.1 --data-dir=data --wal-dir= --snapshot-count=50000 --max-request-bytes=10485760
        --auto-compaction-mode=periodic --auto-compaction-retention=1 --quota-backend-bytes=8589934592
        --listen-client-urls=https://CLIENT,http://HTTP --advertise-client-urls=https://CLIENT
        --listen-peer-urls=https://PEER --initial-advertise-peer-urls=https://PEER --initial-cluster-state=new
        --initial-cluster=etcd-127.0.0.1=https://PEER --initial-cluster-token=etcd-cluster-0
        --cert-file=peer.pem --key-file=peer.key --trusted-ca-file=ca.pem
        --peer-cert-file=peer.pem --peer-key-file=peer.key --peer-trusted-ca-file=ca.pem",
    ..NONE
};

/// Kubespray's `roles/etcd/templates/etcd.env.j2`. Ansible writes some booleans with a capital.
const KUBESPRAY: Settings = Settings {
    variables: "ETCD_NAME=etcd1 ETCD_DATA_DIR=data ETCD_METRICS=basic ETCD_PROXY=off ETCD_SNAPSHOT_COUNT=10000
        ETCD_QUOTA_BACKEND_BYTES=2147483648 ETCD_MAX_REQUEST_BYTES=1572864 ETCD_LOG_LEVEL=info ETCD_MAX_WALS=5
        ETCD_MAX_SNAPSHOTS=5 ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True
        ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
        ETCD_ELECTION_TIMEOUT=5000 ETCD_HEARTBEAT_INTERVAL=250 ETCD_AUTO_COMPACTION_RETENTION=8
        ETCD_LISTEN_CLIENT_URLS=https://CLIENT,https://HTTP ETCD_ADVERTISE_CLIENT_URLS=https://CLIENT
        ETCD_LISTEN_PEER_URLS=https://PEER ETCD_INITIAL_ADVERTISE_PEER_URLS=https://PEER
        ETCD_INITIAL_CLUSTER=etcd1=https://PEER ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
        ETCD_CERT_FILE=peer.pem ETCD_KEY_FILE=peer.key ETCD_TRUSTED_CA_FILE=ca.pem ETCD_CLIENT_CERT_AUTH=true
        ETCD_PEER_CERT_FILE=peer.pem ETCD_PEER_KEY_FILE=peer.key ETCD_PEER_TRUSTED_CA_FILE=ca.pem
        ETCD_PEER_CLIENT_CERT_AUTH=True",
    ..NONE
};

/// The chart's variables, and those of `etcd-env.sh` in Bitnami's image: many are empty, or no flags. The last
/// one is what the manual adds.
const BITNAMI: Settings = Settings {
    variables: "ETCD_NAME=etcd-0 ETCD_DATA_DIR=data ETCD_LOG_LEVEL=info ETCD_AUTH_TOKEN=simple ETCDCTL_API=3
        ETCD_LISTEN_CLIENT_URLS=http://CLIENT ETCD_ADVERTISE_CLIENT_URLS=http://CLIENT,http://etcd.test:2379
        ETCD_LISTEN_PEER_URLS=http://PEER ETCD_INITIAL_ADVERTISE_PEER_URLS=http://PEER
        ETCD_INITIAL_CLUSTER= ETCD_INITIAL_CLUSTER_STATE= ETCD_INITIAL_CLUSTER_TOKEN= ETCD_CERT_FILE= ETCD_KEY_FILE=
        ETCD_TRUSTED_CA_FILE= ETCD_AUTO_TLS=false ETCD_PEER_AUTO_TLS=false ETCD_CLIENT_CERT_AUTH=false
        ETCD_ON_K8S=yes ETCD_START_FROM_SNAPSHOT=no ETCD_DISASTER_RECOVERY=no ETCD_ROOT_PASSWORD=sesame
        ETCD_CONF_FILE=etcd.yml ETCD_SNAPSHOT_HISTORY_LIMIT=1 ETCD_DAEMON_USER=etcd
        ETCD_BOOTSTRAP_WITH_MAJORITY=true",
    ..NONE
};

/// The same image, once it has written a file from its variables `ETCD_CFG_*`.
const BITNAMI_WITH_FILE: Settings = Settings {
    flags: "--config-file etcd.yml",
    file: "name: etcd-0\ndata-dir: data\nauto-compaction-retention: 1\nlisten-client-urls: http://CLIENT\n\
        listen-peer-urls: http://PEER\nclient-transport-security:\n  auto-tls: false\n",
    ..BITNAMI
};

/// Debian's `etcd.service`. Only the ports are added, as in `/etc/default/etcd`.
const DEBIAN: Settings = Settings {
    variables: "DAEMON_ARGS= ETCD_NAME=host.example ETCD_DATA_DIR=etcd/default
        ETCD_LISTEN_CLIENT_URLS=http://CLIENT ETCD_ADVERTISE_CLIENT_URLS=http://CLIENT
        ETCD_LISTEN_PEER_URLS=http://PEER",
    ..NONE
};

/// Starts a member, and writes and reads a key. Returns it, and the URL for clients.
fn serve(scratch: &Scratch, settings: Settings) -> Outcome<(Process, String)> {
    let dir = scratch.path();
    write_certificates(dir)?;
    let ports = [free_port()?, free_port()?, free_port()?, free_port()?];
    let filled = |text: &str| {
        let names = ["CLIENT", "PEER", "METRICS", "HTTP"].iter().zip(ports);
        names.fold(text.to_owned(), |text, (name, port)| {
            text.replace(&format!("//{name}"), &format!("//127.0.0.1:{port}"))
        })
    };
    fs::write(dir.join("etcd.yml"), filled(settings.file))?;
    let mut command = oarlock(dir, &filled(settings.flags));
    let variables = filled(settings.variables);
    command.envs(variables.split_whitespace().filter_map(|word| word.split_once('=')));
    let mut member = Process::spawn("member", &mut command, &dir.join("member.log"))?;
    member.wait_for_log("ready to serve client requests", BOUND)?;

    let texts = [settings.flags, settings.variables, settings.file];
    let is_secure = texts.iter().any(|text| text.contains("https://CLIENT"));
    let url = filled(if is_secure { "https://CLIENT" } else { "http://CLIENT" });
    let client =
        if is_secure { secure(scratch, &url, Some("client"))? } else { Client::new(&url, BOUND)? };
    client.put("k", "v")?;
    assert_eq!(client.get("k")?.expect("written").value, "v");
    assert!(
        !is_secure || secure(scratch, &url, None)?.get("k").is_err(),
        "no certificate is needed"
    );
    for path in settings.probes {
        eventually(path, BOUND, || http_get(ports[2], path).ok().filter(|it| it.status == 200))?;
    }
    let log = member.log_text();
    let mut own_lines = log.lines().filter(|line| !line.starts_with("===="));
    assert!(
        !own_lines.any(|line| line.contains("not a known key") || line.contains("sesame")),
        "{log}"
    );
    Ok((member, url))
}

/// A client with TLS, and with the certificate of this name.
fn secure(scratch: &Scratch, url: &str, name: Option<&str>) -> Outcome<Client> {
    let read = |file: &str| fs::read_to_string(scratch.path().join(file));
    let Some(name) = name else { return Client::with_tls(url, BOUND, &read("ca.pem")?, None) };
    let (cert, key) = (read(&format!("{name}.pem"))?, read(&format!("{name}.key"))?);
    Client::with_tls(url, BOUND, &read("ca.pem")?, Some((&cert, &key)))
}

#[test]
fn the_settings_of_each_installer_start_a_member_that_serves() {
    for (name, settings) in [
        ("kubeadm", KUBEADM),
        ("RKE2", RKE2),
        ("Talos", TALOS),
        ("kOps", KOPS),
        ("kubeasz", KUBEASZ),
        ("Kubespray", KUBESPRAY),
        ("Bitnami", BITNAMI),
        ("Bitnami with a file", BITNAMI_WITH_FILE),
        ("Debian", DEBIAN),
    ] {
        scenario(name, |scratch| serve(scratch, settings).map(drop));
    }
}

/// etcd has no flag for this key, and obeys it.
#[test]
fn a_file_restricts_the_common_names_of_clients() {
    let file = "listen-client-urls: https://CLIENT\nlisten-peer-urls: http://PEER\nclient-transport-security: \
        {cert-file: server.pem, key-file: server.key, trusted-ca-file: ca.pem, allowed-cn: [client]}";
    scenario("allowed-cn", |scratch| {
        let (_member, url) =
            serve(scratch, Settings { flags: "--config-file=etcd.yml", file, ..NONE })?;
        assert!(secure(scratch, &url, Some("peer"))?.get("k").is_err(), "another name is let in");
        Ok(())
    });
}
