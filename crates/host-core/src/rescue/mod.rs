//! Derives the orders of a rescue from the reports on all surviving members (H17 to H19).

mod judge;
pub use judge::{Judge, Round, UnknownHost};

mod splits;

mod survey;
pub use survey::ReportsByGroup;
