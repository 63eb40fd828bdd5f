//! [`Leadership`]: work that only the leader does, fenced by its term (V11).

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use oarlock_raftnode::{Bytes, ProposeError};

use crate::waits::Turn;
use crate::{Call, Error, Node, Service, Unknown};

/// This member's leadership in one term, from [`Node::leadership`].
///
/// It dereferences to a [`Node`] that uses the term as a fencing token, and so do that node's clones. Its
/// [`propose`](Node::propose) has an effect only if this member appends the command as the leader of the term, and its
/// [`wait_for`](Node::wait_for) ends when the term does. Once the leadership is lost, both fail with
/// [`Error::LeadershipLost`]. So a leader that was paused or cut off cannot act on a decision that a later leader has
/// overtaken.
///
/// ```
/// # use oarlock_service::{Error, Node, Service};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Tasks { unassigned: Vec<u64> }
/// # impl Service for Tasks { type Command = u64; type Output = (); fn apply(&mut self, _: u64) {} }
/// /// Runs on every member, until it ends.
/// fn schedule(node: &Node<Tasks>) {
///     while let Ok(leader) = node.leadership().wait() {
///         loop {
///             let task = leader.wait_for(|tasks| tasks.unassigned.first().copied()).wait();
///             match task.and_then(|task| leader.propose(task).wait()) {
///                 Err(Error::LeadershipLost { .. } | Error::Ended(_)) => break,
///                 _ => {} // assigned, or a timeout: look at the state again
///             }
///         }
///     }
/// }
/// ```
pub struct Leadership<S: Service> {
    /// The term, which is higher for each later leader. Send it as a fencing token with requests to other systems, and
    /// let those systems refuse a term that is lower than one they have seen.
    ///
    /// A [restored](crate::Setup::restore) cluster begins at its founders' clocks, in seconds since 1970. So its terms
    /// are higher too, if those clocks are right, and the old cluster had fewer elections than it ran seconds.
    pub term: u64,
    node: Node<S>,
}

impl<S: Service> Leadership<S> {
    /// Resolves when this member notices that it no longer leads in this term, or has ended. It has no timeout. Another
    /// member may become the leader before this one notices, so rely on fencing by the term, and not on this call, to
    /// make work exclusive.
    pub fn until_lost(&self) -> Call<()> {
        let term = self.node.fence;
        self.node
            .shared()
            .waits
            .add(self.handle(), None, move |turn| (turn.leads_in != term).then_some(Ok(())))
    }
}

impl<S: Service> Deref for Leadership<S> {
    type Target = Node<S>;

    fn deref(&self) -> &Node<S> {
        &self.node
    }
}

impl<S: Service> fmt::Debug for Leadership<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("term", &self.term).field("node", &self.node).finish()
    }
}

impl<S: Service> Node<S> {
    /// Resolves when this member leads, and has applied all commands of earlier leaders. It has no timeout.
    ///
    /// # Errors
    /// The reason for which the member has ended.
    pub fn leadership(&self) -> Call<Leadership<S>> {
        // Weak, so that a waiting call does not keep the member running.
        let member = Arc::downgrade(&self.member);
        let timeout = self.timeout;
        self.shared().waits.add(self.handle(), None, move |turn| {
            let term = turn.leads_in?;
            let node = Self { member: member.upgrade()?, timeout, fence: Some(term) };
            Some(Ok(Leadership { term, node }))
        })
    }

    /// Needs no session, because the command is appended by this member, at most once.
    pub(crate) fn propose_fenced(&self, term: u64, data: Bytes, version: u32) -> Call<S::Output> {
        let proposer = Arc::clone(&self.member.proposer);
        let deadline = self.deadline();
        let mut attempt = None;
        self.shared().waits.add(self.handle(), Some(deadline), move |turn| {
            let is_late = deadline <= turn.now;
            if attempt.is_none() {
                if turn.leads_in != Some(term) {
                    return Some(Err(Error::LeadershipLost { term }));
                }
                if version > proposer.version() {
                    turn.has_work_left = true;
                    return is_late.then(|| Err(proposer.lacks_version(version)));
                }
                attempt = Some(proposer.handle.propose_in_term_by(term, data.clone(), deadline));
            }

            match Pin::new(attempt.as_mut()?).poll(&mut turn.context) {
                Poll::Pending => {
                    (is_late || turn.end.is_some()).then(|| Err(outcome_unknown(turn)))
                }
                Poll::Ready(Ok(applied)) => Some(proposer.answer_of(applied.output)),
                Poll::Ready(Err(ProposeError::NotLeaderInTerm { .. })) => {
                    Some(Err(Error::LeadershipLost { term }))
                }
                Poll::Ready(Err(error)) if error.is_definite() => Some(Err(Error::Refused(error))),
                Poll::Ready(Err(_)) => Some(Err(outcome_unknown(turn))),
            }
        })
    }
}

fn outcome_unknown(turn: &Turn<'_>) -> Error {
    Error::OutcomeUnknown(turn.end.clone().map_or(Unknown::Deadline, Unknown::Ended))
}
