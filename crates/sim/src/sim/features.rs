//! The state and the hooks of [`Simulation::all_features`](super::Simulation::all_features). Without that option,
//! nothing here adds an event to a run or draws a random number.

use std::ops::Range;

use oarlock_core::util::random::Random;
use oarlock_core::{Config, StateMachine};
use oarlock_wal::testing::{SimDisk, Unsynced};

use super::coverage::{Coverage, Met};
use super::data_file::DataFile;
use super::faults::Fault;
use super::life::{Job, Life};
use super::member::StepContext;
use super::requests::Requests;
use super::world::{self, World};

/// Milliseconds that a slow restore takes: time for several compactions on the leader.
const SLOW_RESTORE: Range<u64> = 500..4_000;

/// The mean number of ticks between two changes of a member's settings.
const TICKS_PER_RECONFIGURATION: u64 = 50;

/// A run with the fault `crash` cuts the power in one of so many gaps between two steps. Each run has one rate.
const GAPS_PER_CUT: [u64; 3] = [20, 50, 150];
const RARE_GAPS_PER_CUT: u64 = 6;

/// Clients pause in the last one of every so many seconds. Only an idle member writes a second file for the same mark.
const SECONDS_PER_PAUSE: u64 = 3;

pub(super) struct Features {
    pub(super) are_on: bool,
    /// Whether the power may fail in the gaps between the steps of a compaction or a restore.
    pub(super) cuts_power: bool,
    gaps_per_cut: u64,
    pub(super) random: Random,
    pub(super) coverage: Coverage,
    pub(super) requests: Requests,
}

impl Features {
    pub(super) fn new(mut random: Random, are_on: bool, has_crashes: bool) -> Self {
        Self {
            are_on,
            cuts_power: are_on && has_crashes,
            gaps_per_cut: are_on.then(|| random.choice(&GAPS_PER_CUT)).flatten().unwrap_or(1),
            random,
            coverage: Coverage::default(),
            requests: Requests::default(),
        }
    }

    /// Whether the clients pause, `now` milliseconds after the start of the run.
    pub(super) const fn clients_pause(&self, now: u64) -> bool {
        self.are_on && (now / 1_000 + 1).is_multiple_of(SECONDS_PER_PAUSE)
    }

    /// Milliseconds that the next job of an apply loop takes beyond the usual time.
    pub(super) fn extra_time(&mut self, job: Option<&Job>) -> u64 {
        let is_slow = self.are_on && matches!(job, Some(Job::Restore(_))) && self.random.coin();
        if is_slow { self.random.within(SLOW_RESTORE) } else { 0 }
    }
}

/// Cuts the power now. The member's next start decides which unsynced bytes are left.
pub(super) fn switch_off(disk: &SimDisk) {
    drop(disk.reboot(Unsynced::Lost));
}

impl<M: StateMachine> Life<M> {
    /// A gap between two steps, in which the power may fail. The error then ends the member.
    pub(super) fn gap(&self, gap: Met, context: &mut StepContext<'_>) -> Result<(), String> {
        let features = &mut *context.features;
        // Only members that send or get content pass these gaps.
        let is_rare = matches!(
            gap,
            Met::CutAfterReceipt
                | Met::CutAfterAcceptance
                | Met::CutBeforeRestore
                | Met::CutAfterRestore
                | Met::CutAfterWithdrawal
                | Met::CutAfterReplacement
        );
        let gaps_per_cut = if is_rare { RARE_GAPS_PER_CUT } else { features.gaps_per_cut };
        if !features.cuts_power || !features.random.one_in(gaps_per_cut) {
            return Ok(());
        }
        features.coverage.count(gap);
        switch_off(&self.disk);
        Err(format!("one of the {}", gap.name()))
    }

    /// The work of the node thread after a tick, as in `Node::after_ticks`.
    fn after_ticks(&mut self, id: u64, context: &mut StepContext<'_>) -> Result<(), String> {
        let proposal = self.next_id(id);
        self.core.propose_awaited_promotion(|| proposal); // M4
        self.drop_unneeded_content(context)?;
        self.compact(context)
    }

    /// Changes settings of the running member (O42). `start` is the configuration of its start.
    fn reconfigure(&mut self, start: &Config, features: &mut Features) -> Result<(), String> {
        let (random, count) = (&mut features.random, start.snapshot_count);
        let next = start
            .clone()
            .snapshot_count(random.within(count / 2..count * 2))
            .snapshot_catchup_entries(random.below(8))
            .max_apply_bytes(1 << random.within(7..14))
            .restore_log_bytes(1 << random.within(8..24));
        start.check_change(&next).map_err(|error| format!("{error} (O42)"))?;
        self.core.reconfigure(&next);
        let kept = self.core.snapshot_index() - self.core.superseded(None);
        if kept != next.snapshot_catchup_entries.min(self.core.snapshot_index()) {
            return Err(format!("keeps {kept} entries, against its new settings (O42)"));
        }
        self.compaction.settings = next;
        features.coverage.count(Met::Reconfiguration);
        Ok(())
    }
}

impl<M: StateMachine> World<'_, M> {
    /// To be called after the ticks of a member.
    pub(super) fn tick_features(&mut self, life: world::Life) {
        if !self.features.are_on {
            return;
        }
        let start = self.config.clone();
        self.try_step(life, |running, context| {
            if context.features.random.one_in(TICKS_PER_RECONFIGURATION) {
                running.reconfigure(&start, context.features)?;
            }
            running.after_ticks(life.0, context)
        });
    }

    /// Lets a running member take a step. An error ends the member if its disk has a fault, and otherwise the run.
    pub(super) fn try_step(
        &mut self,
        life: world::Life,
        step: impl FnOnce(&mut Life<M>, &mut StepContext<'_>) -> Result<(), String>,
    ) {
        self.act(life, |member, context| {
            let done = member.life.as_mut().map_or(Ok(()), |life| step(life, context));
            member.finish_step(done, context);
        });
    }

    /// Sometimes an empty file or an older copy, which a starting member finds instead of its own data (O38).
    pub(super) fn wrong_data(&mut self, id: u64) -> Option<DataFile> {
        self.simulation.open_data.as_ref()?;
        let member = self.members.get(&id).filter(|m| m.lives > 0 && m.rescue.is_none())?;
        match self.features.random.below(6) {
            0 if self.faults.contains(&Fault::LostDisk) => Some(DataFile::new()),
            1 if self.faults.contains(&Fault::OlderDisk) => Some(member.data.older_copy()),
            _ => None,
        }
    }

    /// The first thing that the healed cluster still has to do, if any.
    pub(super) fn unfinished_work(&self) -> Option<String> {
        let leader = self.leader().filter(|_| self.features.are_on)?;
        let cluster = self.members.get(&leader)?.life.as_ref()?.core.cluster();
        cluster.members().find_map(|member| {
            let (id, priority) = (member.id, |id| cluster.profile(id).priority());
            let life = self.members.get(&id)?.life.as_ref()?;
            let work = if cluster.awaits_promotion(id) {
                "awaits its promotion (M4)"
            } else if life.unpublished_profile(id).is_some() {
                "has not published its profile (M7)"
            } else if member.is_voter() && priority(id) > priority(leader) {
                "has a higher priority than the leader (M7)"
            } else if life.has_bare_heads() && life.core.offered_snapshot().is_some() {
                "keeps content that no member needs (O37)"
            } else {
                return None;
            };
            Some(format!("{id} {work}"))
        })
    }
}
