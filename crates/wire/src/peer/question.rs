//! Questions to the leader's owner, and the answers (O33).

use bytes::Bytes;

use super::WireError;
use super::message::expect_payloads;

/// A question to the service on the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuestionFrame {
    /// The id of the question, unique among those of its member.
    pub id: QuestionId,
    /// Its content, opaque to the node.
    pub data: Bytes,
}

/// The id of a question among those of its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct QuestionId {
    /// The start nonce: a random number for each start of the asking node.
    pub start_nonce: u64,
    /// The number of the question since that start.
    pub sequence: u64,
}

impl QuestionId {
    /// The id of question number `sequence` since the node's start, which `start_nonce` identifies.
    #[must_use]
    pub const fn new(start_nonce: u64, sequence: u64) -> Self {
        Self { start_nonce, sequence }
    }
}

/// The outcome of a question.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnswerFrame {
    /// The id of the question that is answered.
    pub id: QuestionId,
    /// Its answer, or why it has none.
    pub answer: Result<Bytes, Unanswered>,
}

/// Why a question has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unanswered {
    /// The member does not lead. Its service has not seen the question.
    NotLeader,
    /// The service answers no questions, or did not answer this one.
    ByOwner,
    /// Too many questions wait there. The service has not seen this one.
    Busy,
    /// The answer exceeds the leader's size limit.
    TooLarge,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct QuestionHead {
    #[prost(fixed64, tag = "1")]
    start_nonce: u64,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint32, tag = "3")]
    len: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AnswerHead {
    #[prost(fixed64, tag = "1")]
    start_nonce: u64,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint32, tag = "3")]
    len: u32,
    /// 0 when answered.
    #[prost(uint32, tag = "4")]
    unanswered: u32,
}

fn length(data: &Bytes) -> u32 {
    u32::try_from(data.len()).unwrap_or(u32::MAX)
}

/// The one payload of a frame, which has the announced length.
fn payload(payloads: Vec<Bytes>, len: u32) -> Result<Bytes, WireError> {
    expect_payloads(&payloads, u64::from(len))?;
    let mut payloads = payloads.into_iter();
    let data = payloads.next().unwrap_or_default();
    expect_payloads(payloads.as_slice(), 0)?;
    Ok(data)
}

impl QuestionFrame {
    /// The question `id` with this content.
    #[must_use]
    pub const fn new(id: QuestionId, data: Bytes) -> Self {
        Self { id, data }
    }

    pub(super) fn split(&self) -> (QuestionHead, Vec<Bytes>) {
        let QuestionId { start_nonce, sequence } = self.id;
        let head = QuestionHead { start_nonce, sequence, len: length(&self.data) };
        (head, vec![self.data.clone()])
    }

    pub(super) fn join(head: &QuestionHead, payloads: Vec<Bytes>) -> Result<Self, WireError> {
        let QuestionHead { start_nonce, sequence, len } = *head;
        Ok(Self { id: QuestionId { start_nonce, sequence }, data: payload(payloads, len)? })
    }
}

impl AnswerFrame {
    /// The answer to the question `id`, or the reason why it has none.
    #[must_use]
    pub const fn new(id: QuestionId, answer: Result<Bytes, Unanswered>) -> Self {
        Self { id, answer }
    }

    pub(super) fn split(&self) -> (AnswerHead, Vec<Bytes>) {
        let QuestionId { start_nonce, sequence } = self.id;
        let (unanswered, data) = match &self.answer {
            Ok(data) => (0, Some(data.clone())),
            Err(Unanswered::NotLeader) => (1, None),
            Err(Unanswered::ByOwner) => (2, None),
            Err(Unanswered::Busy) => (3, None),
            Err(Unanswered::TooLarge) => (4, None),
        };
        let len = data.as_ref().map_or(0, length);
        (AnswerHead { start_nonce, sequence, len, unanswered }, data.into_iter().collect())
    }

    pub(super) fn join(head: &AnswerHead, payloads: Vec<Bytes>) -> Result<Self, WireError> {
        let AnswerHead { start_nonce, sequence, len, unanswered } = *head;
        let data = payload(payloads, len)?;
        let answer = match unanswered {
            0 => Ok(data),
            1 => Err(Unanswered::NotLeader),
            2 => Err(Unanswered::ByOwner),
            3 => Err(Unanswered::Busy),
            4 => Err(Unanswered::TooLarge),
            other => {
                let number = u64::from(other);
                return Err(WireError::Unknown { what: "reason for no answer", number });
            }
        };
        Ok(Self { id: QuestionId { start_nonce, sequence }, answer })
    }
}
