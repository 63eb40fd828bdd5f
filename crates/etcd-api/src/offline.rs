//! The backup of a member that does not run.

use std::io::{Read, Seek, Write};

use oarlock_kv::backup::{Member, Origin, SaveError};
use oarlock_membership::Cluster;
use oarlock_raftnode::bootstrap::Replayed;

use crate::{KvMachine, version::CLUSTER_VERSION};

/// Writes the state of a stopped member to the empty `file`, as `etcdctl snapshot save` would. Returns the number of
/// keys and the revision.
///
/// # Errors
/// The file cannot be written or read.
pub fn write_backup(
    member: &Replayed<KvMachine>,
    file: &mut (impl Read + Write + Seek),
) -> Result<(u64, i64), SaveError> {
    let origin = origin(&member.cluster, member.applied_index, member.applied_term);
    member.state.published().store.with(|store| {
        store.write_backup(origin, file)?;
        Ok((store.size().keys, store.revision()))
    })
}

/// What a backup at this position of the log says about its cluster.
pub(crate) fn origin(cluster: &Cluster, index: u64, term: u64) -> Origin {
    let mut origin = Origin::new(CLUSTER_VERSION);
    for member in cluster.members() {
        let mut saved = Member::new(member.id, &member.name);
        saved.peer_urls.clone_from(&member.peer_urls);
        saved.client_urls.clone_from(&member.client_urls);
        saved.is_learner = member.is_learner;
        origin.members.push(saved);
    }

    origin.removed = cluster.removed().iter().copied().collect();
    origin.index = index;
    origin.term = term;
    origin
}
