//! Brings back the groups that have lost their majority, and those of directories that were copied (H17 to H19).
//!
//! One host leads a `call` in rounds. In each, it sends every surviving host its orders, and collects a report on each
//! member. The `judge` derives the next orders from those reports, so a call that is repeated after a crash finds its
//! place by itself. `groups::survivors` carries the orders out.

mod call;
pub(crate) use call::{Call, Purpose, send};

mod judge;
