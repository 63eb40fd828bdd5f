//! Calls that only a leader can make, questions to the leader, and changes of the leader.

use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::{Applied, AskError, ProposeError, ReadError, TransferError};

use super::NodeHandle;
use crate::driver::inbox::input::{Data, ReadKind};
use crate::driver::requests::proposal::Proposal;
use crate::waiter::{Pending, pending};

/// # Leadership
impl<R: Send + 'static> NodeHandle<R> {
    /// Confirms that this member leads. Resolves with the term, once a majority has confirmed that in a round of
    /// heartbeats that began after this call, and once this member has applied everything that was committed before
    /// that round. Its state then contains everything that earlier leaders have committed, and no other member leads in
    /// that term.
    ///
    /// Another member may lead in a later term as soon as this resolves. So do not act on the term alone: pass it to
    /// [`propose_in_term`](Self::propose_in_term), or send it to other systems as a fencing token, so that they refuse
    /// requests of an earlier term. Tokens compare only within one group, and need 64 bits: after a restore or a rescue
    /// by `NodeSetup` or a host, terms go on from the clock's seconds since 1970, so that they do not fall.
    ///
    /// Fails with [`ReadError::NotLeader`] at once on a member that does not lead, and as soon as a leader loses the
    /// leadership. Calls that wait together share one round.
    pub fn confirm_leadership(&self) -> Pending<u64, ReadError> {
        self.read(self.deadline(), ReadKind::Leadership)
    }

    /// Proposes `data` for one term only. The proposal has an effect only if this member appends it as the leader of
    /// `term`. It is never forwarded, and never retried in another term.
    ///
    /// Use it for decisions that only a leader may make, and that a later leader might make differently: a scheduler's
    /// assignments, an allocator's next range, the expiry of a lease. Get the term from
    /// [`confirm_leadership`](Self::confirm_leadership), decide based on the state, and propose the decision in that
    /// term. No other leader can have decided anything in between that the state did not show. But this member can have
    /// done so, for example by an earlier proposal whose outcome is unknown. So wait for each decision before you make
    /// the next, and let the state machine refuse decisions that no longer fit.
    ///
    /// If this member does not lead in `term`, the proposal fails at once with [`ProposeError::NotLeaderInTerm`]. If
    /// the leadership is lost while the proposal waits to be committed, the next leader may or may not keep it. The
    /// proposal succeeds if it was kept, and fails with the same error once an entry of a later term is committed
    /// without it. If the deadline passes before that, the outcome is unknown.
    ///
    /// ```
    /// # use oarlock_raftnode::NodeHandle;
    /// # type Error = Box<dyn std::error::Error>;
    /// /// Gives the next task to a worker. Call it on any member, from one thread: only the leader's decision counts.
    /// fn assign(node: &NodeHandle<()>, decide: impl Fn() -> Vec<u8>) -> Result<(), Error> {
    ///     let term = node.confirm_leadership().wait()?; // fails on every other member
    ///     let decision = decide(); // by this member's state, which shows what all earlier leaders have decided
    ///     node.propose_in_term(term, decision).wait()?; // has no effect if another member leads by now
    ///     Ok(())
    /// }
    /// ```
    pub fn propose_in_term(
        &self,
        term: u64,
        data: impl Into<Bytes>,
    ) -> Pending<Applied<R>, ProposeError> {
        self.propose_in_term_by(term, data, self.deadline())
    }

    /// As [`propose_in_term`](Self::propose_in_term), with a deadline of its own.
    pub fn propose_in_term_by(
        &self,
        term: u64,
        data: impl Into<Bytes>,
        deadline: Instant,
    ) -> Pending<Applied<R>, ProposeError> {
        self.propose_as(data.into(), deadline, |id, data| Proposal::in_term(id, data, term))
    }

    /// Sends a question to the application on the leader, over the connections between the members, and resolves with
    /// the answer. If this member leads, its own application is asked. The application defines what a question means,
    /// and answers in the handler that was given to
    /// [`NodeBuilder::answer_questions`](crate::NodeBuilder::answer_questions).
    ///
    /// Without a leader, the question waits for one until the deadline of
    /// [`Config::request_timeout`](crate::Config::request_timeout). The question is retried if no answer comes, also
    /// with the next leader. So several members may see it, and one member may see it more than once, even after this
    /// call has resolved. A question must therefore be idempotent. For everything else, use [`propose`](Self::propose).
    ///
    /// Retries back off while answers are late, also because of a slow handler. Small questions and answers can
    /// overtake larger ones, and entries.
    ///
    /// ```
    /// # use oarlock_raftnode::{NodeBuilder, NodeHandle, error::AskError};
    /// // On every member, because each may lead:
    /// fn answer(builder: NodeBuilder) -> NodeBuilder {
    ///     builder.answer_questions(|question| {
    ///         let answer = question.data.to_ascii_uppercase();
    ///         question.reply.answer(answer); // now, or later from another thread
    ///     })
    /// }
    /// fn ask<R: Send + 'static>(node: &NodeHandle<R>) -> Result<(), AskError> {
    ///     assert_eq!(node.ask_leader("ahoy").wait()?, "AHOY");
    ///     Ok(())
    /// }
    /// ```
    pub fn ask_leader(&self, question: impl Into<Bytes>) -> Pending<Bytes, AskError> {
        self.ask_leader_by(question, self.deadline())
    }

    /// As [`ask_leader`](Self::ask_leader), with a deadline of its own.
    pub fn ask_leader_by(
        &self,
        question: impl Into<Bytes>,
        deadline: Instant,
    ) -> Pending<Bytes, AskError> {
        self.shared().ask(question.into(), deadline)
    }

    /// Transfers leadership to `to`. Resolves when this node sees `to` as the leader. Call it on the leader.
    ///
    /// Writes at all members pause during the transfer, for at most an election timeout. A call during another transfer
    /// replaces its target, and does not prolong the pause.
    #[doc(alias("MoveLeader", "TransferLeadership"))]
    pub fn transfer_leader(&self, to: u64) -> Pending<(), TransferError> {
        self.transfer(Some(to))
    }

    /// Transfers leadership to the voter with the highest [priority](crate::membership::Profile) that could take over
    /// now, if that is higher than this member's. Otherwise resolves at once. Call it on the leader, for example after
    /// a preferred member has come back: a leader never transfers its leadership for that reason by itself.
    /// [`leader`](Self::leader) then names the result.
    pub fn transfer_to_preferred(&self) -> Pending<(), TransferError> {
        self.transfer(None)
    }

    fn transfer(&self, to: Option<u64>) -> Pending<(), TransferError> {
        let (resolver, pending) = pending();
        let timeout = 2 * self.shared().config.election_timeout().max(Duration::from_millis(500));
        let deadline = self.shared().now() + timeout;
        match self.shared().inbox.data(Data::Transfer { to, resolver, deadline }) {
            Ok(()) => pending.by(deadline),
            Err(reason) => {
                Pending::ready(Err(reason.into_error(TransferError::Busy, TransferError::Stopped)))
            }
        }
    }

    /// Campaigns now instead of waiting for the election timeout. Does nothing on a leader, or on a node that cannot
    /// lead. With [lease reads](crate::Config::lease_reads), it also does nothing while the leader's lease may be in
    /// force.
    pub fn campaign(&self) {
        let _ = self.shared().inbox.data(Data::Campaign); // best effort: the node is busy, or has ended
    }
}
