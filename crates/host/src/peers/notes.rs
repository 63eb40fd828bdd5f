//! Notes: rows between hosts about deletions, leaving members and invitations. They need no session. If a note is lost,
//! it or its request is retried.

use oarlock_host_core::members::{generation_of, host_of};
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::transport::{Lane, Shed};
use prost::{Enumeration, Message};

use super::links::Links;
use super::row::{Body, Row};

/// The maximum number of hosts that a note names.
const MAX_HOSTS: usize = 256;

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct NoteBody {
    #[prost(enumeration = "Subject", tag = "1")]
    pub(super) subject: i32,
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
pub(crate) enum Subject {
    /// Asks whether the group was deleted. A hello to a member that does not run counts as a query, and so does an
    /// unknown subject of a later version.
    Query = 0,
    /// The group is deleted. The receiver records that, also if it has no member yet, and confirms.
    Delete = 1,
    Confirmed = 2,
    /// The group is deleted. A host without a member of the group ignores this note. The note carries the stored proof
    /// of the sender's destroyed member, if any.
    Deleted = 3,
    /// The sender is about to leave. The note carries the sender's proof, except from an earlier release. The answer is
    /// `Gone`, `Needed` or `NotNeeded`.
    Leaving = 4,
    /// Like `Leaving`, and the reason is that the group is deleted.
    LeavingDeleted = 5,
    /// The queried member is not on its host, or has stopped for its removal. The note carries that member's stored
    /// proof, if any.
    Gone = 6,
    /// The member that was asked still needs the leaving one. That happens only if some host runs a release without
    /// proofs.
    Needed = 7,
    NotNeeded = 8,
    /// Answers an invitation: the child has had a leader under its other id, so the receiver's member is removed.
    RivalWon = 9,
    /// Answers an invitation: the member cannot start yet, and is to be invited again soon.
    Deferred = 10,
    /// Answers a refused invitation or first snapshot with the proof that a later split is committed.
    Committed = 11,
}

#[derive(Clone, Copy)]
pub(crate) struct Note {
    pub(crate) subject: Subject,
    pub(crate) group: u64,
    pub(crate) cluster: u64,
    /// The history id of the deletion, or the sender's history id if there is no deletion; 0 for none.
    pub(crate) history: u64,
    /// The ids of the sending and the receiving member. For a deletion, only their hosts matter.
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl Note {
    pub(crate) const fn answer(self, subject: Subject) -> Self {
        Self { subject, from: self.to, to: self.from, ..self }
    }
}

/// The parts that only some notes have.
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
    pub(crate) fn send_note(&self, note: Note) {
        self.send_note_with(note, None);
    }

    pub(crate) fn send_note_with(&self, note: Note, proof: Option<Proof>) {
        self.send_attached(note, Attachments { proof: proof.map(Box::new), hosts: Vec::new() });
    }

    pub(crate) fn send_attached(&self, note: Note, Attachments { proof, mut hosts }: Attachments) {
        hosts.truncate(MAX_HOSTS);
        let Note { subject, group, cluster, history, from, to } = note;
        let subject = subject.into();
        let body = Some(Body::Note(NoteBody { subject, cluster, history, proof, hosts }));
        let row =
            Row { group, from: generation_of(from), to: generation_of(to), body, ..Row::default() };
        self.push(host_of(to), (Lane::Message, Shed::Normal), &row, Vec::new());
        self.flush_unless_delayed();
    }
}
