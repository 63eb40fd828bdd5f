//! Decides when a leader raises the levels, and to which.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::{Cluster, Levels, Member, quorum};
use oarlock_wire::levels::{FLOOR, LevelGate};

use crate::Core;

/// The levels that an [absent founder](absent_founders) is assumed to read, unless it has reported lower ones.
pub fn absent_founder_reads(gate: &LevelGate, id: u64) -> Levels {
    gate.reads(id).unwrap_or(Levels::ALL).lower(Levels::new(FLOOR, u32::MAX))
}

/// Whether it is worth calling [`raise`].
pub fn may_raise(core: &Core) -> bool {
    core.could_upgrade_levels() || core.could_begin_history()
}

/// Appends the entry that raises the levels to those that all members read, if these are higher, and returns them.
pub fn raise(
    core: &mut Core,
    gate: &mut LevelGate,
    floor: Levels,
    is_connected: impl Fn(u64) -> bool,
) -> Option<Levels> {
    if gate.level_upgrades().in_log().covers(gate.own()) {
        return None;
    }

    // A majority of founders has to be able to work, so the upgrade does not wait for a minority that has never run.
    // Such a founder must read the cluster's levels when it starts (L1, L2).
    let directory_ids = core.known_directory_ids();
    let absent =
        absent_founders(core.cluster(), &directory_ids, |id| id == core.id() || is_connected(id));
    let cap =
        absent.iter().map(|id| absent_founder_reads(gate, *id)).fold(Levels::ALL, Levels::lower);

    let members = &core.configuration().ids() - &absent;
    let now = core.level_upgrades().in_log();
    let agreed = gate.propose_upgrade(core.id(), &members, is_connected).unwrap_or(now);
    // No handshake admits a peer below the floor, so that much needs nobody's word (L10).
    let to = agreed.lower(cap).higher(now).higher(floor);

    let is_upgraded = to != now && core.handle_level_upgrade(to);
    gate.follow(core.level_upgrades());
    is_upgraded.then_some(to)
}

/// The founders for which a level upgrade does not wait: those that are not present and have published nothing, if they
/// are a minority. Only a founder has a name before it publishes one.
pub fn absent_founders(
    cluster: &Cluster,
    directory_ids: &BTreeMap<u64, u64>,
    is_present: impl Fn(u64) -> bool,
) -> BTreeSet<u64> {
    let voters = cluster.voters();
    let unpublished = voters.clone().filter(|voter| is_unpublished_founder(voter, directory_ids));
    let absent: BTreeSet<_> =
        unpublished.map(|voter| voter.id).filter(|id| !is_present(*id)).collect();

    let voters = voters.count();
    if quorum::is_majority(voters - absent.len(), voters) { absent } else { BTreeSet::new() }
}

fn is_unpublished_founder(voter: &Member, directory_ids: &BTreeMap<u64, u64>) -> bool {
    let has_published = directory_ids.contains_key(&voter.id) || !voter.client_urls.is_empty();
    !voter.name.is_empty() && !has_published
}
