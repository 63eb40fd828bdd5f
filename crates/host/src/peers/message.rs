//! The messages of a bundle: version 1 of the protocol between hosts. `docs/internals/formats/host.md` describes it.

use bytes::{Bytes, BytesMut};
use oarlock_host_core::origin::Origin;
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::transport::{FrameFault, Refusal};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost::{Message, Oneof};

use super::lifecycle_messages::LifecycleBody;

/// The longest reason of a refusal, in characters.
const MAX_REASON: usize = 512;

/// One message from a member of a group to another member. The bundle names their hosts.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HostMessage {
    #[prost(uint64, tag = "1")]
    pub(super) group: u64,
    /// The generations of the two members.
    #[prost(uint32, tag = "2")]
    pub(super) from: u32,
    #[prost(uint32, tag = "3")]
    pub(super) to: u32,
    /// The session id: the XOR of both members' run ids. In a hello, it is the sender's run id.
    #[prost(fixed64, tag = "4")]
    pub(super) session: u64,
    /// How many of the bundle's payloads belong to this message.
    #[prost(uint32, tag = "5")]
    pub(super) payloads: u32,
    /// `None` for an unknown kind from a later version. Such a message is skipped.
    #[prost(oneof = "Body", tags = "6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 20, 30")]
    pub(super) body: Option<Body>,
}

