//! Orders to rescue, and what may come of one that a supervisor repeats (M18).

use oarlock_admission::setup::{Goal, Rescue, SetupError};
use oarlock_core::bootstrap::{Recovered, Standalone};
use oarlock_membership::UncommittedTail;

use super::program::Kind;
use super::world::World;

/// How an order to rescue has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Rescued,
    Refused,
}

/// The order of `--force-new-cluster`.
pub(super) fn asking() -> Rescue {
    let options = Standalone { again: true, ..Standalone::new(UncommittedTail::Keep) };
    Rescue { options, asks: true }
}

/// The same with `--skip-rescue-check`.
pub(super) fn unchecked() -> Rescue {
    Rescue { asks: false, ..asking() }
}

impl World {
    /// Starts a machine once with an order to rescue.
    pub(super) fn order_rescue(&mut self, at: usize, order: Rescue) {
        self.restart(at);
        self.machines[at].rescue = Some(order);
        self.start(at);
    }

    /// Runs `oarlock rescue`, and then the server. A program of the library rescues without queries instead.
    pub(super) fn rescue_unchecked(&mut self, at: usize) {
        if self.kind == Kind::Library {
            return self.order_rescue(at, unchecked());
        }
        self.restart(at);
        self.machines[at].runs_command = true;
        self.start(at);
        assert!(self.machines[at].attempt.is_none(), "the command waits on machine {at} (M18)");
        self.machines[at].runs_command = false;
        self.restart(at);
    }

    pub(super) fn end_command(&mut self, at: usize) {
        let before = self.label(at);
        self.stop(at);
        assert_ne!(self.label(at), before, "the command succeeds, and rescues nothing (M18)");
    }

    pub(super) fn note_rescue(&mut self, at: usize, order: Rescue) {
        self.note(at, "is rescued");
        let earlier = self.machines[at].last_order.replace(Outcome::Rescued);
        assert!(
            earlier.is_none() || !order.asks,
            "machine {at} is rescued by an order that is only repeated (M18)"
        );
    }

    pub(super) fn note_refused_rescue(&mut self, at: usize, order: Rescue, error: &SetupError) {
        if let SetupError::NothingToRescue { .. } = error {
            let own = self.machines[at].volume.contents().map(|contents| contents.recovered);
            let has_joined = own.is_some_and(|own| own.known_directory_ids().contains_key(&own.id));
            assert!(!has_joined, "machine {at} has data, and is told that it has none (M21)");
            return self.note(at, "has nothing to rescue");
        }

        // These refusals are about the directory, and an ordinary start would get them too.
        if matches!(
            error,
            SetupError::Open { .. }
                | SetupError::Boot { .. }
                | SetupError::Start(_)
                | SetupError::Marker { .. }
                | SetupError::Unwelcome(_)
        ) {
            return;
        }

        if let SetupError::RestoredBesideOther { .. } = error {
            self.machines[at].last_order.get_or_insert(Outcome::Refused);
            return; // it may go on waiting without the order
        }

        if let SetupError::CopyAfterRescue { .. } = error {
            assert!(self.is_misplaced(at), "machine {at} is taken for a copy (M18): {error}");
            return self.note(at, "is refused as the copy of a rescued member");
        }

        assert!(
            order.asks,
            "machine {at} is refused by a check that was to be skipped (M18): {error}"
        );
        if self.machines[at].last_order.is_some() && self.kind == Kind::Server {
            assert!(
                self.is_misplaced(at),
                "a forgotten flag keeps machine {at} down (M18): {error}"
            );
            self.note(at, "is refused again as a copy");
        }

        self.machines[at].last_order.get_or_insert(Outcome::Refused);
    }

    /// A member runs after a start with an order to rescue.
    pub(super) fn check_launch_after_order(&mut self, at: usize, goal: Goal, own: &Recovered) {
        if self.machines[at].last_order == Some(Outcome::Refused) {
            assert!(
                self.kind == Kind::Library || !self.is_misplaced(at),
                "the refused rescue of the copy on machine {at} turns into a restart (M18)"
            );
            self.note(at, "restarts in spite of a forgotten order");
        }
        if self.kind == Kind::Server && matches!(goal, Goal::Rescue(_)) && self.is_misplaced(at) {
            let members = own.latest_members();
            assert!(
                members.len() == 1 || members.iter().all(|member| member.id != own.id),
                "the forced copy on machine {at} takes its member's place (M18)"
            );
        }
    }
}
