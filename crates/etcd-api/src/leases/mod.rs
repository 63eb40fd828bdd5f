//! The leader's work for leases: it ends those whose time is over, and answers renewals and questions about them.

mod checkpoints;
pub(crate) use checkpoints::record_checkpoints;

mod expiry;
pub(crate) use expiry::revoke_when_due;

mod question;
#[cfg(test)]
pub(crate) use question::answer_member;
pub(crate) use question::{DENIED, LeaseQuestion, answer_members, ask};
