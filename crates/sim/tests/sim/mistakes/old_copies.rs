//! A member goes back to a copy from any moment of its directory's life, with or without a history id (M19, M22).

use oarlock_core::bootstrap::DirectoryVerdict;

use super::past::Past;
use super::process::{self, Node};
use super::search::PASTS;
use super::sequence::{Action, Age};
use super::volume::Volume;
use super::world::{MACHINES, World};

pub(super) const BEFORE_FIRST_RUN: &str = "is told that its copy is from before its first run";
pub(super) const BEFORE_HISTORY: &str = "is told that its copy is from before the history id";
pub(super) const REPAIRED: &str = "repairs a copy that lacks its own id";
pub(super) const KEPT: &str = "keeps a copy that may hold the only writes";

/// The rounds after which a new directory has long been a full member.
const OLDEST_COPY: u64 = 64;

impl World {
    /// Takes the [`Age::Drawn`] copy, if a machine's directory has reached the age for it.
    pub(super) fn copy_if_due(&mut self, at: usize) {
        let now = self.round;
        if self.machines[at].copies_at.take_if(|due| *due <= now).is_some() {
            self.copy_machine(at, Age::Drawn);
        }
    }

    /// Prepares a cluster, and copies each new directory at an age of its own. Most ages are within the first rounds.
    fn prepare_with_copies(&mut self, past: Past, count: usize) {
        self.holds_levels = self.random.one_in(3);
        for at in 0..MACHINES {
            let oldest = OLDEST_COPY >> self.random.below(7);
            self.machines[at].copy_age = Some(self.random.below(oldest));
        }
        self.prepare(past, count);

        for at in 0..MACHINES {
            self.machines[at].copy_age = None;
            if self.machines[at].copies_at.take().is_some() {
                self.copy_machine(at, Age::Drawn);
            }
        }

        if std::mem::take(&mut self.holds_levels) {
            self.wait(10, |_| false); // the upgrade draws a history id
            self.settle();
        }

        // A sole voter without a history id would serve on beside the cluster that it has grown into (M19).
        self.copies.retain(|_, (own, volume)| volume.voters != [own.id] || has_history(volume));
    }

    /// Takes a long sequence of actions, whose older copies are from any moment.
    pub(super) fn play_with_any_copies(&mut self) {
        let mut sequence = self.draw_sequence();
        let count = sequence.members;
        self.prepare_with_copies(sequence.past, count);

        // A majority of copies without a history id would begin another history.
        let first = self.random.below(count as u64) as usize;
        let minority = Vec::from_iter((0..count).cycle().skip(first).take(count / 2));
        self.copies.retain(|(at, _), (_, volume)| minority.contains(at) || has_history(volume));

        for action in &mut sequence.actions {
            if let Action::Revert(_, age) = action {
                *age = Age::Drawn;
            }
        }
        self.trace(0, format_args!("begins {sequence:?}"));
        self.take_all(&sequence.actions, count);
        self.end_faults(count);
    }

    /// A bare majority writes, and one of its followers is reverted. Then the rest of that majority goes down, and the
    /// copy restarts beside the members that were away. It must not elect one of them.
    pub(super) fn revert_to_any_moment(&mut self) {
        let count = if self.random.one_in(4) { 5 } else { 3 };
        let past = self.random.choice(&PASTS).expect("pasts");
        self.prepare_with_copies(past, count);

        let mut machines = Vec::from_iter(0..count);
        machines.rotate_left(self.random.below(count as u64) as usize);
        while !self.copies.contains_key(&(machines[count / 2], Age::Drawn)) {
            machines.rotate_left(1);
        }
        let (away, majority) = machines.split_at(count / 2);
        let (copy, holders) = (majority[0], &majority[1..]);
        let mut actions = vec![Action::Elect(holders[0])];
        actions.extend(away.iter().copied().map(Action::Stop));
        self.take_all(&actions, count);

        let is_noticed = self.would_notice(holders[0], copy);
        self.take_all(&[Action::Revert(1 << copy, Age::Drawn)], count);
        if is_noticed {
            self.note_noticed(copy);
        }

        let mut actions = Vec::from_iter(holders.iter().copied().map(Action::Stop));
        actions.push(Action::Start(copy));
        actions.extend(away.iter().copied().map(Action::Start));
        self.take_all(&actions, count);
        self.end_faults(count);
    }

    /// Whether `leader` remembers more of machine `at` than its copy holds. A sole voter leads, and does not listen.
    fn would_notice(&self, leader: usize, at: usize) -> bool {
        let (directory, volume) = &self.copies[&(at, Age::Drawn)];
        let own = volume.contents().expect("a copy holds a member").recovered;
        let remembers = |node: &Node| {
            node.leads()
                && node.core.matched_peers().get(&own.id) > Some(&own.last_index)
                && node.core.known_directory_ids().contains_key(&own.id)
        };
        self.machines[at].directory == Some(*directory)
            && self.node(leader).is_some_and(remembers)
            && volume.voters != [own.id]
    }

    /// A leader has told a machine that it has lost entries. So its copy no longer excuses the loss of a write.
    fn note_noticed(&mut self, at: usize) {
        let (directory, volume) = &self.copies[&(at, Age::Drawn)];
        let own = volume.contents().expect("a copy holds a member").recovered;
        self.histories[directory.history].has_gone_back = false;

        if own.history().is_settled {
            return;
        }
        if own.hard_state.term <= 1 {
            self.note(at, BEFORE_FIRST_RUN);
        } else {
            self.note(at, BEFORE_HISTORY);
        }
        if self.is_repairing && own.known_directory_ids().contains_key(&own.id) {
            self.note(at, KEPT);
        }
    }

    /// A repair has set aside the `old` data. Without a history id, too little shows that the others have its writes.
    pub(super) fn check_repair_of_copy(&mut self, at: usize, old: &Volume) {
        let Some(DirectoryVerdict::LostEntries { .. }) = old.verdict() else { return };
        let Some(own) = old.contents().map(|contents| contents.recovered) else { return };
        let has_own_id = own.known_directory_ids().contains_key(&own.id);

        assert!(
            !has_own_id || own.history().history.is_some(),
            "machine {at} repairs a log that has run without a history id (M22)"
        );
        if !has_own_id {
            self.note(at, REPAIRED);
        }
    }

    pub(super) fn copy_machine(&mut self, at: usize, age: Age) {
        let machine = &self.machines[at];
        let Some(directory) = machine.directory else { return };
        let mut volume = machine.volume.copy();
        volume.voters = match self.node(at) {
            Some(node) if age != Age::Drawn => process::voters(node),
            _ => volume.stored_voters(),
        };
        self.copies.insert((at, age), (directory, volume));
    }
}

fn has_history(copy: &Volume) -> bool {
    copy.contents().is_some_and(|own| own.recovered.history().is_settled)
}
