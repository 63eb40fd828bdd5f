//! Runs the SQL of clients, so that all members come to the same result. This module knows nothing of Raft.

mod error;
mod functions;
mod rules;

mod database;
pub use database::Database;

mod types;
pub use types::{Answer, Rows, Statement, Value};

// These limits decide answers, so all members must have the same ones. Changing one needs a new machine level.

/// Steps of SQLite's virtual machine for one transaction or query.
pub const MAX_STEPS: u64 = 10_000_000;
/// The size of an answer, in which each value and column name counts its length and 8 bytes.
pub const MAX_ANSWER_BYTES: usize = 1 << 20;
/// The size of a text, a blob or a row.
pub const MAX_VALUE_BYTES: i32 = 16 << 20;
/// Statements in one transaction.
pub const MAX_STATEMENTS: usize = 10_000;
