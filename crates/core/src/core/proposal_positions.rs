//! The log positions, by index and term, at which this node's own proposals were appended.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use oarlock_membership::ProposalId;
use oarlock_wire::Forward;

/// A proposal that was appended, here or by the leader, and is not committed yet.
#[derive(Debug)]
pub(super) struct ProposalPosition {
    pub(super) index: u64,
    pub(super) term: u64,
    /// Whether it is never to be proposed in another term.
    pub(super) bound: bool,
    /// The proposal, in case it has to be proposed again.
    pub(super) forward: Forward,
}

/// Positions in the order of their indexes. Nearly always, they are added at the end and removed at the front. Several
/// may have the same index, in the log of a deposed leader and in that of its successor. The committed entry shows
/// which one is valid.
///
/// Forgetting a proposal only marks it: after a partition, hundreds of thousands of deadlines may pass at once, and
/// searching for each would take too long. Marked ones are removed together when they are half of all.
#[derive(Debug, Default)]
pub(super) struct ProposalPositions {
    positions: VecDeque<ProposalPosition>,
    forgotten: BTreeSet<ProposalId>,
}

impl ProposalPositions {
    /// The minimal number of marked positions before they are removed.
    const MIN_SWEEP: usize = 1024;

    pub(super) fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    pub(super) fn trim(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Adds the position of a proposal.
    pub(super) fn insert(&mut self, position: ProposalPosition) {
        if self.positions.back().is_none_or(|last| last.index <= position.index) {
            return self.positions.push_back(position);
        }
        let at = self.positions.partition_point(|other| other.index <= position.index);
        self.positions.insert(at, position);
    }

    /// Removes and returns all positions of terms before `term`.
    pub(super) fn remove_before_term(
        &mut self,
        term: u64,
    ) -> impl Iterator<Item = ProposalPosition> {
        let positions = std::mem::take(&mut self.positions).into_iter();
        let (over, positions): (VecDeque<ProposalPosition>, _) =
            positions.partition(|position| position.term < term);
        self.positions = positions;
        let forgotten = &mut self.forgotten;
        over.into_iter().filter(|position| !take_forgotten(forgotten, position))
    }

    /// Forgets a proposal, if it has a position.
    pub(super) fn forget(&mut self, id: ProposalId) {
        if self.positions.is_empty() {
            return;
        }
        self.forgotten.insert(id);
        if self.forgotten.len() >= Self::MIN_SWEEP.max(self.positions.len() / 2) {
            let forgotten = std::mem::take(&mut self.forgotten);
            self.positions.retain(|position| !forgotten.contains(&position.forward.id));
        }
    }

    /// Removes and returns all positions with these indexes.
    pub(super) fn remove(
        &mut self,
        indexes: RangeInclusive<u64>,
    ) -> impl Iterator<Item = ProposalPosition> {
        let start = self.positions.partition_point(|position| position.index < *indexes.start());
        let end = self.positions.partition_point(|position| position.index <= *indexes.end());
        let forgotten = &mut self.forgotten;
        self.positions.drain(start..end).filter(|position| !take_forgotten(forgotten, position))
    }
}

/// Takes the id of a removed position out of the `forgotten` ones. Returns whether it was among them.
fn take_forgotten(forgotten: &mut BTreeSet<ProposalId>, position: &ProposalPosition) -> bool {
    !forgotten.is_empty() && forgotten.remove(&position.forward.id)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use oarlock_wire::ForwardKind;

    use super::*;

    fn forward(sequence: u64) -> Forward {
        let id = ProposalId { origin: 1, incarnation: 1, sequence };
        Forward { id, kind: ForwardKind::Normal, data: Bytes::new(), term: 0 }
    }

    fn position(index: u64, sequence: u64) -> ProposalPosition {
        ProposalPosition { index, term: 1, bound: false, forward: forward(sequence) }
    }

    fn sequences(positions: impl IntoIterator<Item = ProposalPosition>) -> Vec<u64> {
        positions.into_iter().map(|position| position.forward.id.sequence).collect()
    }

    #[test]
    fn places_are_found_in_whatever_order_they_came() {
        let mut positions = ProposalPositions::default();
        for (index, sequence) in [(5, 1), (9, 2), (7, 3), (6, 4), (9, 5)] {
            positions.insert(position(index, sequence));
        }
        let mut nine = sequences(positions.remove(9..=9));
        nine.sort_unstable();
        assert_eq!(nine, [2, 5], "both were thought to stand there");
        assert!(positions.remove(8..=8).next().is_none());
        assert!(positions.remove(9..=9).next().is_none());
        positions.forget(forward(4).id);
        assert_eq!(sequences(positions.remove(0..=6)), [1]);
        assert_eq!(sequences(positions.remove(7..=7)), [3]);
        assert!(positions.is_empty());
        assert!(positions.remove(7..=7).next().is_none());
    }

    /// O12: a search of all positions for each expired proposal would hold up the ticks for seconds.
    #[test]
    fn forgetting_many_proposals_takes_linear_work() {
        const COUNT: u64 = 30_000;
        let mut positions = ProposalPositions::default();
        for n in 1..=COUNT {
            positions.insert(position(n, n));
        }
        let mut swept = 0;
        for n in 1..=COUNT {
            let before = positions.positions.len();
            positions.forget(forward(n).id);
            if positions.positions.len() < before {
                swept += before as u64;
            }
            assert!(swept <= 3 * COUNT, "{swept} positions were searched to forget {n}");
        }
    }

    #[test]
    fn what_is_forgotten_goes_away_in_time() {
        let mut positions = ProposalPositions::default();
        for n in 1..=4000 {
            positions.insert(position(n, n));
        }
        for n in 1..=3000 {
            positions.forget(forward(n).id);
        }
        assert!(positions.positions.len() < 3000, "{} are kept", positions.positions.len());
        assert!(positions.remove(2999..=2999).next().is_none());
        assert_eq!(sequences(positions.remove(0..=3002)), [3001, 3002]);

        for n in 3003..=4000 {
            positions.forget(forward(n).id);
        }
        assert!(positions.remove(0..=4000).next().is_none());
        assert!(positions.is_empty());

        // Forgetting proposals without a position leaves nothing behind.
        positions.insert(position(5000, 5000));
        for n in 0..4 * ProposalPositions::MIN_SWEEP as u64 {
            positions.forget(forward(n + 9000).id);
        }
        assert!(positions.forgotten.len() < ProposalPositions::MIN_SWEEP);
        assert_eq!(sequences(positions.remove(5000..=5000)), [5000]);
    }
}
