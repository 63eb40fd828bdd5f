//! Lifecycle messages between hosts, about deletions, leaving members and invitations. They need no session. If one
//! is lost, it or its request is retried.

use oarlock_host_core::members::{generation_of, host_of};
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::transport::{Lane, Shed};
use prost::{Enumeration, Message};

use super::links::Links;
use super::message::{Body, HostMessage};

/// The maximum number of hosts that a lifecycle message names.
const MAX_HOSTS: usize = 256;

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct LifecycleBody {
    #[prost(enumeration = "LifecycleKind", tag = "1")]
    pub(super) kind: i32,
    #[prost(fixed64, tag = "2")]
    pub(super) cluster: u64,
    #[prost(fixed64, tag = "3")]
    pub(super) history: u64,
    #[prost(message, optional, boxed, tag = "4")]
    pub(super) proof: Option<Box<Proof>>,
    #[prost(uint32, repeated, tag = "5")]
    pub(super) hosts: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(crate) enum LifecycleKind {
    /// Asks whether the group was deleted. A hello to a member that does not run counts as a query, and so does an
    /// unknown kind of a later version.
    Query = 0,
    /// The group is deleted. The receiver records that, also if it has no member yet, and confirms.
    Delete = 1,
    Confirmed = 2,
    /// The group is deleted. A host without a member of the group ignores this message. It carries the stored proof
    /// of the sender's destroyed member, if any.
    Deleted = 3,
    /// The sender is about to leave, and attaches its proof. The answer is `Gone` or `NotNeeded`.
    Leaving = 4,
    /// Like `Leaving`, and the reason is that the group is deleted.
    LeavingDeleted = 5,
    /// The queried member is not on its host, or has stopped for its removal. That member's stored proof is
    /// attached, if there is one.
    Gone = 6,
    /// The queried member runs. The number 7 is reserved.
    NotNeeded = 8,
    /// Answers an invitation: the child has had a leader under its other id, so the receiver's member is removed.
    RivalWon = 9,
    /// Answers an invitation: the member cannot start yet, and is to be invited again soon.
    Deferred = 10,
    /// Answers a refused invitation or first snapshot with the proof that a later split is committed.
    Committed = 11,
}

#[derive(Clone, Copy)]
pub(crate) struct LifecycleMessage {
    pub(crate) kind: LifecycleKind,
    pub(crate) group: u64,
    pub(crate) cluster: u64,
    /// The history id of the deletion, or the sender's history id if there is no deletion; 0 for none.
    pub(crate) history: u64,
    /// The ids of the sending and the receiving member. For a deletion, only their hosts matter.
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl LifecycleMessage {
    pub(crate) const fn answer(self, kind: LifecycleKind) -> Self {
        Self { kind, from: self.to, to: self.from, ..self }
    }
}

/// The parts that only some lifecycle messages have.
#[derive(Default)]
pub(crate) struct Attachments {
    pub(crate) proof: Option<Box<Proof>>,
    /// With `Delete`: the hosts that have had a member of the group, as far as the sender knows.
    pub(crate) hosts: Vec<u32>,
}

impl Attachments {
    /// Whether the attachments are within their size limits.
    pub(super) fn is_bounded(&self) -> bool {
        self.hosts.len() <= MAX_HOSTS && self.proof.as_deref().is_none_or(Proof::is_bounded)
    }
}

impl Links {
    pub(crate) fn send_lifecycle(&self, message: LifecycleMessage) {
        self.send_lifecycle_with(message, None);
    }

    pub(crate) fn send_lifecycle_with(&self, message: LifecycleMessage, proof: Option<Proof>) {
        self.send_attached(message, Attachments { proof: proof.map(Box::new), hosts: Vec::new() });
    }

    pub(crate) fn send_attached(
        &self,
        message: LifecycleMessage,
        Attachments { proof, mut hosts }: Attachments,
    ) {
        hosts.truncate(MAX_HOSTS);
        let LifecycleMessage { kind, group, cluster, history, from, to } = message;
        let kind = kind.into();
        let body =
            Some(Body::LifecycleMessage(LifecycleBody { kind, cluster, history, proof, hosts }));
        let host_message = HostMessage {
            group,
            from: generation_of(from),
            to: generation_of(to),
            body,
            ..HostMessage::default()
        };
        self.push(host_of(to), (Lane::Message, Shed::Normal), &host_message, Vec::new());
        self.flush_unless_delayed();
    }
}
