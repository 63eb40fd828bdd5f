//! Derives the orders of a rescue from the reports on all surviving members (H17 to H19).
//!
//! A group needs a majority in both halves of a joint configuration. For a stopped member, it needs one in the
//! configurations at both ends of that member's uncommitted entries.
//!
//! A survivor is removed only when the rescued member leads and has added the survivor's successor, if any. The next
//! survivor is removed once that successor is a voter, even if an earlier call added the successor. If the kept entries
//! contain splits, the same call rescues their children. A child that survives under both of its ids (H14) is rescued
//! under the id with the more advanced survivor.

mod judge;
pub use judge::{Judge, Round, UnknownHost};

mod splits;

mod survey;
pub use survey::ReportsByGroup;
