//! Services on the members, beside their state machines: they let only the leader decide something, by its own clock.

use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;

use super::Running;

/// What a service asks its node for. `number` comes back with the response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Request {
    /// To confirm that the member leads, as `NodeHandle::confirm_leadership` does.
    ConfirmLeadership {
        /// Tells this request from others.
        number: u64,
    },
    /// To propose a command, as `NodeHandle::propose` does.
    Propose {
        /// Tells this request from others.
        number: u64,
        /// The only term in which it counts, if there is one: see `NodeHandle::propose_in_term`.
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
    fn handle_response(
        &mut self,
        on: &Running<'_, M>,
        at: Moment,
        number: u64,
        response: Response<M::Output>,
    ) -> Result<(), String>;
}
