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
use crate::sim::member::Member;
use crate::sim::member::features::switch_off;
use crate::sim::member::refusal::StartRefusal;
use crate::sim::report::coverage::Situation;

impl<M: StateMachine> World<'_, M> {
    /// Only a minority survives. The survivor with the newest log is rescued, and the others are stopped for good, as
    /// `docs/operate/recover.md` says.
    pub(super) fn lose_majority(&mut self, random: &mut Random) {
        let is_intact = |member: &Member<M>| {
            !member.host.is_retired
                && member.loss.is_none()
                && member.model.durable.last_index() > 0
        };
        let mut left: Vec<u64> = self
            .cluster
            .members
            .iter()
            .filter(|(_, member)| is_intact(member))
            .map(|(id, _)| *id)
            .collect();
        let voters =
            self.cluster.witness.configuration().map_or(1, |known| known.voters().len() as u64);
        let survivors = random.within(1..(voters / 2).max(1) + 1) as usize;
        while left.len() > survivors {
            left.swap_remove(random.below(left.len() as u64) as usize);
        }
        let newest = |id: &u64| {
            let log = &self.cluster.members[id].model.durable;
            (log.term(log.last_index()).unwrap_or(0), log.last_index())
        };
        let Some(id) = left.into_iter().max_by_key(newest) else { return };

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
            (member.host.is_retired, member.host.copy) = (*other != id, None);
        }

        let tail = if random.coin() { UncommittedTail::Keep } else { UncommittedTail::Discard };
        if let Some(member) = self.cluster.members.get_mut(&id) {
            let again = member.host.rescue.is_some();
            member.host.rescue = Some(Standalone { tail, keep_cluster_id, again });
        }

        self.outcome.rescues += 1;
        self.subscribers = self.setup.subscribers.as_ref().map(|make| make(self.case.seed));
        self.after(random.within(10..2_000), SimEvent::Start(id));
        self.add_new_members(voters - 1);
    }

    /// Members of the old cluster are started again and dial member `id`, which has to refuse them.
    pub(super) fn refuse_left_over(&mut self, id: u64) {
        let hellos: Vec<PeerInfo> = self.operator.left_over.clone();
        for hello in hellos {
            if self.admit(id, &hello, true).is_ok() {
                let peer = hello.id;
                self.cluster
                    .witness
                    .violation(format!("{id} admits {peer}, which its rescue removed"));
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
        let how = applied.map_or(Boot::Standalone(rescue), |applied| Boot::StandaloneWithData {
            rescue,
            applied,
        });
        let mut store = wal_options(id, self.cluster.members[&id].host.disk.fork()).open()?;
        let held = store.state()?;

        // Entries that are known to be committed always stay. Later ones may differ from the majority's.
        let log = store.reader();
        let is_committed =
            |index: &u64| log.term(*index).ok() == self.cluster.witness.committed_term(*index);
        let known = held.hard_state.commit.max(applied.unwrap_or(0)); // what was applied is committed (O38)
        let kept = match rescue.tail {
            UncommittedTail::Keep => {
                let last = held.last_index.min(self.cluster.witness.committed());
                (known + 1..=last).rev().find(is_committed).unwrap_or(known)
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
            self.cluster
                .witness
                .violation(format!("a rescue of {id} discards without the applied index (O38)"));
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
}
