#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod peer;
pub use peer::{
    AnswerFrame, Channel, Forward, ForwardKind, ForwardRefusal, ForwardReply, Hello, Inbound,
    MAX_ENTRIES, MAX_HEAD, QuestionFrame, QuestionId, Refused, Route, Unanswered, View, WireError,
    check_conf_state, decode, decode_snapshot, encode, encode_answer, encode_forward,
    encode_forward_reply, encode_question, encode_snapshot, promise, route, set_promise, validate,
};
#[doc(hidden)]
pub use peer::{Framer, into_envelope, is_acknowledgement};

mod proposal;
pub use proposal::{AttributeUpdate, ComparisonStep, Payload, Verdict, Window, WindowError};
#[doc(hidden)]
pub use proposal::{LogSummary, is_command, last_covered, split_command};

mod secret;
#[doc(hidden)]
pub use secret::Secret;

mod snapshot_head;
pub use snapshot_head::{SnapshotHead, SnapshotHeadError};

pub mod levels;

#[doc(hidden)]
pub mod history;

#[cfg(test)]
mod golden;
