//! Ends a node in order, and within time limits (O14). [`Node::finish`] defines the order.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use oarlock_core::util::chain::Chain;
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::util::hex::Hex;
use oarlock_core::{Event, NodeEnd, ProposeError, ReadError, Role, TransferError};
use oarlock_transport::Transport;

use super::ending::LastHash;
use super::{Node, Threads, status};
use crate::driver::inbox::input::Data;
use crate::log;

impl Node {
    pub(super) fn on_stop(&mut self, transfer_until: Option<Instant>) {
        let Some(until) = transfer_until else { return self.ending.end(NodeEnd::Stopped) };
        if self.ending.last_hash.is_some() {
            return;
        }

        if !self.ending.is_planned()
            && let Some(command) = self.begin_last_comparison()
        {
            self.ending.last_hash = Some(LastHash {
                command,
                until: self.shared.after(self.shared.config.election_timeout()),
                transfer_timeout: until.saturating_duration_since(self.shared.now()),
            });
        } else {
            self.stop_after_hand_over(until);
        }
    }

    /// Goes on with a graceful stop once the last hash is in the log, or the time for it is up.
    pub(super) fn end_wait_for_last_hash(&mut self, now: Instant) {
        let Some(wait) = self.ending.last_hash else { return };
        if now >= wait.until || !self.lacks_hash(wait.command) {
            self.ending.last_hash = None;
            self.stop_after_hand_over(self.shared.after(wait.transfer_timeout));
        }
    }

    fn stop_after_hand_over(&mut self, until: Instant) {
        let has_successor = self.hand_over();
        if has_successor {
            self.ending.hand_over_until = Some(until);
        } else {
            self.ending.end(NodeEnd::Stopped);
        }
    }

    /// Starts to transfer leadership before the node stops; returns whether there is a voter to take over.
    pub(super) fn hand_over(&mut self) -> bool {
        let Some(to) = self.core.successor() else { return false };
        let begun = self.core.handle_transfer(to).is_ok();
        if begun {
            let name = self.shared.member_label(to);
            log::info!(
                id:% = Hex(self.shared.id), to:% = Hex(to);
                "handing leadership over to member {name} before stopping"
            );
        }
        begun
    }

    /// Stops accepting, finishes the write in progress, stops the transport, closes the log; each within bounds (O14).
    pub(super) fn finish(mut self, end: NodeEnd) {
        let timeout = self.shared.config.stop_timeout;
        let id = self.shared.id;
        let begun = Instant::now();

        self.refuse_callers();
        let written = self.threads.writer.drain(timeout);
        self.disconnect();

        // `timeout` covers the whole shutdown. A state machine that hangs must leave time to close the log (O46).
        let Threads { apply_done, reader, writer, .. } = &mut self.threads;
        let applied = wait_for_end(apply_done.as_ref(), begun, timeout / 2);
        let read = reader.close(timeout);
        fail_point!("raftBeforeLogClose", id);
        let closed = writer.close(timeout);
        fail_point!("raftAfterLogClose", id);
        let applied = applied || wait_for_end(apply_done.as_ref(), begun, timeout / 4 * 3);

        if !(written && applied && read && closed) {
            log::warn!(
                id:% = Hex(id), written, applied, read, closed;
                "a thread did not end within {timeout:?} and is left behind: what was to be written was {}, the state \
                 machine has {}, the log is {}",
                if written { "written" } else { "not written in time" },
                if applied { "ended" } else { "not ended" },
                if read && closed { "closed" } else { "not closed" }
            );
        }
        self.announce(end);
    }

    /// Takes no more requests, answers those that certainly have no effect, and tells the other threads to stop.
    pub(super) fn refuse_callers(&mut self) {
        fail_point!("raftBeforeStop", self.shared.id);
        self.shared.publish(|published| published.leads_alone = false);

        for data in self.shared.inbox.close() {
            match data {
                Data::Propose { proposal, .. } => self.refuse(proposal.id(), ProposeError::Stopped),
                Data::Transfer { resolver, .. } => resolver.resolve(Err(TransferError::Stopped)),
                _ => {} // reads resolve as stopped when they are dropped, and messages may be lost
            }
        }

        self.shared.subscribers.update(|now| now.leads_in = None); // before the waits for other threads
        self.callers.backups.clear();
        self.shared.questions.close();
        self.shared.answers.close();

        self.core.refuse_waiting(&ProposeError::Stopped);
        while let Some(event) = self.core.poll_event() {
            if let Event::Refused { id, error } = event {
                self.refuse(id, error);
            }
        }
        self.threads.stop.store(true, Ordering::Relaxed);
    }

    pub(crate) fn transport(&self) -> &Arc<dyn Transport> {
        self.out.transport()
    }

    /// Stops the transport, and discards further reports of the other threads.
    pub(super) fn disconnect(&mut self) {
        fail_point!("raftBeforeTransportStop", self.shared.id);
        self.out.transport().stop();
        fail_point!("raftAfterTransportStop", self.shared.id);
        self.shared.inbox.discard_all(); // which also ends every wait of the apply loop for this thread
        self.threads.apply = None;
    }

    /// Answers the remaining callers, and publishes the end.
    pub(super) fn announce(&mut self, end: NodeEnd) {
        let id = self.shared.id;
        self.callers.reads.refuse_all(&ReadError::Stopped);
        self.waiters.close();

        let me = self.shared.own_label();
        if let Some(error) = end.error().map(|error| Chain(error)) {
            log::error!(id:% = Hex(id), error:%; "member {me} has failed and ends: {error}");
        } else {
            log::info!(id:% = Hex(id), end:?; "member {me} was {end}");
        }
        self.shared.observer.ended(&end);

        let status = status(&self.core, &self.shared, &self.out, self.backlog.unapplied());
        self.shared.publish(|published| {
            published.status = Some(Box::new(status));
            published.vitals.role = Role::Follower;
            published.vitals.leader = 0;
            published.end = Some(end);
        });
    }
}

/// Waits for the thread that disconnects `done`, for at most `limit` after `begun`. Returns whether it has ended.
fn wait_for_end(done: Option<&Receiver<()>>, begun: Instant, limit: Duration) -> bool {
    let left = limit.saturating_sub(begun.elapsed());
    done.is_none_or(|done| done.recv_timeout(left) == Err(RecvTimeoutError::Disconnected))
}
