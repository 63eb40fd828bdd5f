//! The flags of a rescue (M18).

use oarlock_etcd_config::{Config, ForceNew, TailChoice};
use oarlock_membership::UncommittedTail;
use oarlock_raftnode::bootstrap::Standalone;

use crate::exit::{Failure, Kind};

/// The failure of `--force-new-cluster` if the directory is empty, or its member was still joining.
pub(crate) fn no_data(config: &Config) -> Failure {
    let dir = config.data_dir.display();
    Failure::new(Kind::Usage, format_args!("--force-new-cluster, but there is no data in {dir}"))
        .help("give the --data-dir of the survivor, or take the flag out")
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
