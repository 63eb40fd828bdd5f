//! Clients that stay connected to a member and follow its state machine while it runs.

use oarlock_core::Vitals;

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
