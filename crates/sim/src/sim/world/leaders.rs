//! Work that only a leader does: a member has its leadership confirmed, and decides something for that term alone (O31,
//! O32).

use oarlock_core::StateMachine;

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::case::Fault;

impl<M: StateMachine> World<'_, M> {
    /// The service on each member asks whether its member leads.
    pub(super) fn schedule_leadership_checks(&mut self) {
        if self.faults.contains(&Fault::LeaderWork) {
            for pid in self.running_pids() {
                self.after(0, SimEvent::LeadershipCheck(pid));
            }
        }
    }

    /// Begins a check of a member's leadership. `service` is the request's number, if a user's service asks.
    pub(super) fn confirm_leadership(&mut self, pid: ProcessId, service: Option<u64>) {
        self.act(pid, |node, cx| {
            let token = node.core.leads_in().map(|_| node.next_id().sequence);
            if let Some(token) = token
                && node.confirm_leadership(token, cx.witness)
            {
                node.process.readers.extend(service.map(|number| (token, number)));
            } else {
                node.process.confirmed.push((service, None));
            }
            Ok(())
        });
    }

    /// A member was told that it leads this term. Its service decides something at once, or takes its time; the member
    /// may stand still meanwhile, or follow another leader.
    pub(super) fn begin_decision(&mut self, pid: ProcessId, term: u64) {
        self.outcome.confirmed += 1;
        let random = &mut self.clients.leaders;
        let longest = random.choice(&[1, 10, 1_000, 5_000]).unwrap_or(1);
        let delay = random.below(longest);
        self.after(delay, SimEvent::LeaderProposal(pid, term));
    }

    pub(super) fn decide(&mut self, pid: ProcessId, term: u64) {
        let call = self.write_in(pid, Some(term));
        self.clients.decisions.insert(call);
    }
}
