//! The majority is lost for good: one member goes on alone by force, and new ones join it.

use oarlock_core::StateMachine;
use oarlock_core::bootstrap::{Boot, Standalone, boot, plan_standalone};
use oarlock_core::util::random::Random;
use oarlock_logstore::{LogReader, LogStore};
use oarlock_membership::UncommittedTail;
use oarlock_transport::PeerInfo;

use super::World;
use super::event::SimEvent;
use super::start::wal_options;
use crate::sim::member::features::switch_off;
use crate::sim::member::refusal::StartRefusal;
use crate::sim::report::coverage::Situation;

impl<M: StateMachine> World<'_, M> {
    /// Only a minority survives. The survivor with the newest log is rescued, and the others are stopped for good, as
    /// `docs/operate/recover.md` says.
    pub(super) fn lose_majority(&mut self, random: &mut Random) {
        let voters =
            self.cluster.witness.configuration().map_or(1, |known| known.voters().len() as u64);
        let Some(id) = self.draw_survivor(voters, random) else { return };

        let keep_cluster_id = random.coin();
        // Only a new id promises to keep members of the old cluster out.
        let others: Vec<u64> = if keep_cluster_id { Vec::new() } else { self.cluster.ids() };
        let others = others.into_iter().filter(|other| *other != id);
        self.operator.left_over = others.filter_map(|other| self.introduce(other, id)).collect();
        self.env.trace.log(id, || "is rescued: the majority is lost for good".into());

        for (other, member) in &mut self.cluster.members {
            if self.env.features.are_on {
                switch_off(&member.host.disk); // the log loses its newest commit index
            }
            member.kill();
            member.host.is_retired = *other != id;
            member.host.copy = None;
        }

        let tail = if random.coin() { UncommittedTail::Keep } else { UncommittedTail::Discard };
        if let Some(member) = self.cluster.members.get_mut(&id) {
            let again = member.host.rescue.is_some();
            member.host.rescue =
                Some(Standalone { keep_cluster_id, again, ..Standalone::new(tail) });
        }

        self.outcome.rescues += 1;
        self.subscribers = self.setup.subscribers.as_ref().map(|make| make(self.case.seed));
        self.after(random.within(10..2_000), SimEvent::Start(id));
        self.add_new_members(voters - 1);
    }

    /// Draws a minority of survivors for a cluster of so many `voters`, and returns the one with the newest log.
    fn draw_survivor(&self, voters: u64, random: &mut Random) -> Option<u64> {
        let mut left: Vec<u64> = self
            .cluster
            .members
            .iter()
            .filter(|(_, member)| member.is_healthy() && member.model.durable.last_index() > 0)
            .map(|(id, _)| *id)
            .collect();
        let survivors = random.within(1..(voters / 2).max(1) + 1) as usize;
        while left.len() > survivors {
            left.swap_remove(random.below(left.len() as u64) as usize);
        }

        left.into_iter().max_by_key(|id| {
            let log = &self.cluster.members[id].model.durable;
            (log.term(log.last_index()).unwrap_or(0), log.last_index())
        })
    }

    /// Members of the old cluster are started again and dial member `id`, which has to refuse them.
    pub(super) fn refuse_left_over(&mut self, id: u64) {
        let hellos: Vec<PeerInfo> = self.operator.left_over.clone();
        for hello in hellos {
            if self.admit(id, &hello, true).is_ok() {
                let what = format!("{id} admits {}, which its rescue removed", hello.id);
                self.cluster.witness.violation(what);
            }
        }
    }

    /// Rescues a copy of the disk, and shows the result to the witness. A rescue commits its log without a majority, so
    /// the witness has to know that log before the member runs. `applied` is the index of the member's own data.
    pub(super) fn preview_rescue(
        &mut self,
        id: u64,
        rescue: Standalone,
        applied: Option<u64>,
    ) -> Result<Boot, StartRefusal> {
        let how = Boot::Standalone(Standalone { applied, ..rescue });
        let mut store = wal_options(id, self.cluster.members[&id].host.disk.fork()).open()?;
        let held = store.state()?;

        // Entries that are known to be committed always stay. Later ones may differ from the majority's.
        let known = held.hard_state.commit.max(applied.unwrap_or(0)); // what was applied is committed (O38)
        let kept = match rescue.tail {
            UncommittedTail::Keep => {
                self.last_committed_in(&*store.reader(), known, held.last_index)
            }
            UncommittedTail::Discard => known,
        };

        let snapshots = store.snapshots();
        let is_data_at_risk =
            known > held.hard_state.commit && rescue.tail == UncommittedTail::Discard;
        if is_data_at_risk
            && let Ok(Some(plan)) = plan_standalone(&store, &*snapshots, rescue)
            && plan.discarded.is_some()
        {
            let what = format!("a rescue of {id} discards without the applied index (O38)");
            self.cluster.witness.violation(what);
        }

        // The real rescue has to draw the same history id.
        let seed = fastrand::get_seed();
        let recovered = boot(&mut store, &*snapshots, &how)?;
        fastrand::seed(seed);
        if recovered.rescued.is_none() {
            return Ok(how);
        }

        let log = store.reader();
        let entries = log.entries(log.first_index(), log.last_index() + 1, u64::MAX)?;
        self.env.features.coverage.count_if(Situation::RescueKeptData, is_data_at_risk);
        let before = self.cluster.witness.ledger().to_vec();
        let common = self.cluster.witness.rescued(id, recovered.cluster.id(), &entries, Some(kept));
        self.env.trace.states.forget_after(common);
        let lost = before.get(common as usize..).unwrap_or_default();
        self.exclude_undone_calls(common, lost);
        Ok(how)
    }

    /// The last entry of `log` up to `last` that the majority has committed, or `known` if there is none after that.
    fn last_committed_in(&self, log: &dyn LogReader, known: u64, last: u64) -> u64 {
        let witness = &self.cluster.witness;
        let candidates = known + 1..=last.min(witness.committed());
        candidates
            .rev()
            .find(|&index| log.term(index).ok() == witness.committed_term(index))
            .unwrap_or(known)
    }
}
