//! The node thread's periodic work: ticks, the detection of a disk that hangs (O12), the member's attributes (M1),
//! awaited promotions (M4), and compaction.

use std::time::Duration;

use oarlock_core::driver::publish::Attributes;
use oarlock_core::driver::stall::has_stalled;
use oarlock_core::{Config, StateMachine};

use super::features::Features;
use super::{Context, Node};
use crate::harness::{Error, Proposal, Write};
use crate::sim::report::coverage::Situation;

/// Ticks within which a leader whose disk hangs must stop leading. It has one election timeout to hand over, and then
/// steps down.
const MAY_LEAD: u32 = 11;

/// Ticks between two attempts to publish.
const PUBLISHED_AGAIN: u32 = 20;

/// The mean number of ticks between two changes of a member's settings.
const TICKS_PER_RECONFIGURATION: u64 = 50;

impl<M: StateMachine> Node<M> {
    /// Lets ticks pass. `config` is that of the start. Returns whether the member has just found that its disk hangs.
    pub(crate) fn tick(
        &mut self,
        ticks: u32,
        config: &Config,
        cx: &mut Context<'_, M>,
    ) -> Result<bool, Error> {
        self.core.advance_ticks(ticks);
        self.process.admission.count(&self.core);
        self.send_final_heartbeats(cx);
        let stalls = self.detect_stall(config.election_timeout(), cx);
        self.publish();
        self.poll(cx)?;

        if cx.env.features.are_on {
            if cx.env.features.random.one_in(TICKS_PER_RECONFIGURATION) {
                self.change_settings(config, &mut cx.env.features)?;
            }
            let proposal = self.next_id();
            self.core.propose_awaited_promotion(|| proposal);
        }
        self.compact(cx)?;
        Ok(stalls)
    }

    /// How long the oldest write has taken so far. Marks of snapshots do not count, because no request waits for them.
    fn oldest_write(&mut self, now: u64) -> Option<Duration> {
        let oldest = self.unreported().find_map(|write| match write {
            Write::Stage(persist) => Some(persist.number),
            Write::Mark(..) => None,
        });
        let times = &mut self.process.write_times;
        times.retain(|(number, _)| oldest.is_some_and(|oldest| *number >= oldest));
        times.first().map(|(_, since)| Duration::from_millis(now - since))
    }

    fn detect_stall(&mut self, election_timeout: Duration, cx: &mut Context<'_, M>) -> bool {
        let hangs = has_stalled([self.oldest_write(cx.env.trace.now), None], election_timeout);
        let begins = hangs && !self.core.is_disk_stalled();
        if hangs != self.core.is_disk_stalled() {
            cx.env.trace.log(self.id, || format!("finds that its disk hangs: {hangs}"));
            self.core.handle_disk_stall(hangs);
        }

        // Time counts from when another voter could take over.
        let matters = hangs && !self.core.is_sole_voter();
        self.process.stalled_for = if matters { self.process.stalled_for + 1 } else { 0 };
        if self.process.stalled_for > MAY_LEAD && self.leads() {
            cx.witness.violation(format!("{} leads on, although its disk hangs (O12)", self.id));
        }
        begins
    }

    /// Publishes the member's attributes or profile, if the cluster has others.
    fn publish(&mut self) {
        self.process.publishes_in = self.process.publishes_in.saturating_sub(1);
        if self.process.publishes_in > 0
            || !self.core.is_participating()
            || self.core.vitals().leader == 0
        {
            return;
        }

        let Some(own) = self.core.cluster().member(self.id) else { return };
        let update =
            Attributes::unpublished(None, own, self.process.admission.directory_id, &self.core);
        let Some(update) = update.or_else(|| self.unpublished_profile()) else { return };
        self.process.publishes_in = PUBLISHED_AGAIN;
        self.propose([Proposal::Attributes(update)]);
    }

    /// Changes settings of the running member (O42). `start` is the configuration of its start.
    fn change_settings(&mut self, start: &Config, features: &mut Features) -> Result<(), Error> {
        let random = &mut features.random;
        let count = start.snapshot_count;
        let next = start
            .clone()
            .snapshot_count(random.within(count / 2..count * 2))
            .snapshot_catchup_entries(random.below(8))
            .max_apply_bytes(1 << random.within(7..14))
            .restore_log_bytes(1 << random.within(8..24));
        start.check_change(&next).map_err(|error| Error::Violation(format!("{error} (O42)")))?;
        self.reconfigure(&next);

        let kept = self.core.snapshot_index() - self.core.compaction_index(None);
        if kept != next.snapshot_catchup_entries.min(self.core.snapshot_index()) {
            return Err(Error::Violation(format!(
                "keeps {kept} entries, against its new settings (O42)"
            )));
        }
        features.coverage.count(Situation::Reconfiguration);
        Ok(())
    }
}
