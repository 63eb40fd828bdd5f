//! Sends messages, forwarded proposals and snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use oarlock_core::driver::heartbeats::Heartbeats;
use oarlock_core::prune_messages;
use oarlock_core::util::hex::Hex;
use oarlock_transport::{Envelope, Lane, Transport};
use oarlock_wire::{self as wire, Forward, ForwardReply, WireError};
use raft::eraftpb::{Message, MessageType};

use super::list::TransportPeers;
use crate::driver::snapshots::OutgoingSnapshots;
use crate::driver::state::NodeState;
use crate::log;

pub(crate) struct Outbox {
    shared: Arc<NodeState>,
    transport: Arc<dyn Transport>,
    pub(crate) peers: TransportPeers,
    pub(crate) snapshots: OutgoingSnapshots,
    pub(crate) heartbeats: Heartbeats,
    /// Forwarded proposals and answers to them, until [`send`](Self::send) or [`flush`](Self::flush).
    forwards: Vec<Envelope>,
}

impl Outbox {
    pub(crate) fn new(shared: Arc<NodeState>, transport: Arc<dyn Transport>) -> Self {
        Self {
            peers: TransportPeers::new(shared.url_overrides.clone()),
            shared,
            transport,
            snapshots: OutgoingSnapshots::default(),
            heartbeats: Heartbeats::default(),
            forwards: Vec::new(),
        }
    }

    pub(crate) fn transport(&self) -> &Arc<dyn Transport> {
        &self.transport
    }

    /// Sends messages in order, except those that must not or need not be sent (O10).
    pub(crate) fn send(&mut self, messages: Vec<Message>, removed: &BTreeSet<u64>) {
        let mut envelopes = std::mem::take(&mut self.forwards);
        envelopes.reserve(messages.len());
        for message in self.readable(prune_messages(messages, removed)) {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    self.snapshots.send(&self.shared, &*self.transport, &message);
                    continue;
                }
                MessageType::MsgHeartbeat => self.observe_heartbeat(message.to),
                _ => {}
            }
            envelopes.extend(sendable(&self.shared, wire::into_envelope(message)));
        }

        if !envelopes.is_empty() {
            self.transport.send(envelopes);
        }
    }

    /// Removes entries that the peer cannot read according to its last hello (L2). raft probes that peer until it is
    /// upgraded.
    fn readable(&self, mut messages: Vec<Message>) -> Vec<Message> {
        if messages.iter().all(|message| message.entries.is_empty()) {
            return messages;
        }
        let gate = self.shared.gate.lock();
        messages.retain(|message| {
            message.get_msg_type() == MessageType::MsgSnapshot || gate.may_carry(message)
        });
        messages
    }

    /// Forwards a proposal with the next [`flush`](Self::flush).
    pub(crate) fn forward(&mut self, to: u64, forward: &Forward) {
        self.shared.counters.forwards.add(1);
        let encoded = wire::encode_forward(to, forward);
        self.forwards.extend(sendable(&self.shared, encoded));
    }

    /// Answers a forwarded proposal with the next [`flush`](Self::flush).
    ///
    /// If one of the `next` messages carries the entry, the answer shares that message's lane, write and wake. The
    /// answer to a repeated forward must not wait behind appends, or the follower would repeat it again.
    pub(crate) fn forward_reply(&mut self, to: u64, reply: &ForwardReply, next: &[Message]) {
        let Some(mut envelope) = sendable(&self.shared, wire::encode_forward_reply(to, reply))
        else {
            return;
        };

        if let ForwardReply::Accepted { index, .. } = reply {
            self.shared.counters.forwards_accepted.add(1);
            if next.iter().any(|message| carries_entry(message, to, *index)) {
                envelope.lane = Lane::Append;
            }
        }
        self.forwards.push(envelope);
    }

    /// Sends what was forwarded and answered since the last call, together.
    pub(crate) fn flush(&mut self) {
        if !self.forwards.is_empty() {
            self.transport.send(std::mem::take(&mut self.forwards));
        }
    }

    /// Reports a heartbeat that is sent later than twice its interval, because the node thread is overloaded or was
    /// blocked (O11). Each one counts; the log has one line for each member in ten seconds.
    fn observe_heartbeat(&mut self, to: u64) {
        let interval = self.shared.config.heartbeat_interval;
        if interval.is_zero() {
            return;
        }

        let now = self.shared.now();
        let expected = 2 * interval;
        let Some(late) = self.heartbeats.observe(to, now, expected) else { return };
        self.shared.counters.heartbeats_late.add(1);
        self.shared.observer.heartbeat_late(to, late);

        if self.heartbeats.should_log(to, now) {
            let name = self.shared.member_label(to);
            log::log!(
                self.shared.warn_unless_hosted(),
                id:% = Hex(self.shared.id), to:% = Hex(to), interval:?, expected:?, late:?;
                "a heartbeat to member {name} left {late:?} late: they are due every {interval:?} and expected \
                 within {expected:?}; this member is overloaded, or its disk is slow"
            );
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.shared.release_lent();
    }
}

/// Whether `message` is an append that takes the entry at `index` to member `to`.
fn carries_entry(message: &Message, to: u64, index: u64) -> bool {
    let indexes = message.index + 1..=message.index + message.entries.len() as u64;
    message.to == to && message.get_msg_type() == MessageType::MsgAppend && indexes.contains(&index)
}

/// Logs why a message could not be encoded.
#[inline]
pub(crate) fn sendable(
    shared: &NodeState,
    encoded: Result<Envelope, WireError>,
) -> Option<Envelope> {
    if let Err(error) = &encoded {
        let id = Hex(shared.id);
        log::error!(id:%, error:%; "a message to another member cannot be sent: {error}");
    }
    encoded.ok()
}
