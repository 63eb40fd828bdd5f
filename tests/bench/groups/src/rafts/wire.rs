//! The cheapest encoding: numbers of fixed width, no checksum, and no copy at the receiver.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use openraft::{
    EntryPayload, Membership,
    impls::leader_id_adv::LeaderId,
    raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse},
    type_config::alias::{EntryOf, LogIdOf, VoteOf},
};

use super::{Request, Types};
use crate::callers::HOSTS;

pub(super) type Entry = EntryOf<Types>;
pub(super) type LogId = LogIdOf<Types>;
pub(super) type Vote = VoteOf<Types>;

static NOTHING: Bytes = Bytes::new();

/// A term, a host and two more bits in one number, which is never 0.
fn stamp(leader: LeaderId<u64, u64>, bits: u64) -> u64 {
    leader.term << 5 | leader.node_id << 3 | 4 | bits
}

fn leader(stamp: u64) -> LeaderId<u64, u64> {
    LeaderId { term: stamp >> 5, node_id: stamp >> 3 & 3 }
}

/// An entry without its index. The members are always the three hosts.
pub(super) fn split(entry: &Entry) -> (u64, &Bytes) {
    let (kind, data) = match &entry.payload {
        EntryPayload::Normal(Request(data)) => (0, data.as_ref().unwrap_or(&NOTHING)),
        EntryPayload::Blank => (1, &NOTHING),
        EntryPayload::Membership(_) => (2, &NOTHING),
    };
    (stamp(entry.log_id.leader_id, kind), data)
}

pub(super) fn join(index: u64, stamp: u64, data: Bytes) -> Entry {
    let payload = match stamp & 3 {
        0 => EntryPayload::Normal(Request(Some(data))),
        1 => EntryPayload::Blank,
        _ => {
            EntryPayload::Membership(Membership::new_with_defaults(vec![BTreeSet::from(HOSTS)], []))
        }
    };
    Entry { log_id: LogId::new(leader(stamp), index), payload }
}

pub(super) fn put_vote(to: &mut Vec<u8>, vote: &Vote) {
    to.put_u32(stamp(vote.leader_id, vote.committed.into()) as u32);
}

fn get_vote(from: &mut Bytes) -> Vote {
    let stamp = from.get_u32().into();
    Vote { leader_id: leader(stamp), committed: stamp & 1 == 1 }
}

fn put_id(to: &mut Vec<u8>, id: Option<LogId>) {
    to.put_u32(id.map_or(0, |id| stamp(id.leader_id, 0) as u32));
    to.put_u64(id.map_or(0, |id| id.index));
}

fn get_id(from: &mut Bytes) -> Option<LogId> {
    let (stamp, index) = (from.get_u32().into(), from.get_u64());
    (stamp != 0).then(|| LogId::new(leader(stamp), index))
}

pub(super) fn put_append(to: &mut Vec<u8>, append: &AppendEntriesRequest<Types>) {
    put_vote(to, &append.vote);
    put_id(to, append.prev_log_id);
    put_id(to, append.leader_commit);
    to.put_u32(append.entries.len() as u32);
    for (stamp, data) in append.entries.iter().map(split) {
        to.put_u32(stamp as u32);
        to.put_u32(data.len() as u32);
        to.extend_from_slice(data);
    }
}

pub(super) fn get_append(from: &mut Bytes) -> AppendEntriesRequest<Types> {
    let (vote, prev_log_id, leader_commit) = (get_vote(from), get_id(from), get_id(from));
    let first = prev_log_id.map_or(0, |id| id.index + 1);
    let entries = (first..first + u64::from(from.get_u32())).map(|index| {
        let (stamp, len) = (from.get_u32().into(), from.get_u32() as usize);
        join(index, stamp, from.split_to(len))
    });
    AppendEntriesRequest { vote, prev_log_id, leader_commit, entries: entries.collect() }
}

pub(super) fn put_appended(to: &mut Vec<u8>, answer: &AppendResult<Types>) {
    match answer {
        Ok(id) => (to.put_u8(0), put_id(to, *id)),
        Err(AppendError::Conflict { log_id, .. }) => (to.put_u8(1), put_id(to, Some(*log_id))),
        Err(AppendError::HigherVote(vote)) => (to.put_u8(2), put_vote(to, vote)),
    };
}

pub(super) fn get_appended(from: &mut Bytes) -> AppendResult<Types> {
    match from.get_u8() {
        0 => Ok(get_id(from)),
        1 => Err(AppendError::Conflict { log_id: get_id(from).expect("an id"), hint: None }),
        _ => Err(AppendError::HigherVote(get_vote(from))),
    }
}

pub(super) fn put_candidacy(to: &mut Vec<u8>, request: &VoteRequest<Types>) {
    put_vote(to, &request.vote);
    put_id(to, request.last_log_id);
}

pub(super) fn get_candidacy(from: &mut Bytes) -> VoteRequest<Types> {
    VoteRequest::new(get_vote(from), get_id(from))
}

pub(super) fn put_ballot(to: &mut Vec<u8>, answer: &VoteResponse<Types>) {
    put_vote(to, &answer.vote);
    put_id(to, answer.last_log_id);
    to.put_u8(answer.vote_granted.into());
}

pub(super) fn get_ballot(from: &mut Bytes) -> VoteResponse<Types> {
    VoteResponse::new(get_vote(from), get_id(from), from.get_u8() == 1)
}
