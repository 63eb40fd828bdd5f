//! The policy: when a range splits, and which hosts it has. Each host decides for the ranges that it leads.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_host::{Host, host_of};

use crate::Failure;
use crate::machines::Ranges;
use crate::router::{Action, serve_here};

const REPLICAS: usize = 3;
/// After this time the next range gets its turn. The group goes on with the move by itself.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);

fn leads(host: &Host<Ranges>, range: u64) -> bool {
    host.group(range).is_ok_and(|node| node.leader() == node.id())
}

/// Halves the ranges that have more than `max_keys`. A split that fails is tried again in the next round.
pub fn split_large_ranges(host: &Host<Ranges>, max_keys: u64) -> Result<(), Failure> {
    let store = &host.machines().store;
    let records = store.read()?.records()?;
    for (range, record) in records {
        if record.keys <= max_keys || !leads(host, range) {
            continue;
        }

        let middle = store.read()?.scan(&record.bounds)?.nth(usize::try_from(record.keys / 2)?);
        let Some(key) = middle.transpose()?.map(|(key, _)| key.value().to_owned()) else {
            continue;
        };
        serve_here(host, &key, Action::Split)?;
    }
    Ok(())
}

/// Makes the moves that are due, one at a time, and lets rescued ranges grow again.
pub fn move_misplaced_ranges(host: &Host<Ranges>) {
    let linked = host.status().linked;
    for range in host.groups().into_iter().filter(|range| leads(host, *range)) {
        let Ok(node) = host.group(range) else { continue };
        let hosts: BTreeSet<_> =
            node.cluster().members().map(|member| host_of(member.id)).collect();
        let may_grow = hosts.len() < REPLICAS && node.cluster().learners().count() == 0;
        if may_grow && let Some(to) = linked.iter().find(|other| !hosts.contains(other)) {
            let _ = host.add_member(range, *to).map(|added| added.wait()); // or in a later round
        }

        let Some((from, to)) = next_move(range, &hosts, &linked) else { continue };
        match host.move_member(range, from, to, MOVE_TIMEOUT).wait() {
            Ok(()) => log::info!("range {range} has moved from host {from} to host {to}"),
            Err(error) => log::warn!("{error:?}"),
        }
    }
}

/// A range belongs on the three hosts that rank highest for it (rendezvous hashing). A member only ever moves up, so
/// leaders that know different `candidates` do not undo each other's moves.
pub fn next_move(range: u64, hosts: &BTreeSet<u32>, candidates: &[u32]) -> Option<(u32, u32)> {
    // With more members, a move is under way.
    if hosts.len() != REPLICAS {
        return None;
    }

    let from = hosts.iter().copied().min_by_key(|host| rank(range, *host))?;
    let outsiders = candidates.iter().copied().filter(|host| !hosts.contains(host));
    let to = outsiders.max_by_key(|host| rank(range, *host))?;
    (rank(range, to) > rank(range, from)).then_some((from, to))
}

/// `SplitMix64`'s finalizer. The hasher of `std` may differ between versions of Rust, and so between hosts.
fn rank(range: u64, host: u32) -> u64 {
    let mixed = range.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(host);
    let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
