//! Decides whether `--force-new-cluster` rescues the member (M18).

use oarlock_admission::setup::{Applicant, RescueMarker, RescueNeed};
use oarlock_etcd_config::{Config, ForceNew, TailChoice};
use oarlock_membership::UncommittedTail;
use oarlock_raftnode::{
    WalStore,
    bootstrap::{Boot, Standalone},
};

use crate::exit::Failure;

/// How the member of `log` starts with the flag.
///
/// # Errors
/// The other members show that no rescue is needed, or that this is the wrong survivor (exit 78).
pub(crate) fn boot(
    config: &Config,
    force: ForceNew,
    log: &WalStore,
    applicant: &Applicant<'_>,
) -> Result<Boot, Failure> {
    let marker = RescueMarker::of(&config.member_dir());
    if !marker.has_restarted(log)? {
        log::warn!(
            target: "oarlock_server::start",
            "--force-new-cluster is ignored: this member was rescued before, or its rescue was refused, and it has not \
             started without the flag since. Take the flag out; if the majority is lost, stop the member, and run \
             `oarlock rescue`"
        );
        return Ok(Boot::Restart);
    }
    if !config.skip_rescue_check {
        let need =
            applicant.check_rescue(&applicant.survivor(log)?, &config.other_peer_urls(), None);
        if !matches!(need, Ok(RescueNeed::Alone | RescueNeed::Rescue)) {
            // A supervisor repeats the start until the others happen to be silent.
            marker.set()?;
            return Ok(need.map(|_| Boot::Restart)?);
        }
    }
    Ok(Boot::Standalone(Standalone { again: true, ..standalone(force) }))
}

/// Converts the flags into the library's type.
pub(crate) fn standalone(force: ForceNew) -> Standalone {
    let tail = uncommitted_tail(force.tail);
    Standalone { tail, keep_cluster_id: force.keep_cluster_id, again: false }
}

/// Converts the flag into the library's type.
pub(crate) fn uncommitted_tail(choice: TailChoice) -> UncommittedTail {
    match choice {
        TailChoice::Keep => UncommittedTail::Keep,
        TailChoice::Discard => UncommittedTail::Discard,
    }
}
