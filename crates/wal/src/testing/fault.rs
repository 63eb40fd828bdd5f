//! Planned failures of operations.

use std::io;

use super::trace::Op;

const EIO: i32 = 5;
const EMFILE: i32 = 24;
const EFBIG: i32 = 27;
const ENOSPC: i32 = 28;
const EDQUOT: i32 = if cfg!(target_os = "linux") { 122 } else { 69 };

/// The error of a planned failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// EIO; nothing was done. A sync that fails like this has the effect it has on Linux: its data may be lost although
    /// later syncs succeed, unless it is written again.
    Io,
    /// ENOSPC; nothing was done.
    NoSpace,
    /// EDQUOT; nothing was done.
    Quota,
    /// EFBIG; nothing was done.
    FileSize,
    /// A write stores the first so many bytes and fails with ENOSPC. Any other operation fails with ENOSPC.
    Short(usize),
    /// EIO. A write that fails like this reports the failure of the file's earlier unsynced writes, as on NFS: they may
    /// be lost although later syncs succeed. For other operations it equals [`Io`](Self::Io).
    Writeback,
    /// EOPNOTSUPP; nothing was done. `File::allocate` then writes zeros, as on a real file system.
    Unsupported,
    /// EMFILE; nothing was done.
    Descriptors,
}

impl Fault {
    pub(super) fn error(self) -> io::Error {
        io::Error::from_raw_os_error(match self {
            Self::Io | Self::Writeback => EIO,
            Self::Unsupported => rustix::io::Errno::OPNOTSUPP.raw_os_error(),
            Self::Descriptors => EMFILE,
            Self::Quota => EDQUOT,
            Self::FileSize => EFBIG,
            Self::NoSpace | Self::Short(_) => ENOSPC,
        })
    }
}

/// A planned fault.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) op: Op,
    /// How many operations of that kind succeed before it.
    pub(super) passes: u64,
    pub(super) forever: bool,
    pub(super) fault: Fault,
}

/// The fault that is due for `op`, if any. Each plan counts separately.
pub(super) fn due(plans: &mut Vec<Planned>, op: Op) -> Option<Fault> {
    let mut due = None;
    plans.retain_mut(|plan| {
        if plan.op != op {
            return true;
        }
        if plan.passes > 0 {
            plan.passes -= 1;
            return true;
        }
        due = due.or(Some(plan.fault));
        plan.forever
    });
    due
}
