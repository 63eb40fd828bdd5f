//! The flags of a rescue (M18), and the revisions that it skips (D9).

use oarlock_etcd_api::KvMachine;
use oarlock_etcd_config::{Config, ForceNew, TailChoice};
use oarlock_membership::UncommittedTail;
use oarlock_raftnode::bootstrap::{Recovered, ReplayError, Standalone, rescue_into_snapshot};
use oarlock_raftnode::storage::WalStore;

use crate::exit::{Failure, Kind};

/// The failure of `--force-new-cluster` if the directory is empty, or its member was still joining.
pub(crate) fn no_data(config: &Config) -> Failure {
    let dir = config.data_dir.display();
    Failure::new(Kind::Usage, format_args!("--force-new-cluster, but there is no data in {dir}"))
        .help("give the --data-dir of the survivor, or take the flag out")
}

/// Rescues the member, and skips the revisions that the lost members may have given out. `None` if `force` skips none.
pub(crate) fn rescue_with_bump(
    log: &mut WalStore,
    options: Standalone,
    force: ForceNew,
) -> Result<Option<Recovered>, ReplayError> {
    if force.bump_revision == 0 {
        return Ok(None);
    }

    let machine = KvMachine::default().replaying_through(u64::MAX); // no change of users is news
    let snapshots = log.snapshots();
    let mut revision = 0;
    // No entry skips revisions, so the skip goes into a snapshot that replaces the log (D9). It follows the replay,
    // because an earlier skip would change the outcome of acknowledged transactions.
    let recovered = rescue_into_snapshot(log, &*snapshots, options, machine, |machine| {
        revision = machine.skip_revisions(force.bump_revision)?;
        Ok(())
    })?;

    log::warn!(
        target: "oarlock_server::start",
        "the rescued member goes on from revision {revision}, and all earlier ones count as compacted"
    );
    Ok(Some(recovered))
}

/// Converts the flags into the library's type.
pub(crate) fn standalone(force: ForceNew) -> Standalone {
    let tail = uncommitted_tail(force.tail);
    Standalone { keep_cluster_id: force.keep_cluster_id, ..Standalone::new(tail) }
}

/// Converts the flag into the library's type.
pub(crate) fn uncommitted_tail(choice: TailChoice) -> UncommittedTail {
    match choice {
        TailChoice::Keep => UncommittedTail::Keep,
        TailChoice::Discard => UncommittedTail::Discard,
    }
}
