//! The connections to the other members, and what they are asked before this one starts.

use std::{
    cell::Cell,
    net::TcpListener,
    thread,
    time::{Duration, Instant},
};

use oarlock_admission::setup::{Applicant, Asker, supported_levels};
use oarlock_etcd_api::MAX_LEVEL;
use oarlock_etcd_config::Config;
use oarlock_membership::{JoinError, Member, match_peers};
use oarlock_raftnode::bootstrap::{Admission, Boot, Remedy, Survey, SurveyError, ask_members_with};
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
/// How long a founder waits while the machines of an old cluster are replaced one by one, and a repair for a majority.
pub(crate) const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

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

/// This member before it runs. It answers the others on `ports` while it waits.
pub(crate) fn applicant<'a>(
    config: &'a Config,
    network: &'a TcpOptions,
    ports: &'a [(TcpListener, Accepts)],
) -> Applicant<'a> {
    let bind = |identity: Identity| {
        let ports = ports.iter().map(|(listener, accepts)| Ok((listener.try_clone()?, *accepts)));
        let address = config.advertise_peer.join(",");
        let ports = ports
            .collect::<Result<_, _>>()
            .map_err(|source| TcpError::Listen { address, source })?;
        TcpTransport::with_listeners(identity.urls(&config.advertise_peer), ports, network.clone())
    };
    Applicant {
        dir: config.member_dir(),
        urls: config.advertise_peer.clone(),
        reads: supported_levels(MAX_LEVEL).lower(config.max_levels),
        asker: Asker { options: network.clone(), application: None },
        bind: Box::new(bind),
        founding_delay: config.founding_delay.unwrap_or(Survey::FOUNDING_DELAY),
        timeout: config.self_repair.then_some(REPLACEMENT_TIMEOUT),
        replaces: config.self_repair,
        is_replacement: Cell::new(false),
    }
}

/// Asks the peers whether this member may start (M13).
///
/// # Errors
/// They object (exit 78), or a port or a certificate cannot be used.
pub(crate) fn admit(
    admission: &mut Admission,
    config: &Config,
    applicant: &Applicant<'_>,
) -> Result<(), Failure> {
    let survey = Survey::new(applicant.asker.options.clone()).timeout(REPLACEMENT_TIMEOUT);
    survey.founding_delay(applicant.founding_delay).run(admission, &*applicant.bind).map_err(
        |error| match error {
            SurveyError::Unwelcome(reason) => fault::unwelcome(&reason).at(&config.data_dir, None),
            error => Failure::from_error(Kind::Io, &error),
        },
    )
}

/// Finds this process in the member list of the running cluster to which its peers belong.
///
/// # Errors
/// No member answers, or the members do not list this one with the same URLs as its flags.
pub(crate) fn join(config: &Config, applicant: &Applicant<'_>) -> Result<Boot, Failure> {
    let (urls, network) = (config.other_peer_urls(), &applicant.asker.options);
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
                    Ok(own) => return Ok(Boot::Join { id: own.id, cluster }),
                    // A founder has its name from the beginning, whether it has run or not (M15).
                    Err(error @ JoinError::AlreadyStarted { id, .. }) => match applicant.confirm_unused(id, &cluster) {
                        Ok(Some(cluster)) => return Ok(Boot::Join { id, cluster }),
                        Ok(None) => join_failure(&error),
                        Err(error) => error.into(),
                    },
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
        JoinError::Initial(_) | JoinError::NotListed { .. } => {
            Failure::from_error(Kind::Usage, error).help(add)
        }
        JoinError::AlreadyStarted { .. } => {
            Failure::from_error(Kind::NotMember, error).remedy(Remedy::PutBack)
        }
        other => Failure::from_error(Kind::NotMember, other).help(add),
    }
}
