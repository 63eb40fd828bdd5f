//! Names the host and the group in the log lines of a thread that works for many nodes.
//!
//! A crate takes part by this line in its root. In each module with `use crate::log;`, `log::warn!` is then one of
//! [`macros`]:
//!
//! ```text
//! use oarlock_logstore::log_scope::macros as log;
//! ```

use std::cell::Cell;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use ::log as facade;
use facade::kv::Source;
pub use facade::log as log_at;
use facade::{Log, Metadata, Record};

thread_local! {
    static CURRENT: Cell<Option<LogScope>> = const { Cell::new(None) };
}

/// The host and the group for which a thread works. Member ids do not tell groups apart.
///
/// While it is [entered](Self::enter), the lines of nodes and of raft-rs begin with `host 2, group 7: `, and have the
/// fields `host` and `group`. Enter it around each call of a hosted node, of its transport's handler, and of its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogScope {
    host: u64,
    group: u64,
}

impl LogScope {
    /// With `group` 0, lines name only the host.
    #[must_use]
    pub const fn new(host: u64, group: u64) -> Self {
        Self { host, group }
    }

    /// The scope that this thread is in, for work that it passes to another.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    /// Puts this thread into the scope until the result is dropped. Scopes nest, and the innermost counts.
    #[must_use = "the scope ends when this is dropped"]
    pub fn enter(self) -> impl Drop {
        Entered { outer: CURRENT.replace(Some(self)), on_one_thread: PhantomData }
    }
}

struct Entered {
    outer: Option<LogScope>,
    on_one_thread: PhantomData<*const ()>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.outer);
    }
}

/// Passes records to the program's logger, with the thread's scope.
#[derive(Debug)]
pub struct Scoped;

impl Log for Scoped {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        facade::logger().enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // A logger may panic, as `eprintln!` does on a closed pipe. That costs only the line (O62).
        drop(catch_unwind(AssertUnwindSafe(|| log_in_scope(record))));
    }

    fn flush(&self) {
        facade::logger().flush();
    }
}

fn log_in_scope(record: &Record<'_>) {
    let logger = facade::logger();
    let Some(LogScope { host, group }) = CURRENT.get() else { return logger.log(record) };

    let host_field = ("host", host);
    let group_field = (group != 0).then_some(("group", group));
    let fields: &[&dyn Source] = &[&host_field, &group_field, record.key_values()];
    let mut scoped = record.to_builder();
    scoped.key_values(&fields);

    let text = record.args();
    if group == 0 {
        logger.log(&scoped.args(format_args!("host {host}: {text}")).build());
    } else {
        logger.log(&scoped.args(format_args!("host {host}, group {group}: {text}")).build());
    }
}

/// The macros of the crate `log`, with [`Scoped`] as their logger.
pub mod macros {
    pub use super::facade::Level;
    pub use crate::{
        scoped_debug as debug, scoped_error as error, scoped_info as info, scoped_log as log,
        scoped_trace as trace, scoped_warn as warn,
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_log {
    ($($all:tt)+) => { $crate::log_scope::log_at!(logger: $crate::log_scope::Scoped, $($all)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_error {
    ($($all:tt)+) => { $crate::log_scope::facade::error!(logger: $crate::log_scope::Scoped, $($all)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_warn {
    ($($all:tt)+) => { $crate::log_scope::facade::warn!(logger: $crate::log_scope::Scoped, $($all)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_info {
    ($($all:tt)+) => { $crate::log_scope::facade::info!(logger: $crate::log_scope::Scoped, $($all)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_debug {
    ($($all:tt)+) => { $crate::log_scope::facade::debug!(logger: $crate::log_scope::Scoped, $($all)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! scoped_trace {
    ($($all:tt)+) => { $crate::log_scope::facade::trace!(logger: $crate::log_scope::Scoped, $($all)+) };
}
