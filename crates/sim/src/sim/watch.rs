//! The node thread's periodic work: detecting a disk that hangs (O12), and publishing the member's attributes (M1).

use std::time::Duration;

use oarlock_core::driver::publish::Attributes;
use oarlock_core::driver::stall::has_stalled;
use oarlock_core::{Role, StateMachine};
use oarlock_wire::{Forward, ForwardKind, Payload};

use super::life::{Life, Write};
use super::member::{Member, StepContext};

/// Ticks within which a leader whose disk hangs must stop leading. It has one election timeout to hand over, and then
/// steps down.
const MAY_LEAD: u32 = 11;

/// Ticks between two attempts to publish.
const PUBLISHED_AGAIN: u32 = 20;

impl<M: StateMachine> Life<M> {
    /// How long the oldest write has taken so far. Marks of snapshots do not count, because no request waits for them.
    fn oldest_write(&self, now: u64) -> Option<Duration> {
        let begun = self.wrote[self.reported..].iter().chain(&self.writes);
        let since = begun.filter_map(|write| match write {
            Write::Stage { since, .. } => Some(*since),
            Write::Mark(..) => None,
        });
        since.min().map(|since| Duration::from_millis(now - since))
    }
}

impl<M: StateMachine> Member<M> {
    /// To be called with each tick. Returns whether the member has just found that its disk hangs.
    pub(super) fn watch_disk(
        &mut self,
        election_timeout: Duration,
        context: &mut StepContext<'_>,
    ) -> bool {
        let Some(life) = &mut self.life else { return false };
        let hangs = has_stalled([life.oldest_write(context.trace.now), None], election_timeout);
        let begins = hangs && !life.core.is_disk_stalled();
        if hangs != life.core.is_disk_stalled() {
            context.trace.log(self.id, || format!("finds that its disk hangs: {hangs}"));
            life.core.handle_disk_stall(hangs);
        }
        // Time counts from when another voter could take over.
        let matters = hangs && !life.core.is_sole_voter();
        life.stalled_for = if matters { life.stalled_for + 1 } else { 0 };
        let leads = life.core.is_driven() && life.core.vitals().role == Role::Leader;
        if life.stalled_for > MAY_LEAD && leads {
            let what = format!("{} leads on, although its disk hangs (O12)", self.id);
            context.witness.violation(what);
        }
        begins
    }

    /// Publishes the member's attributes or profile, if the cluster has others. To be called with each tick.
    pub(super) fn publish(&mut self) {
        let Some(life) = &mut self.life else { return };
        life.publishes_in = life.publishes_in.saturating_sub(1);
        if life.publishes_in > 0 || !life.core.is_driven() || life.core.vitals().leader == 0 {
            return;
        }
        let Some(own) = life.core.cluster().member(self.id) else { return };
        let update = Attributes::unpublished(None, own, life.contacts.birth, &life.core);
        let Some(update) = update.or_else(|| life.unpublished_profile(self.id)) else { return };
        life.publishes_in = PUBLISHED_AGAIN;
        let id = life.next_id(self.id);
        let data = Payload::Attributes { id, update }.encode();
        life.core.handle_propose([Forward { id, kind: ForwardKind::Normal, data, term: 0 }]);
    }
}
