//! The end of a run: the faults stop, and every member has to write again.

use std::collections::BTreeSet;

use oarlock_core::StateMachine;

use super::world::{SimEvent, World};

/// Milliseconds between two tries of a member that has not written yet.
const RETRY_INTERVAL: u64 = 2_000;

impl<M: StateMachine> World<'_, M> {
    /// Ends all faults. Messages in transit arrive, and members that are down start.
    pub(super) fn heal(&mut self) {
        self.trace.log(0, || "everything heals".into());
        self.faults.clear();
        self.features.cuts_power = false;
        self.network.heal();
        self.resume_all();
        self.end_drift();
        self.upgrade_all();
        for member in self.members.values_mut() {
            member.disk_is_full = false;
            if !member.disk.is_off() {
                member.disk.heal();
                member.disk_fails = false;
            }
        }
        self.after(0, SimEvent::Tries);
    }

    /// Proposes a write through each expected member that has not written since the faults ended.
    pub(super) fn try_to_write(&mut self) {
        self.after(RETRY_INTERVAL, SimEvent::Tries);
        self.leave_joint();
        for id in self.expected() {
            if let Some(life) = self.life_of(id).filter(|_| !self.wrote.contains(&id)) {
                let number = self.write(life);
                self.clients.tries.insert(number, id);
            }
        }
        self.tidy_members();
    }

    /// The members that the leader knows. At the end they have to write, and to reach the same state.
    pub(super) fn expected(&self) -> BTreeSet<u64> {
        let leader = self.leader().and_then(|id| self.members.get(&id)?.life.as_ref());
        // A removed member may still vote, until a joint configuration is left.
        leader.map(|life| life.core.cluster().members().map(|m| m.id).collect()).unwrap_or_default()
    }

    /// Whether all expected members have written, and have the same state.
    pub(super) fn is_healed(&mut self) -> Result<bool, String> {
        let expected = self.expected();
        if expected.is_empty() || !expected.is_subset(&self.wrote) {
            return Ok(false);
        }
        if !self.have_risen(&expected) || self.unfinished_work().is_some() {
            return Ok(false);
        }
        let mut states = BTreeSet::new();
        for id in expected {
            let life = self.members.get_mut(&id).and_then(|member| member.life.as_mut());
            let Some(life) = life.filter(|life| !life.replica.is_data_ahead()) else {
                return Ok(false);
            };
            let digest = life.replica.whole_digest(id, &mut self.trace.states)?;
            states.insert((life.replica.applied, digest));
        }
        let indexes: BTreeSet<_> = states.iter().map(|(applied, _)| *applied).collect();
        if states.len() > indexes.len() {
            let failure = "members have different states at the same index";
            return Err(self.trace.states.explain(failure.into()));
        }
        // The leader of a joint configuration may be a removed member, and have answered more than these have applied.
        Ok(states.len() == 1 && indexes.iter().all(|(index, _)| *index >= self.witness.applied()))
    }

    /// How far each member is, a line each.
    pub(super) fn progress_report(&self) -> String {
        let lives =
            self.members.values().filter_map(|member| Some((member.id, member.life.as_ref()?)));
        let line = |(id, life): (u64, &super::life::Life<M>)| {
            let seen = life.core.vitals();
            let (jobs, held) = (life.jobs.len(), life.core.configuration());
            format!(
                "\n{id}: {:?} of term {}, commit {}, applied {}, durable {}, {jobs} jobs, {held:?}",
                seen.role,
                seen.term,
                seen.commit,
                life.core.applied(),
                life.core.durable_index()
            )
        };
        lives.map(line).chain(self.unfinished_work().map(|work| format!("\n{work}"))).collect()
    }

    /// Whether no remaining member can be elected without removed members that have stopped. That happens if the news
    /// of the removal's commit was lost. O19 names the way out.
    pub(super) fn is_stranded(&self) -> bool {
        let life = |id: u64| self.members.get(&id).and_then(|member| member.life.as_ref());
        let driven = |id: u64| life(id).is_some_and(|life| life.core.is_driven());
        let is_there = |id: &&u64| driven(**id) || !self.witness.was_removed(**id);
        let lacks = |half: &BTreeSet<u64>| {
            !half.is_empty() && 2 * half.iter().filter(is_there).count() <= half.len()
        };
        let mut left = self
            .members
            .keys()
            .filter(|id| driven(**id) && !self.witness.was_removed(**id))
            .filter_map(|id| life(*id))
            .peekable();
        left.peek().is_some()
            && left.all(|life| {
                let configuration = life.core.configuration();
                lacks(configuration.voters()) || lacks(configuration.voters_outgoing())
            })
    }
}
