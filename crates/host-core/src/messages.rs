//! The messages between hosts in a rescue. `docs/internals/formats/host.md` has the rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::host_of;
use crate::origin::{Creation, Lineage, Split};

#[derive(Clone, PartialEq, Message)]
pub struct RescueMessage {
    #[prost(message, optional, tag = "1")]
    pub request: Option<Request>,
    #[prost(message, optional, tag = "2")]
    pub answer: Option<Answer>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// A random number for each call.
    #[prost(fixed64, tag = "1")]
    pub call: u64,
    /// The sequence number of the request, per call and host, from 0.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The hosts to refuse for ever, before any order is carried out.
    #[prost(uint32, repeated, tag = "3")]
    pub lost: Vec<u32>,
    #[prost(message, repeated, tag = "4")]
    pub orders: Vec<Order>,
    /// The first group to report on after the orders.
    #[prost(uint64, optional, tag = "5")]
    pub report_from: Option<u64>,
    /// The stage that a restart from copies has reached.
    #[prost(enumeration = "Stage", optional, tag = "6")]
    pub stage: Option<i32>,
}

/// The stage of a restart from copies. The number only decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Stage {
    Complete = 0,
    /// No group is bootstrapped, because it may exist on hosts that have yet to invite this one.
    Rejoining = 1,
    /// In addition to the rule of `Rejoining`, the child of a split is held like a copy: a newer copy may have it
    /// already.
    Rescuing = 2,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Order {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(enumeration = "Action", tag = "2")]
    pub action: i32,
    /// The target member; for [`Action::Add`], the lowest id that the new one may get.
    #[prost(uint64, tag = "3")]
    pub member: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Action {
    /// Asks for the group's last removed member on this host.
    Probe = 0,
    Hold = 1,
    /// Restarts a held member unchanged.
    Release = 2,
    /// Restarts a held member as its group's only member.
    Force = 3,
    /// Removes a held member.
    Retire = 4,
    Add = 5,
    /// Leaves a tombstone for a founder that is not here, and answers as a probe does.
    Tombstone = 6,
}

#[derive(Clone, PartialEq, Message)]
pub struct Answer {
    #[prost(fixed64, tag = "1")]
    pub call: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(enumeration = "Outcome", tag = "3")]
    pub outcome: i32,
    #[prost(uint32, repeated, tag = "4")]
    pub linked: Vec<u32>,
    /// The hosts that this one refuses for ever.
    #[prost(uint32, repeated, tag = "5")]
    pub lost: Vec<u32>,
    #[prost(enumeration = "Stage", tag = "6")]
    pub stage: i32,
    #[prost(message, repeated, tag = "7")]
    pub reports: Vec<Report>,
    /// The first group whose report did not fit into this answer.
    #[prost(uint64, optional, tag = "8")]
    pub more_from: Option<u64>,
    /// For each probed group, the member that was removed last, or 0.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    pub removed: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Outcome {
    /// The host has restarted, has served another call since, or cannot write.
    Interrupted = 0,
    /// The request is in progress, and the coordinator has to ask again.
    Working = 1,
    Done = 2,
}

