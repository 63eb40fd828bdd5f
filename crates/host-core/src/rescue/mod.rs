//! Derives the orders of a rescue from the reports on all surviving members (H17 to H19).
//!
//! A group needs a majority in both halves of a joint configuration. For a stopped member, it needs one in the
//! configurations at both ends of that member's uncommitted entries.
//!
//! A survivor is removed only when the rescued member leads, and has added its successor, if it gets one. The next
//! survivor follows when that successor votes, even if an earlier call added it. The same call rescues the children of
//! splits among the kept entries. A child that survives under both of its ids (H14) is rescued under the id with the
//! more advanced survivor.

mod judge;
pub use judge::{Judge, Round, UnknownHost};

mod splits;

mod survey;
pub use survey::ReportsByGroup;
