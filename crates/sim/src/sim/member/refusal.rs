//! Why a member does not start, and whether that is right after what has become of its disk.

use std::io::ErrorKind;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{BootError, DirectoryVerdict, Unwelcome};
use oarlock_logstore::{LogError, SnapshotError, WalStoreError};

use crate::harness::{Error, Loss};

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartRefusal {
    #[error(transparent)]
    Store(#[from] WalStoreError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Unwelcome(#[from] Unwelcome),
    #[error(transparent)]
    Restore(Error),
    /// The simulator, and not the product, keeps the member from taking part: M1 does not cover this case.
    #[error("nobody who can be asked remembers what the member has lost")]
    Forgotten,
    /// The simulator stops a founder that the product should have refused.
    #[error("it may bootstrap again, although a peer reports its lost data directory (M1)")]
    Overlooked,
}

impl From<Error> for StartRefusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Log(error) => Self::Log(error),
            Error::Boot(error) => Self::Boot(error),
            Error::Start(error) => Self::Start(error),
            other => Self::Restore(other),
        }
    }
}

impl StartRefusal {
    /// Whether the error itself says that the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            Self::Store(WalStoreError::Log(oarlock_wal::Error::NoSpace { .. }))
            | Self::Log(LogError::NoSpace { .. })
            | Self::Boot(
                BootError::Log(LogError::NoSpace { .. })
                | BootError::Snapshot(SnapshotError::NoSpace { .. }),
            ) => true,
            Self::Store(WalStoreError::Log(oarlock_wal::Error::Io { source, .. }))
            | Self::Log(LogError::Io { source, .. })
            | Self::Boot(BootError::Log(LogError::Io { source, .. })) => {
                source.kind() == ErrorKind::StorageFull
            }
            _ => false,
        }
    }

    /// Whether the error says that the member was removed.
    pub(crate) const fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Boot(BootError::Removed { .. }) | Self::Unwelcome(Unwelcome::Removed { .. })
        )
    }

    /// Whether a member may refuse to start in this way after such a loss.
    pub(crate) const fn is_right_after(&self, loss: Loss) -> bool {
        match (loss, self) {
            (_, Self::Forgotten) => true,
            // A member that was started before must not ask for admission like a new one.
            (Loss::Rot, Self::Unwelcome(_)) => false,
            // A log that lost all it held before its first mark looks like one that nobody has begun (W3). It does not
            // start.
            (Loss::Rot, _) => true,
            (
                Loss::Disk,
                // A rescue may have given the cluster another id.
                Self::Unwelcome(
                    Unwelcome::AlreadyBootstrapped { .. } | Unwelcome::ListedElsewhere { .. },
                )
                | Self::Boot(BootError::AlreadyStarted { .. }),
            ) => true,
            // The state machine's own data has entries that the older log lacks.
            (Loss::Older, Self::Start(StartError::StateMachineAhead { .. })) => true,
            // An earlier start has found that out (M19).
            (Loss::Disk | Loss::Older, Self::Boot(BootError::DirectoryVerdict { verdict, .. })) => {
                matches!(verdict, DirectoryVerdict::LostEntries { .. })
            }
            // An older copy is a whole log. It starts, and the other members see what it lacks.
            (Loss::Disk | Loss::Older, _) => false,
        }
    }
}
