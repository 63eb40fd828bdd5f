//! The connections to the other members, and what they are asked before this one starts.

use std::{
    io::Read,
    net::TcpListener,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_etcd_config::Config;
use oarlock_membership::{Cluster, JoinError, Member, match_peers};
use oarlock_raftnode::bootstrap::ask_members_with;
use oarlock_transport::{
    Accepts, FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, TcpOptions, TcpTransport,
    query_with,
};

use super::succession::Answers;
use crate::exit::{Failure, Kind};

/// How long one member may take to answer. It may be starting too, and then it accepts connections without answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new member waits until the others agree that it was added, because they do not apply the change at the
/// same time.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The query for the cluster that a founder waits to found. It is not that for the members, since a joiner would join
/// that cluster, and a member with data would take itself for the stranger (M1).
const QUERY_PLAN: &str = "oarlock.planned";

/// How members connect. Reads the certificates.
///
/// # Errors
/// A certificate cannot be used.
pub(crate) fn options(config: &Config) -> Result<TcpOptions, Failure> {
    let largest = config.max_request_bytes.saturating_mul(2).max(16 << 20);
    let options = TcpOptions::new().max_frame(largest);
    Ok(match &config.peer_certificates {
        Some(certificates) => options.tls(certificates.load()?),
        None => options,
    })
}

/// The clusters that the other founders report; `None` for each that does not answer. Founders that wait for a
/// predecessor are asked only if this one `is_waiting` too.
pub(crate) fn ask_founders(config: &Config, network: &TcpOptions, is_waiting: bool) -> Answers {
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    let (names, urls): (Vec<_>, Vec<_>) = others.cloned().unzip();
    let mut answers = ask_members_with(network, &urls, ANSWER_TIMEOUT);
    for (answer, urls) in answers.iter_mut().zip(&urls).filter(|it| is_waiting && it.0.is_none()) {
        let planned = query_with(network, urls, QUERY_PLAN, Bytes::new(), ANSWER_TIMEOUT);
        *answer = planned.ok().and_then(|planned| Cluster::decode(&planned).ok());
    }
    names.into_iter().zip(answers).collect()
}

/// Reports `cluster` to waiting founders on `ports`, as its member `id`, until the result is dropped.
///
/// # Errors
/// A port or a certificate cannot be used.
pub(crate) fn announce(
    cluster: &Cluster,
    id: u64,
    ports: &[(TcpListener, Accepts)],
    network: &TcpOptions,
) -> Result<TcpTransport, Failure> {
    let start = || -> Result<_, Box<dyn std::error::Error>> {
        let ports =
            ports.iter().map(|(listener, accepts)| listener.try_clone().map(|it| (it, *accepts)));
        let urls = cluster.member(id).into_iter().flat_map(|own| own.peer_urls.clone());
        let identity = Identity::new(id, cluster.id()).urls(urls);
        let transport = TcpTransport::with_listeners(
            identity,
            ports.collect::<Result<_, _>>()?,
            network.clone(),
        )?;
        transport.start(Arc::new(Waiting(cluster.encode().into())))?;
        Ok(transport)
    };
    start().map_err(|error| Failure::from_error(Kind::Io, &*error))
}

/// A founder without a node, and the encoded cluster that it waits to found.
struct Waiting(Bytes);

impl Handler for Waiting {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn receive(&self, _: u64, _: Lane, _: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        Ok(())
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }

    fn query(&self, kind: &str, _: Bytes) -> Option<Bytes> {
        (kind == QUERY_PLAN).then(|| self.0.clone())
    }
}

/// Finds this process in the member list of the running cluster to which its peers belong.
///
/// # Errors
/// No member answers, or the members do not list this one with the same URLs as its flags.
pub(crate) fn join(config: &Config, network: &TcpOptions) -> Result<(Member, Cluster), Failure> {
    let urls = config.other_peer_urls();
    if urls.is_empty() {
        return Err(Failure::new(
            Kind::Usage,
            "--initial-cluster lists nobody who could be asked about the cluster",
        )
        .help("list the members as `etcdctl member add` printed them"));
    }
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut is_logged = false;
    loop {
        let answer =
            ask_members_with(network, std::slice::from_ref(&urls), ANSWER_TIMEOUT).pop().flatten();
        let failure = match answer {
            None => Failure::new(
                Kind::InUse,
                format_args!(
                    "cannot fetch cluster information: no other member answers at {}",
                    urls.join(", ")
                ),
            )
            .help(
                "start the members listed in --initial-cluster first, or correct their URLs; an etcd cannot be joined: \
                 found a new cluster from its backup with `oarlock snapshot restore`",
            ),
            Some(cluster) => {
                let members: Vec<Member> = cluster.members().cloned().collect();
                match match_peers(&config.initial_cluster, &members, &config.name) {
                    Ok(own) => return Ok((own, cluster)),
                    Err(error) => join_failure(&error),
                }
            }
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        if !is_logged {
            is_logged = true;
            log::warn!(
                target: "oarlock_server::peers",
                "{}; trying again for {} s", failure.text(), JOIN_TIMEOUT.as_secs()
            );
        }
        thread::sleep(RETRY_PAUSE);
    }
}

fn join_failure(error: &JoinError) -> Failure {
    let add =
        "add the member first (etcdctl member add) and use the --initial-cluster that it prints";
    match error {
        JoinError::Initial(_) | JoinError::NotListed { .. } => Failure::from_error(Kind::Usage, error).help(add),
        JoinError::AlreadyStarted { .. } => Failure::from_error(Kind::NotMember, error)
            .help("if the data directory was moved, give its --data-dir; if it is lost, do as the error says"),
        other => Failure::from_error(Kind::NotMember, other).help(add),
    }
}
