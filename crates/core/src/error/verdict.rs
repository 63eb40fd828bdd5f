//! The findings that keep a data directory out of its cluster for good (M19).

use serde::Serialize;

use super::Remedy;

/// Why a data directory takes no part in its cluster any more. It is stored with the log, and only a rescue lifts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DirectoryVerdict {
    /// The log lacks entries that the member has acknowledged, as an older copy of its directory does.
    #[error(
        "has lost entries (its log ends at {last_index}, and it had acknowledged entry {acknowledged})"
    )]
    #[non_exhaustive]
    LostEntries {
        /// The last entry that a leader remembers as acknowledged.
        acknowledged: u64,
        /// The end of the log.
        last_index: u64,
        /// Whether the log may also hold acknowledged writes that the others lack. That cannot be ruled out if the
        /// member has run with it, and it has no settled history id.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        may_hold_only_copy: bool,
    },
    /// The member has committed entries that others lack, because it or they were reverted.
    #[error(
        "has diverged (its committed entries, up to {commit}, differ from those of other members, because it or they \
         were started from older copies of their data)"
    )]
    #[non_exhaustive]
    Diverged {
        /// The member's commit index.
        commit: u64,
    },
    /// Another member was rescued, and goes on without this one.
    #[error("has been permanently removed from the cluster by the rescue of member {by:x}")]
    #[non_exhaustive]
    LeftOut {
        /// The id of the rescued member.
        by: u64,
    },
}

impl DirectoryVerdict {
    /// The operator's remedy for this verdict.
    #[must_use]
    pub const fn remedy(self) -> Remedy {
        match self {
            Self::LostEntries { may_hold_only_copy: false, .. } => Remedy::Replace,
            Self::LostEntries { .. } | Self::Diverged { .. } | Self::LeftOut { .. } => {
                Remedy::SaveAndReplace
            }
        }
    }
}
