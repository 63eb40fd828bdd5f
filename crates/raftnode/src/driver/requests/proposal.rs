//! A proposal on its way from the caller to the node thread.

use bytes::Bytes;
use oarlock_membership::ProposalId;
use oarlock_wire::{Forward, ForwardKind, Payload};

/// A proposal that is passed to the node thread.
#[derive(Debug)]
pub(crate) enum Proposal {
    /// Application data that has no header yet.
    Bare { id: ProposalId, data: Bytes },
    /// Data with its header.
    Framed(Forward),
    /// Data with its header, meant only for the term that the forward names.
    InTerm(Forward),
}

impl Proposal {
    /// Data up to this size is framed by the node thread, into a buffer that many share. That is less work than a
    /// buffer for each, with a reference count, that one thread allocates and another frees.
    const SMALL: usize = 512;

    /// Application data.
    pub(crate) fn application(id: ProposalId, data: Bytes) -> Self {
        if data.len() <= Self::SMALL {
            return Self::Bare { id, data };
        }
        Self::Framed(Self::framed(id, data, 0))
    }

    /// Application data that counts only in `term`.
    pub(crate) fn in_term(id: ProposalId, data: Bytes, term: u64) -> Self {
        Self::InTerm(Self::framed(id, data, term))
    }

    fn framed(id: ProposalId, data: Bytes, term: u64) -> Forward {
        let data = Payload::Application { id, data }.encode();
        Forward { id, kind: ForwardKind::Normal, data, term }
    }

    pub(crate) const fn id(&self) -> ProposalId {
        match self {
            Self::Bare { id, .. } => *id,
            Self::Framed(forward) | Self::InTerm(forward) => forward.id,
        }
    }

    /// Whether it is application data, and not a request about members.
    pub(crate) fn is_command(&self) -> bool {
        match self {
            Self::Bare { .. } | Self::InTerm(_) => true,
            Self::Framed(forward) => forward.is_command(),
        }
    }

    /// The length of the data in bytes.
    pub(crate) const fn len(&self) -> usize {
        match self {
            Self::Bare { data, .. } => data.len(),
            Self::Framed(forward) | Self::InTerm(forward) => forward.data.len(),
        }
    }
}
