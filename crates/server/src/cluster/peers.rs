//! The connections to the other members, and what they are asked before this one starts.

use std::{
    net::TcpListener,
    thread,
    time::{Duration, Instant},
};

use oarlock_etcd_config::Config;
use oarlock_membership::{Cluster, JoinError, Member, match_peers};
use oarlock_raftnode::bootstrap::{Admission, Survey, SurveyError, ask_members_with};
use oarlock_transport::{Accepts, Identity, TcpError, TcpOptions, TcpTransport};

use crate::{
    exit::{Failure, Kind},
    fault,
};

/// How long one member may take to answer. It may be starting too, and then it accepts connections without answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new member waits until the others agree that it was added, because they do not apply the change at the
/// same time.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a founder waits while the machines of an old cluster are replaced one by one.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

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

/// Asks the peers whether this member may start (M13).
///
/// # Errors
/// They object (exit 78), or a port or a certificate cannot be used.
pub(crate) fn admit(
    admission: &mut Admission,
    config: &Config,
    network: &TcpOptions,
    ports: &[(TcpListener, Accepts)],
) -> Result<(), Failure> {
    let bind = |identity: Identity| {
        let ports = ports.iter().map(|(listener, accepts)| Ok((listener.try_clone()?, *accepts)));
        let address = config.advertise_peer.join(",");
        let ports = ports
            .collect::<Result<_, _>>()
            .map_err(|source| TcpError::Listen { address, source })?;
        TcpTransport::with_listeners(identity.urls(&config.advertise_peer), ports, network.clone())
    };
    let delay = config.founding_delay.unwrap_or(Survey::FOUNDING_DELAY);
    let survey = Survey::new(network.clone()).timeout(REPLACEMENT_TIMEOUT).founding_delay(delay);
    survey.run(admission, bind).map_err(|error| match error {
        SurveyError::Unwelcome(reason) => fault::unwelcome(&reason).at(&config.data_dir, None),
        error => Failure::from_error(Kind::Io, &error),
    })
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
            "--initial-cluster lists no other member that could be asked about the cluster",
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
                "start the members listed in --initial-cluster first, or correct their URLs; an etcd cannot be \
                 joined: bootstrap a new cluster from its backup with `oarlock snapshot restore`",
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
