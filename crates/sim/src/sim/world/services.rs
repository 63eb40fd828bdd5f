//! The turns of the user's services, and the members as the user's subscribers see them.

use std::time::Duration;

use oarlock_core::StateMachine;

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::member::process::{Caller, Reply};
use crate::sim::workload::{Moment, Request, Response, Running, Services, clock};

/// Milliseconds between two turns of a member's service.
const TURN: u64 = 50;

impl<M: StateMachine> World<'_, M> {
    /// A member has started: so does the service on it.
    pub(super) fn start_service(&mut self, pid: ProcessId) {
        if self.services.is_some() {
            let delay = self.clients.leaders.below(TURN);
            self.after(delay, SimEvent::ServiceTurn(pid));
        }
    }

    /// The service on a member has its turn.
    pub(super) fn run_service(&mut self, pid: ProcessId) {
        if self.pid_of(pid.0) != Some(pid) {
            return;
        }
        self.after(TURN, SimEvent::ServiceTurn(pid));
        let requests = self.serve(pid, |services, on, at| services.work(on, at));
        for request in requests.unwrap_or_default() {
            match request {
                Request::ConfirmLeadership { number } => {
                    self.confirm_leadership(pid, Some(number));
                }
                Request::Propose { number, term, command } => {
                    self.propose(pid, Caller::Service(number), command, term);
                }
            }
        }
    }

    /// Tells the service on a member whether the member leads.
    pub(super) fn answer_leadership_check(
        &mut self,
        pid: ProcessId,
        number: u64,
        term: Option<u64>,
    ) {
        let response = term.map_or(Response::NotLeader, Response::Leads);
        self.serve(pid, |services, on, at| services.handle_response(on, at, number, response));
    }

    /// Tells the service on a member what came of a command.
    pub(super) fn tell_service(&mut self, pid: ProcessId, number: u64, reply: Reply<M::Output>) {
        let response = match reply {
            Reply::Applied(output) => Response::Applied(output),
            Reply::Refused => Response::Refused,
            Reply::Changed | Reply::Unknown => Response::Unknown,
        };
        self.serve(pid, |services, on, at| services.handle_response(on, at, number, response));
    }

    fn serve<T>(
        &mut self,
        (id, start): ProcessId,
        turn: impl FnOnce(&mut dyn Services<M>, &Running<'_, M>, Moment) -> Result<T, String>,
    ) -> Option<T> {
        let now = self.env.trace.now;
        let at = Moment { now: Duration::from_millis(now), clock: self.clocks.shows(id, now) };
        clock::show(at.clock);

        let member = self.cluster.members.get(&id).filter(|member| member.host.starts == start)?;
        let node = member.node.as_ref()?;
        let on = Running { id, start, machine: &node.machine.state, vitals: node.core.vitals() };
        match turn(&mut **self.services.as_mut()?, &on, at) {
            Ok(done) => Some(done),
            Err(wrong) => {
                self.cluster.witness.violation(wrong);
                None
            }
        }
    }

    /// Shows the subscribers what a member has just done.
    pub(super) fn show_subscribers(&mut self, (id, start): ProcessId) {
        let Some(mut subscribers) = self.subscribers.take() else { return };
        let running = self.running(|_| true);
        let at = running.iter().position(|member| (member.id, member.start) == (id, start));
        if let Some(at) = at
            && let Err(wrong) = subscribers.follow(at, &running)
        {
            self.cluster.witness.violation(wrong);
        }
        self.subscribers = Some(subscribers);
    }

    /// Shows the subscribers the members of the healed cluster, which all have the same state.
    pub(super) fn end_subscribers(&mut self) -> Result<(), String> {
        let take_part = self.expected();
        let Some(mut subscribers) = self.subscribers.take() else { return Ok(()) };
        subscribers.end(&self.running(|id| take_part.contains(&id)))
    }

    fn running(&self, is_meant: impl Fn(u64) -> bool) -> Vec<Running<'_, M>> {
        let members = self.cluster.members.iter().filter(|(id, _)| is_meant(**id));
        let running = members.filter_map(|(&id, member)| {
            let node = member.node.as_ref()?;
            let start = member.host.starts;
            if self.clocks.is_paused((id, start)) {
                return None;
            }
            Some(Running { id, start, machine: &node.machine.state, vitals: node.core.vitals() })
        });
        running.collect()
    }
}
