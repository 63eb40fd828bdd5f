//! Services on the members, beside their state machines: they let only the leader decide something, by its own clock.

use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;

use super::clients::Reply;
use super::clocks;
use super::life::Asked;
use super::subscribers::Running;
use super::world::{Life, SimEvent, World};

/// Milliseconds between two turns of a member's service.
const TURN: u64 = 50;

/// What a service asks its node for. `number` comes back with the response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Request {
    /// To confirm that the member leads, as `NodeHandle::confirm_leadership`
    /// does.
    ConfirmLeadership {
        /// Tells this request from others.
        number: u64,
    },
    /// To propose a command, as `NodeHandle::propose` does.
    Propose {
        /// Tells this request from others.
        number: u64,
        /// The only term in which it counts, if there is one: see
        /// `NodeHandle::propose_in_term`.
        term: Option<u64>,
        /// The command.
        command: Bytes,
    },
}

/// The response to a [`Request`]. There is none if the member ends first.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Response<O> {
    /// The member leads in this term.
    Leads(u64),
    /// The member does not lead.
    NotLeader,
    /// The command was applied, with this output.
    Applied(O),
    /// It is certain that the command has no effect.
    Refused,
    /// The command may or may not take effect.
    Unknown,
}

/// When a service has its turn, since the run began and by the clock of its member.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The simulated time, which no member knows.
    pub now: Duration,
    /// What the member's clock shows. It may run at another speed, and stand still together with the member.
    pub clock: Duration,
}

/// The services on all members of a run, with their clients. A member that stands still has no turn, and its requests
/// wait.
pub trait Services<M: StateMachine>: 'static {
    /// A member's service has its turn. Returns what it asks its node for.
    ///
    /// # Errors
    /// What is wrong with what the services have seen. The run then fails with it.
    fn work(&mut self, on: &Running<'_, M>, at: Moment) -> Result<Vec<Request>, String>;

    /// The response to one of its requests.
    ///
    /// # Errors
    /// As for [`work`](Self::work).
    fn hear(
        &mut self,
        on: &Running<'_, M>,
        at: Moment,
        number: u64,
        response: Response<M::Output>,
    ) -> Result<(), String>;
}

impl<M: StateMachine> World<'_, M> {
    /// A member has started: so does the service on it.
    pub(super) fn start_service(&mut self, life: Life) {
        if self.services.is_some() {
            let delay = self.clients.leaders.below(TURN);
            self.after(delay, SimEvent::Works(life));
        }
    }

    /// The service on a member has its turn.
    pub(super) fn work(&mut self, life: Life) {
        if self.life_of(life.0) != Some(life) {
            return;
        }
        self.after(TURN, SimEvent::Works(life));
        let requests = self.serve(life, |services, on, at| services.work(on, at));
        for request in requests.unwrap_or_default() {
            match request {
                Request::ConfirmLeadership { number } => {
                    self.confirm_leadership(life, Some(number));
                }
                Request::Propose { number, term, command } => {
                    self.act(life, |member, context| {
                        let asked = Asked::Service(number);
                        let running = member.life.as_mut();
                        let id = running
                            .map(|running| running.propose(member.id, asked, term, Ok(command)));
                        if let Some((id, term)) = id.zip(term).filter(|_| member.is_whole) {
                            context.witness.binds(id, term);
                        }
                        member.pump(context);
                    });
                }
            }
        }
    }

    /// Tells the service on a member whether the member leads.
    pub(super) fn tell_who_leads(&mut self, life: Life, number: u64, term: Option<u64>) {
        let response = term.map_or(Response::NotLeader, Response::Leads);
        self.serve(life, |services, on, at| services.hear(on, at, number, response));
    }

    /// Tells the service on a member what came of a command.
    pub(super) fn tell_service(&mut self, life: Life, number: u64, reply: Reply<M::Output>) {
        let response = match reply {
            Reply::Applied(output) => Response::Applied(output),
            Reply::Refused => Response::Refused,
            Reply::Changed | Reply::Unknown => Response::Unknown,
        };
        self.serve(life, |services, on, at| services.hear(on, at, number, response));
    }

    fn serve<T>(
        &mut self,
        (id, start): Life,
        turn: impl FnOnce(&mut dyn Services<M>, &Running<'_, M>, Moment) -> Result<T, String>,
    ) -> Option<T> {
        let now = self.trace.now;
        let at = Moment { now: Duration::from_millis(now), clock: self.clocks.shows(id, now) };
        clocks::show(at.clock);
        let life = self.members.get(&id).filter(|member| member.lives == start)?.life.as_ref()?;
        let on = Running { id, start, machine: &life.replica.machine, vitals: life.core.vitals() };
        match turn(&mut **self.services.as_mut()?, &on, at) {
            Ok(done) => Some(done),
            Err(wrong) => {
                self.witness.violation(wrong);
                None
            }
        }
    }
}
