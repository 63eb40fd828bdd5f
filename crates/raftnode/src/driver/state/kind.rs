//! The two kinds of node, and the state that only one of them has.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{OnceLock, Weak};

use super::NodeState;
use super::membership_check::MembershipCheck;
use super::shared_apply::SharedApply;
use crate::driver::inbox::EventLoop;

/// Whose threads do a node's work.
pub(super) enum NodeKind {
    /// The node has threads of its own.
    Threads {
        /// The apply loop, if the node's loop may run it too.
        shared_apply: OnceLock<Box<SharedApply>>,
        membership_check: Box<MembershipCheck>,
    },
    /// The node's owner does the work.
    Hosted {
        /// Weak, because the event loop holds the [`NodeState`].
        event_loop: OnceLock<Weak<dyn EventLoop>>,
        /// Whether the node needs no ticks, as of its last pass.
        is_asleep: AtomicBool,
        /// The directory of the owner's data.
        #[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "only a backup asks for it"))]
        dir: Option<PathBuf>,
    },
}

impl NodeState {
    /// Whether the node has no threads of its own.
    pub(crate) const fn is_hosted(&self) -> bool {
        matches!(self.kind, NodeKind::Hosted { .. })
    }

    /// The apply loop, if the node's loop may run it too.
    pub(crate) fn shared_apply(&self) -> Option<&SharedApply> {
        match &self.kind {
            NodeKind::Threads { shared_apply, .. } => shared_apply.get().map(Box::as_ref),
            NodeKind::Hosted { .. } => None,
        }
    }

    /// `None` for a hosted node, which asks nobody.
    pub(super) fn membership_check(&self) -> Option<&MembershipCheck> {
        match &self.kind {
            NodeKind::Threads { membership_check, .. } => Some(membership_check),
            NodeKind::Hosted { .. } => None,
        }
    }

    /// See [`NodeBuilder::data_dir`](crate::NodeBuilder::data_dir).
    #[cfg(feature = "wal")]
    pub(crate) fn data_dir(&self) -> Option<&std::path::Path> {
        match &self.kind {
            NodeKind::Threads { membership_check, .. } => membership_check.dir.as_deref(),
            NodeKind::Hosted { dir, .. } => dir.as_deref(),
        }
    }

    /// Lets [`ask_node`](Self::ask_node) run the event loop of a hosted node.
    pub(crate) fn set_hosted_loop(&self, hosted_loop: Weak<dyn EventLoop>) {
        if let NodeKind::Hosted { event_loop, .. } = &self.kind {
            let _ = event_loop.set(hosted_loop); // set here only
        }
    }

    /// Whether the node needs no ticks, as of its last pass. A node with threads always needs them.
    pub(crate) fn is_asleep(&self) -> bool {
        match &self.kind {
            NodeKind::Threads { .. } => false,
            NodeKind::Hosted { is_asleep, .. } => is_asleep.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn set_asleep(&self, needs_no_ticks: bool) {
        if let NodeKind::Hosted { is_asleep, .. } = &self.kind {
            is_asleep.store(needs_no_ticks, Ordering::Relaxed);
        }
    }
}
