//! The accepted connections whose handshake has not ended (C4). [`Limits`] chooses the one that makes room.

use std::collections::BTreeMap;
use std::net::{IpAddr, Shutdown};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_tls::half_open::Limits;
use parking_lot::Mutex;

use super::wire::Wire;

/// The age from which a connection may be replaced by another one from its own address. Also bounds how many threads
/// one address can have started in a second.
const EVICTION_AGE: Duration = Duration::from_millis(100);

/// The connections, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct HalfOpen(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    slots: BTreeMap<u64, Slot>,
}

#[derive(Debug)]
struct Slot {
    from: IpAddr,
    since: Instant,
    wire: Option<Arc<Wire>>,
}

impl HalfOpen {
    /// Takes a slot among `max` for a connection from this address, of which one address has at most half. `None` if
    /// all slots are taken, and none may be freed.
    pub(super) fn enter(
        self: &Arc<Self>,
        from: IpAddr,
        wire: Option<Arc<Wire>>,
        max: usize,
    ) -> Option<HalfOpenGuard> {
        let limits =
            Limits { total: max, per_address: max.div_ceil(2), protected_for: EVICTION_AGE };
        let mut table = self.0.lock();
        let open = table.slots.iter().map(|(id, slot)| (*id, slot.from, slot.since));
        let Ok(victim) = limits.to_evict(from, open) else { return None };
        let evicted = victim.and_then(|victim| table.slots.remove(&victim));

        let slot_id = table.next;
        table.next += 1;
        table.slots.insert(slot_id, Slot { from, since: Instant::now(), wire });
        drop(table);

        if let Some(wire) = evicted.and_then(|slot| slot.wire) {
            let _ = wire.shutdown(Shutdown::Both); // an error means that it has ended already
        }
        Some(HalfOpenGuard { half_open: Arc::clone(self), slot_id })
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().slots.len()
    }
}

/// Holds a connection's slot in the table until it is dropped.
#[derive(Debug)]
pub(super) struct HalfOpenGuard {
    half_open: Arc<HalfOpen>,
    slot_id: u64,
}

impl Drop for HalfOpenGuard {
    fn drop(&mut self) {
        self.half_open.0.lock().slots.remove(&self.slot_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 8;

    fn enter(half_open: &Arc<HalfOpen>, from: [u8; 4]) -> Option<HalfOpenGuard> {
        half_open.enter(from.into(), None, MAX)
    }

    fn is_open(half_open: &HalfOpen, entered: &HalfOpenGuard) -> bool {
        half_open.0.lock().slots.contains_key(&entered.slot_id)
    }

    #[test]
    fn one_address_gets_half_of_the_places() {
        let half_open = Arc::new(HalfOpen::default());
        let idle: Vec<_> = std::iter::from_fn(|| enter(&half_open, [10, 0, 0, 1])).collect();
        assert_eq!(idle.len(), MAX / 2);
        std::thread::sleep(EVICTION_AGE);
        let newer = enter(&half_open, [10, 0, 0, 1]).expect("it replaces an idle one");
        assert!(!is_open(&half_open, &idle[0]));
        assert!(is_open(&half_open, &idle[1]));
        assert!(is_open(&half_open, &newer));
        drop((idle, newer));
        assert_eq!(half_open.len(), 0);
    }

    #[test]
    fn idle_connections_keep_nobody_out() {
        let half_open = Arc::new(HalfOpen::default());
        let idle: Vec<_> = [[10, 0, 0, 1], [10, 0, 0, 2]]
            .into_iter()
            .flat_map(|from| std::iter::repeat_n(from, MAX / 2))
            .map(|from| enter(&half_open, from).expect("a place is free"))
            .collect();
        let member = enter(&half_open, [10, 0, 0, 3]).expect("it has fewer than the others");
        assert!(!is_open(&half_open, &idle[0]), "the oldest of those with the most makes room");
        assert!(enter(&half_open, [10, 0, 0, 1]).is_none(), "nobody has more, and all are new");
        assert!(is_open(&half_open, &member), "a handshake is not interrupted from elsewhere");
        assert_eq!(half_open.len(), MAX);
    }

    /// Many addresses with a connection each must not interrupt one another all the time.
    #[test]
    fn whoever_has_one_connection_keeps_it_for_a_while() {
        let half_open = Arc::new(HalfOpen::default());
        let all: Vec<_> = (0..MAX as u8).filter_map(|n| enter(&half_open, [10, 0, 0, n])).collect();
        assert_eq!(all.len(), MAX);
        assert!(enter(&half_open, [10, 0, 1, 1]).is_none());
        std::thread::sleep(EVICTION_AGE);
        assert!(enter(&half_open, [10, 0, 1, 1]).is_some());
    }
}
