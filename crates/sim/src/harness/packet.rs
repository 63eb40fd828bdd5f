//! What members send each other. Every packet passes the encoder and the decoder of the real wire.

use std::io::Read as _;

use bytes::Bytes;
use oarlock_logstore::{SnapshotId, SnapshotStore};
use oarlock_membership::Levels;
use oarlock_transport::{Envelope, Lane};
use oarlock_wire::{self as wire, Forward, ForwardReply, Inbound};
use raft::eraftpb::Message;

use super::Error;
use crate::witness::text;

#[derive(Clone, Debug)]
pub enum Packet {
    Raft(Box<Message>),
    Forward(Forward),
    Reply(ForwardReply),
    /// A `MsgSnapshot`, and the file of its snapshot.
    Snapshot(Box<Message>, Bytes),
}

/// A packet with its route.
#[derive(Clone, Debug)]
pub struct Transmission {
    pub from: u64,
    pub to: u64,
    /// Packets of one lane do not overtake each other.
    pub lane: Lane,
    /// The kind of packet, as the metrics name it: `append`, `vote`, `forward`, ...
    pub label: &'static str,
    /// The levels that the receiver must be able to read.
    pub levels: Levels,
    /// Whether it left before the write of its own Ready.
    pub is_early: bool,
    pub packet: Packet,
}

pub(super) fn snapshot_id(message: &Message) -> SnapshotId {
    let metadata = message.get_snapshot().get_metadata();
    SnapshotId { index: metadata.index, term: metadata.term }
}

impl Transmission {
    pub(super) fn decode(from: u64, envelope: Envelope) -> Result<Self, Error> {
        let Envelope { to, lane, label, head, payloads, .. } = envelope;
        let packet = match wire::decode(head, payloads)? {
            Inbound::Raft(message) => Packet::Raft(message),
            Inbound::Forward(forward) => Packet::Forward(forward),
            Inbound::ForwardReply(reply) => Packet::Reply(reply),
            other => return Err(Error::Violation(format!("sends {other:?}"))),
        };
        Ok(Self { from, to, lane, label, levels: Levels::ZERO, is_early: false, packet })
    }

    pub(super) fn of_snapshot(
        from: u64,
        message: &Message,
        snapshots: &dyn SnapshotStore,
    ) -> Result<Self, Error> {
        let mut source = snapshots.open(snapshot_id(message))?;
        let mut content = Vec::new();
        source.content.read_to_end(&mut content)?;

        let message = wire::decode_snapshot(wire::encode_snapshot(message, source.len)?.head)?;
        Ok(Self {
            from,
            to: message.to,
            lane: Lane::Append,
            label: "snapshot",
            levels: Levels::ZERO,
            is_early: false,
            packet: Packet::Snapshot(Box::new(message), content.into()),
        })
    }

    /// The index of the snapshot, if the packet is one.
    pub fn snapshot_index(&self) -> Option<u64> {
        match &self.packet {
            Packet::Snapshot(message, _) => Some(snapshot_id(message).index),
            _ => None,
        }
    }
}

impl std::fmt::Display for Transmission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&match &self.packet {
            Packet::Raft(message) | Packet::Snapshot(message, _) => text::message(message),
            Packet::Forward(forward) => text::forward(self.to, forward),
            Packet::Reply(reply) => text::forward_reply(self.to, reply),
        })
    }
}
