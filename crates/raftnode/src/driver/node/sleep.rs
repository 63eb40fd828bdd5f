//! A hosted node quiesces while it has no work, if its runtime monitors the peers' hosts (H7).

use oarlock_core::NodeError;
use oarlock_core::driver::ticker::Ticker;

use super::Node;
use crate::driver::runtime::LivenessInput;

#[derive(Debug, Default)]
pub(super) struct Sleep {
    pub(super) is_asleep: bool,
    /// The term and the leader that the runtime was told last; `None` if it does not watch the peers.
    told: Option<(u64, u64)>,
    /// How many peers were silent then.
    silent: usize,
}

impl Sleep {
    /// Whether the runtime watches the hosts of the peers.
    pub(super) const fn is_watched(&self) -> bool {
        self.told.is_some()
    }
}

/// Whether a node has to keep ticking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    NeedsTicks,
    MaySleep,
}

impl Node {
    /// Tells the host this node's term and leader, passes on to the core which peers are alive, and starts a campaign
    /// if the host asks for one.
    pub(super) fn act_on_liveness(&mut self) -> Activity {
        if !self.shared.is_hosted() {
            return Activity::NeedsTicks;
        }

        let vitals = self.core.vitals();
        let core = &mut self.core;
        let input = LivenessInput {
            term: vitals.term,
            leader: if core.is_participating() { vitals.leader } else { 0 },
            cluster: core.cluster(),
            configuration: core.configuration(),
            has_unapplied_change: core.has_unapplied_change(),
            has_callers: self.waiters.bytes() > 0 || !self.callers.reads.is_empty(),
            slow_until: self.disks.slow_until,
        };
        let Some(liveness) = self.shared.runtime.liveness(&input) else {
            return Activity::NeedsTicks;
        };

        self.sleep.told = Some((vitals.term, vitals.leader));
        self.early_election = None;
        core.handle_support(&liveness.supporters, &liveness.silent);
        if liveness.must_campaign {
            core.handle_campaign();
        }

        // Subscribers learn of a lost or a new connection only at a tick.
        let has_news = self.sleep.silent != liveness.silent.len();
        self.sleep.silent = liveness.silent.len();
        self.flow.awaits_tick |= has_news;

        let must_wake = has_news && self.sleep.is_asleep;
        let may_sleep = self.core.is_idle(&liveness.silent) && self.is_idle() && !must_wake;
        if may_sleep { Activity::MaySleep } else { Activity::NeedsTicks }
    }

    /// Whether the driver has no work.
    fn is_idle(&self) -> bool {
        !self.backlog.is_writing()
            && self.held.is_empty()
            && self.backlog.unapplied() == 0
            && self.needs_no_ticks()
            && (self.core.vitals().leader == 0 || self.unpublished().is_empty())
    }

    /// Whether the driver has no work that depends on ticks.
    pub(super) const fn needs_no_ticks(&self) -> bool {
        !self.backlog.is_restoring && !self.ending.is_planned() && self.comparisons.is_idle()
    }

    pub(super) fn fall_asleep(&mut self) {
        self.sleep.is_asleep = true;
        self.out.heartbeats.reset();
    }

    /// Consults the runtime at the end of a pass, and wakes a sleeping node that needs ticks again. Between ticks,
    /// which may be postponed, the runtime is asked only if the node sleeps, has no leader, has a new term or leader,
    /// or if the peers' liveness has changed.
    pub(super) fn update_liveness(&mut self) -> Result<(), NodeError> {
        let vitals = self.core.vitals();
        let has_news = self.sleep.told.is_some_and(|told| {
            told != (vitals.term, vitals.leader) || self.shared.runtime.has_liveness_changed()
        });
        if !self.sleep.is_asleep && vitals.leader != 0 && !has_news {
            return Ok(());
        }

        let activity = self.act_on_liveness();
        if activity == Activity::MaySleep {
            return Ok(());
        }

        if self.sleep.is_asleep {
            self.sleep.is_asleep = false;
            // The ticks missed during sleep are not replayed, because they would shorten a vote promise from this pass.
            self.ticker = Ticker::new(self.shared.config.heartbeat_interval, self.now);
        }
        self.poll()
    }
}
