//! Translates the flags into the intent of a start, and its refusals into failures that name the flags.

use std::time::Duration;

use oarlock_admission::network::answer_timeout;
use oarlock_admission::setup::{
    Cause, Goal, Intent, Recheck, Refused, Rescue, RescueGuard, SetupError, supported_levels,
};
use oarlock_etcd_api::MAX_LEVEL;
use oarlock_etcd_config::{Config, InitialState, etcd_data};
use oarlock_membership::Cluster;
use oarlock_raftnode::bootstrap::{Remedy, Standalone, Survey};

use super::{bootstrap, force};
use crate::exit::{Failure, Kind};

/// How long a founder or a restored member waits while the machines of an old cluster are replaced one by one, and a
/// repair for a majority.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_mins(15);

/// What the flags ask for. With existing data, the `--initial-*` flags are ignored, as in etcd.
pub(crate) fn of(config: &Config) -> Intent {
    Intent {
        goal: goal(config),
        name: config.name.clone(),
        urls: own_urls(config),
        members: config.initial_cluster.clone(),
        token: config.token.clone(),
        bootstrap_levels: bootstrap::LEVELS,
        adoptable_levels: bootstrap::POSSIBLE.into(),
        reads: supported_levels(MAX_LEVEL).lower(config.max_levels),
        is_server: true,
        application: None,
        lowest_term: 1,
        awaits_all_founders: !config.bootstraps_with_majority,
        replaces: config.self_repair,
        repairs: config.self_repair,
        creates_log_first: false,
        recheck: Recheck::AlwaysAlone,
        rescue_guard: RescueGuard::Ignore,
        founding_delay: config.founding_delay.unwrap_or(Survey::FOUNDING_DELAY),
        timeout: Some(REPLACEMENT_TIMEOUT),
        answer_timeout: answer_timeout(config.election_timeout()),
    }
}

/// A rescue must also recognize the member at its client URLs, since a voter may have been added with one by mistake.
fn own_urls(config: &Config) -> Vec<String> {
    let mut urls = config.advertise_peer.clone();
    if config.force_new.is_some() {
        urls.extend(config.listen_client.iter().map(|listen| listen.url.clone()));
        urls.extend_from_slice(&config.advertise_client);
    }
    urls
}

fn goal(config: &Config) -> Goal {
    let has_served = etcd_data::has_lost_imported_log(&config.data_dir); // such a member never bootstraps again (D5)
    let may_found = config.initial_state == InitialState::New && !has_served;
    let has_peers = config.discovery.is_some() || !config.other_peer_urls().is_empty();
    match config.force_new {
        Some(order) => Goal::Rescue(Rescue {
            options: Standalone { again: true, ..force::standalone(order) },
            asks: !config.skip_rescue_check,
        }),
        None if config.self_repair && has_peers => Goal::Enter { may_found },
        None if may_found => Goal::Found,
        None => Goal::JoinAsListed,
    }
}

/// Refuses, for `check-config`, what the start of a member without data refuses before it asks anybody.
pub(crate) fn check_without_data(config: &Config) -> Result<(), Failure> {
    if config.may_have_data() {
        return Ok(());
    }

    let goal = goal(config);
    let checked = match goal {
        Goal::Rescue(_) => Err(SetupError::NothingToRescue { dir: config.member_dir() }),
        _ if config.discovery.is_some() => Ok(()),
        Goal::JoinAsListed if config.other_peer_urls().is_empty() => Err(SetupError::NoMembers),
        Goal::Found | Goal::Enter { may_found: true } => {
            let founders = Cluster::from_initial(&config.token, &config.initial_cluster);
            founders.map(drop).map_err(SetupError::Founders)
        }
        _ => Ok(()),
    };
    checked.map_err(|error| in_terms_of_flags(config, error))
}

/// The failure for a start with this `goal` that was refused.
pub(crate) fn failure(config: &Config, goal: Goal, refused: Refused<Failure>) -> Failure {
    let failure = match refused.cause {
        Cause::Program(failure) => failure,
        // The start has already repaired what it could.
        Cause::Setup(error) => in_terms_of_flags(config, error).repairable(false),
    };

    // A member without peers has nobody to be replaced by, so the advice for its damage stays.
    let has_peers = matches!(goal, Goal::Enter { .. });
    match refused.not_repaired {
        Some(reason) if has_peers => failure
            .context(format_args!("the member does not repair itself, because {reason}"))
            .caused_by(&reason)
            .help("correct that if you can, and start again, or do it by hand")
            .remedy(Remedy::SaveAndReplace),
        _ => failure,
    }
}

fn in_terms_of_flags(config: &Config, error: SetupError) -> Failure {
    match error {
        SetupError::NothingToRescue { .. } => force::no_data(config),
        SetupError::Unwelcome(_) => Failure::from(error).at(&config.data_dir, None),
        SetupError::AloneBesideOther { .. } => {
            warn_of_list(config);
            Failure::from_error(Kind::NotMember, &error)
                .at(&config.data_dir, None)
                .help(
                    "to give up this member's data instead, save it with `oarlock snapshot export`, move its data \
                     directory aside, add the member to the other cluster (etcdctl member add), and start it with \
                     --initial-cluster-state existing. For a new, empty cluster, stop all members, and move all their \
                     data directories aside",
                )
        }
        SetupError::NoMembers => Failure::new(
            Kind::Usage,
            "--initial-cluster lists no other member that could be asked about the cluster",
        )
        .help("list the members as `etcdctl member add` printed them"),
        SetupError::Unreachable(error) => Failure::new(
            Kind::InUse,
            format_args!("cannot fetch cluster information: no other member answers ({error})"),
        )
        .help(
            "start the members listed in --initial-cluster first, or correct their URLs; a new cluster needs \
             --initial-cluster-state=new; an etcd cannot be joined: bootstrap a new cluster from its backup with \
             `oarlock snapshot restore`",
        ),
        other => other.into(),
    }
}

/// Warns a sole member whose flags list others.
pub(crate) fn warn_of_list(config: &Config) {
    let others = config.other_peer_urls().join(", ");
    if !others.is_empty() {
        log::warn!(
            target: "oarlock_server::serve",
            "this member runs alone, although --initial-cluster also lists {others}: that flag does not change a \
             member that has data. To keep this data, add the others to this cluster (etcdctl member add). To \
             bootstrap a new cluster with them, stop all, and move their data directories aside"
        );
    }
}
