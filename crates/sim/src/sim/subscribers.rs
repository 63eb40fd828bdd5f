//! Clients that stay connected to a member and follow its state machine while it runs.

use oarlock_core::{StateMachine, Vitals};

use super::world::{Life, World};

/// The state machine of a member that runs.
#[derive(Debug)]
#[non_exhaustive]
pub struct Running<'a, M> {
    /// The member.
    pub id: u64,
    /// How often it was started. A connection to an earlier start is lost.
    pub start: u64,
    /// Its state machine.
    pub machine: &'a M,
    /// What its node says of itself: the term, and whom it takes for the leader.
    pub vitals: Vitals,
}

/// Clients that follow the state machines of members, such as watchers of keys. A call sees one state; a subscriber
/// sees each change. Each subscriber chooses a member, and moves to another when that member is gone.
///
/// Paused members do not count as running, because they answer no client.
pub trait Subscribers<M>: 'static {
    /// `members[at]` has just done one step: it has applied an entry, or restored or written a snapshot.
    ///
    /// # Errors
    /// What is wrong with what the clients have seen. The run then fails with it.
    fn follow(&mut self, at: usize, members: &[Running<'_, M>]) -> Result<(), String>;

    /// The run is over. All `members` have applied the same entries, and nothing is on its way.
    ///
    /// # Errors
    /// What the clients should have seen and have not.
    fn end(&mut self, members: &[Running<'_, M>]) -> Result<(), String>;
}

impl<M: StateMachine> World<'_, M> {
    /// Shows the subscribers what a member has just done.
    pub(super) fn show_subscribers(&mut self, (id, start): Life) {
        let Some(mut subscribers) = self.subscribers.take() else { return };
        let running = self.running(|_| true);
        let at = running.iter().position(|member| (member.id, member.start) == (id, start));
        let seen = at.map_or(Ok(()), |at| subscribers.follow(at, &running));
        if let Err(wrong) = seen {
            self.witness.violation(wrong);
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
        let members = self.members.iter().filter(|(id, _)| is_meant(**id));
        let running = members.filter_map(|(&id, member)| {
            let life = member.life.as_ref()?;
            let start = member.lives;
            let stands_still = self.clocks.is_paused((id, start));
            let (machine, vitals) = (&life.replica.machine, life.core.vitals());
            (!stands_still).then_some(Running { id, start, machine, vitals })
        });
        running.collect()
    }
}