/// The state of one member.
#[derive(Clone, PartialEq, Message)]
pub struct Report {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub member: u64,
    #[prost(enumeration = "Condition", tag = "3")]
    pub condition: i32,
    #[prost(fixed64, tag = "4")]
    pub cluster: u64,
    /// The committed history, or 0.
    #[prost(fixed64, tag = "5")]
    pub history: u64,
    #[prost(uint64, tag = "6")]
    pub last_term: u64,
    #[prost(uint64, tag = "7")]
    pub last_index: u64,
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    /// The sets of voters of which the member needs a majority: both halves of a joint configuration, at both ends of
    /// the uncommitted tail.
    #[prost(message, repeated, tag = "9")]
    pub quorums: Vec<Voters>,
    /// The ids of all members, including learners.
    #[prost(uint64, repeated, tag = "10")]
    pub members: Vec<u64>,
    /// The members whose removal is committed.
    #[prost(uint64, repeated, tag = "11")]
    pub removed: Vec<u64>,
    /// The split that has made the group.
    #[prost(message, optional, tag = "12")]
    pub split: Option<Split>,
    /// The member is removed, and stays until it has applied its committed entries. It takes no orders.
    #[prost(bool, tag = "13")]
    pub is_leaving: bool,
    /// The index of the split at which the member is paused, or 0.
    #[prost(uint64, tag = "14")]
    pub paused_at: u64,
    /// The member is in quarantine, or its log has a verdict.
    #[prost(bool, tag = "15")]
    pub is_quarantined: bool,
    /// This field and the next are copied from the group's origin.
    #[prost(message, optional, tag = "16")]
    pub lineage: Option<Lineage>,
    #[prost(message, optional, tag = "17")]
    pub creation: Option<Creation>,
    /// In a group that was rescued, the future voters that replace no member.
    #[prost(uint64, repeated, tag = "18")]
    pub joining: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Voters {
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Condition {
    /// The member is starting, stopping or replaying its log, so its configuration may be outdated.
    Busy = 0,
    Leading = 1,
    Running = 2,
    /// The member does not run, and its next start would be an ordinary one.
    Down = 3,
    /// A rescue has stopped the member durably.
    Held = 4,
    /// The member is held, and may have forgotten votes, so it must never run as it is.
    Copied = 5,
    Unreadable = 6,
}

impl Request {
    pub fn into_message(self) -> Bytes {
        RescueMessage { request: Some(self), answer: None }.encode_to_vec().into()
    }
}

impl Answer {
    pub fn to(request: &Request, outcome: Outcome) -> Self {
        let Request { call, number, .. } = *request;
        Self { call, number, outcome: outcome.into(), ..Self::default() }
    }

    pub fn into_message(self) -> Bytes {
        RescueMessage { request: None, answer: Some(self) }.encode_to_vec().into()
    }
}

impl Report {
    pub const fn host(&self) -> u32 {
        host_of(self.member)
    }

    pub fn is_held(&self) -> bool {
        matches!(self.condition(), Condition::Held | Condition::Copied)
    }
}

/// The size limit for the orders or reports in one message, given the frame limit `max_frame`.
pub fn page_bytes(max_frame: usize) -> usize {
    (max_frame / 4).min(64 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_rescue_messages_is_stable() {
        let request = Request {
            call: u64::from_le_bytes(*b"the-call"),
            number: 2,
            lost: vec![3],
            orders: vec![Order { group: 7, action: Action::Force.into(), member: 1 }],
            report_from: Some(0),
            stage: Some(Stage::Rejoining.into()),
        };

        let report = Report {
            group: 7,
            member: 1,
            condition: Condition::Held.into(),
            cluster: u64::from_le_bytes(*b"cluster-"),
            history: u64::from_le_bytes(*b"history-"),
            last_term: 2,
            last_index: 9,
            commit: 8,
            quorums: vec![Voters { ids: vec![1, 3] }],
            members: vec![1, 3],
            removed: vec![2],
            split: Some(Split { parent: 6, cluster: 0, index: 5 }),
            is_leaving: true,
            paused_at: 7,
            ..Report::default()
        };

        let answer = Answer {
            linked: vec![4],
            lost: vec![3],
            stage: Stage::Rescuing.into(),
            reports: vec![report],
            more_from: Some(8),
            removed: [(6, 1)].into(),
            ..Answer::to(&request, Outcome::Done)
        };

        assert_eq!(
            request.into_message()[..],
            *b"\x0a\x1a\x09the-call\x10\x02\x1a\x01\x03\x22\x06\x08\x07\x10\x03\x18\x01\x28\x00\x30\x01"
        );
        assert_eq!(
            answer.into_message()[..],
            *b"\x12\x54\x09the-call\x10\x02\x18\x02\x22\x01\x04\x2a\x01\x03\x30\x02\x3a\x35\x08\x07\x10\x01\x18\x04\
               \x21cluster-\x29history-\x30\x02\x38\x09\x40\x08\x4a\x04\x0a\x02\x01\x03\x52\x02\x01\x03\x5a\x01\x02\
               \x62\x04\x08\x06\x18\x05\x68\x01\x70\x07\x40\x08\x4a\x04\x08\x06\x10\x01"
        );
    }
}
