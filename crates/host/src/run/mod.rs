//! Decides which group runs next, and how much memory it may hold. This module knows neither the log nor the threads.

mod budget;
pub(crate) use budget::Budgets;

mod elections;

mod mode;
pub(crate) use mode::Mode;

mod proofs;

mod replica;
pub(crate) use replica::{Replica, Scheduler, batch_wakes};

mod turn;

mod watchdog;
pub(crate) use watchdog::Watchdog;