impl HostMessage {
    /// Appends the message with a length prefix. `len` is the message's encoded length.
    pub(super) fn append_to(&self, bundle: &mut Vec<u8>, len: usize) {
        encode_varint(len as u64, bundle);
        Self { body: None, ..*self }.encode_raw(bundle);
        match &self.body {
            // prost would clone the head, which allocates a reference count.
            Some(Body::Message(head)) => {
                encode_key(6, WireType::LengthDelimited, bundle);
                encode_varint(head.len() as u64, bundle);
                bundle.extend_from_slice(head);
            }
            Some(body) => body.encode(bundle),
            None => {}
        }
    }
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Body {
    /// The head of an envelope that a node has sent.
    #[prost(bytes = "bytes", tag = "6")]
    Message(Bytes),
    #[prost(message, boxed, tag = "7")]
    Hello(Box<Greeting>),
    /// The answer to a hello that was admitted.
    #[prost(message, boxed, tag = "8")]
    Welcome(Box<Greeting>),
    /// Rejects a `Hello` or a `Welcome`. [`HostMessage::session`] holds the run id of the rejected member.
    #[prost(message, tag = "9")]
    Refused(Refused),
    /// A snapshot. Its content is the payload of the [`HostMessage`], or follows on a separate connection.
    #[prost(message, tag = "10")]
    Snapshot(Snapshot),
    #[prost(message, tag = "11")]
    SnapshotOutcome(SnapshotOutcome),
    /// Reports that the receiver of a message is not running, which ends the session.
    #[prost(message, tag = "12")]
    Absent(()),
    /// A heartbeat between hosts. Its [`HostMessage`] names no group.
    #[prost(message, boxed, tag = "13")]
    HostHeartbeat(Box<HostHeartbeat>),
    /// Asks the group's member on the receiving host, of any generation, whether the sender was removed from this
    /// cluster. [`HostMessage::session`] holds the sender's run id. A sender that is still a member gets no answer.
    #[prost(fixed64, tag = "14")]
    RemovalQuery(u64),
    #[prost(message, tag = "15")]
    LifecycleMessage(LifecycleBody),
    /// A request or an answer of a rescue, from host to host. Its [`HostMessage`] names no group.
    #[prost(bytes = "bytes", tag = "20")]
    Rescue(Bytes),
    /// Asks the leader to transfer its leadership.
    #[prost(message, tag = "30")]
    Transfer(Transfer),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Transfer {
    /// The term in which the receiver leads.
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// The id of the member that is to lead.
    #[prost(uint64, tag = "2")]
    pub(super) to: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HostHeartbeat {
    /// The sender's link id. Each link numbers its heartbeats and notices separately.
    #[prost(uint64, tag = "1")]
    pub(super) link: u64,
    #[prost(uint64, tag = "2")]
    pub(super) number: u64,
    #[prost(message, required, tag = "3")]
    pub(super) received: Received,
    /// The sequence number of this heartbeat's first notice, counted from 0.
    #[prost(uint64, tag = "4")]
    pub(super) first_notice: u64,
    #[prost(message, repeated, tag = "5")]
    pub(super) notices: Vec<Notice>,
    /// The duration in milliseconds of the sender's last synced round, or of its current round if that is longer.
    #[prost(uint32, tag = "6")]
    pub(super) round_millis: u32,
    /// Whether the sender's members give up leaderships because its disk is slow.
    #[prost(bool, tag = "7")]
    pub(super) is_slow: bool,
}

/// An acknowledgement of the heartbeats and notices that a host has received on a link.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Received {
    #[prost(uint64, tag = "1")]
    pub(super) link: u64,
    #[prost(uint64, tag = "2")]
    pub(super) heartbeat: u64,
    #[prost(uint64, tag = "3")]
    pub(super) notices: u64,
}

/// Announces that a member leads or follows another in a term, or withdraws that announcement.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Notice {
    #[prost(uint64, tag = "1")]
    pub(super) group: u64,
    /// The generations of the two members.
    #[prost(uint32, tag = "2")]
    pub(super) from: u32,
    #[prost(uint32, tag = "3")]
    pub(super) to: u32,
    #[prost(fixed64, tag = "4")]
    pub(super) session: u64,
    /// 0 withdraws the last notice.
    #[prost(uint64, tag = "5")]
    pub(super) term: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Greeting {
    /// The sender's run id, which is chosen at random at each start.
    #[prost(fixed64, tag = "1")]
    pub(super) run: u64,
    #[prost(fixed64, tag = "2")]
    pub(super) cluster: u64,
    #[prost(uint64, tag = "3")]
    pub(super) incarnation: u64,
    /// The node's own hello.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) hello: Bytes,
    /// In an invitation: the encoded member list, which the receiving host needs to start the invited member.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) members: Bytes,
    #[prost(uint64, tag = "6")]
    pub(super) max_frame: u64,
    /// With `members`: the descriptor of the sender's state.
    #[prost(bytes = "bytes", tag = "7")]
    pub(super) descriptor: Bytes,
    /// With `members`: the group's origin, if the sender knows it.
    #[prost(message, optional, boxed, tag = "8")]
    pub(super) origin: Option<Box<Origin>>,
    /// Replaces `members` for a renamed child, so that a release without H14 sees no invitation and does not join.
    #[prost(bytes = "bytes", tag = "9")]
    pub(super) renamed_members: Bytes,
    /// With `members`: the sender's proof of commit, for an earlier member on the receiver's host.
    #[prost(message, optional, boxed, tag = "10")]
    pub(super) proof: Option<Box<Proof>>,
    /// With `members`: the sender is removed, and needs the receiver's vote even if the group is deleted.
    #[prost(bool, tag = "11")]
    pub(super) needs_vote: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Refused {
    #[prost(bool, tag = "1")]
    pub(super) is_removed: bool,
    #[prost(string, tag = "2")]
    reason: String,
    /// If `is_removed`: the id of the history in which the member was removed; 0 for none.
    #[prost(fixed64, tag = "3")]
    pub(super) history: u64,
    /// If `is_removed`: the sender's proof of commit.
    #[prost(message, optional, boxed, tag = "4")]
    pub(super) proof: Option<Box<Proof>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshot {
    /// The sequence number of an inline snapshot, by which the sender matches an outcome to its snapshot.
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) head: Bytes,
    /// The descriptor of the snapshot's state; `None` if the group has forked since.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) descriptor: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotOutcome {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) refused: Option<Refused>,
}

impl From<&Refusal> for Refused {
    fn from(refusal: &Refusal) -> Self {
        let reason = refusal.to_string().chars().take(MAX_REASON).collect();
        Self { is_removed: *refusal == Refusal::Removed, reason, history: 0, proof: None }
    }
}

impl From<Refused> for Refusal {
    fn from(Refused { is_removed, reason, .. }: Refused) -> Self {
        // The reason goes into log lines.
        let reason = reason
            .chars()
            .take(MAX_REASON)
            .map(|character| if character.is_control() { ' ' } else { character });
        if is_removed { Self::Removed } else { Self::rejected(reason.collect::<String>()) }
    }
}

/// Calls `take` with each message of a bundle and its payloads.
///
/// The payloads of a bundle share one buffer. So a message's payloads are copied, unless the bundle has no others.
/// Otherwise one small entry in a quiet group's cache would keep a whole bundle in memory, and no budget would count
/// that.
pub(super) fn unbundle(
    mut head: Bytes,
    mut payloads: Vec<Bytes>,
    mut take: impl FnMut(HostMessage, Vec<Bytes>),
) -> Result<(), FrameFault> {
    let mut taken = 0_usize;
    while !head.is_empty() {
        let message = HostMessage::decode_length_delimited(&mut head)
            .map_err(|error| FrameFault::Undecodable { reason: error.to_string() })?;
        let Some(own) = payloads.get(taken..taken.saturating_add(message.payloads as usize)) else {
            return Err(FrameFault::Impossible { reason: "a message lacks payloads".into() });
        };
        taken += own.len();
        let is_alone = head.is_empty() && own.len() == payloads.len();
        take(message, if is_alone { std::mem::take(&mut payloads) } else { copy(own) });
    }
    Ok(())
}

fn copy(payloads: &[Bytes]) -> Vec<Bytes> {
    match payloads {
        [] => return Vec::new(),
        [only] => return vec![Bytes::copy_from_slice(only)],
        _ => {}
    }

    let mut buffer = BytesMut::with_capacity(payloads.iter().map(Bytes::len).sum());
    let copies = payloads.iter().map(|payload| {
        buffer.extend_from_slice(payload);
        buffer.split().freeze()
    });
    copies.collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn messages(
        head: &[u8],
        payloads: &[&'static str],
    ) -> Result<Vec<(HostMessage, Vec<Bytes>)>, FrameFault> {
        let (mut messages, payloads) =
            (Vec::new(), payloads.iter().map(|payload| Bytes::from(*payload)).collect());
        unbundle(Bytes::copy_from_slice(head), payloads, |message, own| {
            messages.push((message, own));
        })?;
        Ok(messages)
    }

    /// A message of each kind, byte for byte.
    const BUNDLE: &[u8] = b"\x14\x08\x07\x10\x01\x18\x02\x21session!\x28\x02\x32\x01m\
        \x1f\x3a\x1d\x09run.....\x11cluster.\x18\x03\x22\x01h\x2a\x02ms\x30\x09\
        \x02\x42\x00\
        \x07\x4a\x05\x08\x01\x12\x01r\
        \x09\x28\x01\x52\x05\x08\x04\x12\x01s\
        \x06\x5a\x04\x08\x04\x12\x00\
        \x02\x62\x00\
        \x23\x6a\x21\x08\x01\x10\x02\x1a\x06\x08\x03\x10\x04\x18\x05\x20\x06\
            \x2a\x11\x08\x07\x10\x01\x18\x02\x21session!\x28\x09\
        \x09\x71cluster.\
        \x05\x3a\x03\x3a\x01d\
        \x05\x52\x03\x1a\x01d\
        \x09\x3a\x07\x42\x02\x18\x01\x4a\x01m\
        \x16\x7a\x14\x08\x01\x11cluster.\x19history.";

    #[test]
    fn version_1_of_the_messages_is_read_and_written_unchanged() {
        let read = messages(BUNDLE, &["a", "b", "c"]).expect("a bundle");
        let session = u64::from_le_bytes(*b"session!");
        let body = Some(Body::Message("m".into()));
        let first = HostMessage { group: 7, from: 1, to: 2, session, payloads: 2, body };
        assert_eq!(read[0], (first, vec!["a".into(), "b".into()]));
        assert_eq!(read[4].1, ["c"]);
        let Some(Body::HostHeartbeat(heartbeat)) = &read[7].0.body else { panic!("a heartbeat") };
        assert_eq!((heartbeat.link, heartbeat.number, heartbeat.first_notice), (1, 2, 6));
        assert_eq!(heartbeat.received, Received { link: 3, heartbeat: 4, notices: 5 });
        assert_eq!(heartbeat.notices, [Notice { group: 7, from: 1, to: 2, session, term: 9 }]);
        let mut written = Vec::new();
        for (message, _) in read.iter() {
            message.append_to(&mut written, message.encoded_len());
        }
        assert_eq!(written, BUNDLE);
    }

    #[test]
    fn a_request_for_a_transfer_is_read_and_written_unchanged() {
        let bytes = b"\x07\xf2\x01\x04\x08\x09\x10\x03";
        let message = HostMessage {
            body: Some(Body::Transfer(Transfer { term: 9, to: 3 })),
            ..HostMessage::default()
        };
        assert_eq!(message.encode_length_delimited_to_vec(), bytes);
        assert_eq!(messages(bytes, &[]).expect("a bundle"), [(message, Vec::new())]);
    }

    #[test]
    fn proofs_in_greetings_refusals_and_lifecycle_messages_are_read_and_written_unchanged() {
        let bytes = b"\x0a\x3a\x08\x52\x04\x12\x02\x09\x02\x58\x01\
            \x0a\x4a\x08\x08\x01\x22\x04\x12\x02\x09\x02\
            \x0a\x7a\x08\x08\x0b\x22\x04\x12\x02\x09\x02";
        let (mut proofs, mut written) = (Vec::new(), Vec::new());
        for (message, _) in messages(bytes, &[]).expect("a bundle") {
            message.append_to(&mut written, message.encoded_len());
            proofs.extend(match message.body {
                Some(Body::Hello(greeting)) if greeting.needs_vote => greeting.proof,
                Some(Body::Refused(refused)) => refused.proof,
                Some(Body::LifecycleMessage(lifecycle)) => lifecycle.proof,
                _ => None,
            });
        }
        assert_eq!(proofs, vec![Box::new(Proof::new(0, [(9, 2)])); 3]);
        assert_eq!(written, bytes);
    }

    #[test]
    fn the_hosts_of_a_deletion_are_read_and_written_unchanged() {
        let bytes = b"\x08\x7a\x06\x08\x01\x2a\x02\x01\x03";
        let lifecycle = LifecycleBody { kind: 1, hosts: vec![1, 3], ..LifecycleBody::default() };
        let message =
            HostMessage { body: Some(Body::LifecycleMessage(lifecycle)), ..HostMessage::default() };
        assert_eq!(message.encode_length_delimited_to_vec(), bytes);
        assert_eq!(messages(bytes, &[]).expect("a bundle"), [(message, Vec::new())]);
    }

    #[test]
    fn a_damaged_bundle_is_a_fault_and_never_a_panic() {
        assert_matches!(messages(BUNDLE, &["a", "b"]), Err(FrameFault::Impossible { .. }));
        assert_matches!(messages(&BUNDLE[..9], &[]), Err(FrameFault::Undecodable { .. }));
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let mut bundle = BUNDLE.to_vec();
            bundle[random.usize(..BUNDLE.len())] = random.u8(..);
            for (message, payloads) in messages(&bundle, &["a", "b", "c"]).unwrap_or_default() {
                assert_eq!(message.payloads as usize, payloads.len());
            }
        }
    }
}
