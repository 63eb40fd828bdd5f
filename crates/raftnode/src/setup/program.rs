//! The part that [`NodeSetup`] has in the sequence of a start.

use std::sync::Arc;

use oarlock_admission::setup::{
    Disk, Goal, Intent, MemberList, Program, SetupError, Start, Started,
};
use oarlock_admission::tcp::{TcpNetwork, TcpPort, block_on};
use oarlock_core::bootstrap::Unwelcome;
use oarlock_core::{SnapshotView, StartError};
use oarlock_transport::Identity;
use oarlock_wal::RealVfs;

use super::NodeSetup;
use crate::log;

struct LibraryProgram<'a, 'b> {
    setup: &'a NodeSetup,
    /// The applied index of the state machine of a member that may join.
    applied: u64,
    backup: Option<&'b mut dyn SnapshotView>,
}

impl Program for LibraryProgram<'_, '_> {
    type Error = SetupError;

    fn disk(&self) -> Disk {
        self.setup.disk()
    }

    fn check(&mut self, _: bool) -> Result<Option<MemberList>, SetupError> {
        self.setup.config.validate().map_err(StartError::from)?;
        if self.applied > 0 {
            let error = StartError::StateMachineAhead { applied: self.applied, last_index: 0 };
            return Err(error.into());
        }

        // The log would keep a URL that cannot be served.
        drop(self.setup.bind(Identity::new(1, 0))?);
        Ok(None)
    }

    fn backup(&mut self) -> Option<&mut dyn SnapshotView> {
        Some(&mut **self.backup.as_mut()?)
    }
}

impl NodeSetup {
    pub(super) fn disk(&self) -> Disk {
        let disk = Disk::new(Arc::new(RealVfs), &self.dir);
        Disk { log: disk.log.mmap(self.mmap), ..disk }
    }

    /// Takes all steps up to the start of the node, for a state machine that has applied the log up to `applied`.
    pub(super) fn boot(
        &self,
        intent: &Intent,
        applied: u64,
        backup: Option<&mut dyn SnapshotView>,
    ) -> Result<Started, SetupError> {
        let applied = if intent.goal.may_join() { applied } else { 0 };
        let mut program = LibraryProgram { setup: self, applied, backup };
        let network = TcpNetwork::new(self.transport.clone());
        let port = TcpPort(|identity| self.bind(identity));
        let start = Start::new(intent.clone(), &mut program, &network, &port);
        block_on(start.run()).map_err(|refused| self.in_terms_of_call(intent, refused.into()))
    }

    /// Chooses the variant by which each call reports an objection of the peers.
    fn in_terms_of_call(&self, intent: &Intent, error: SetupError) -> SetupError {
        let in_use = SetupError::InUse { url: self.url.clone() };
        let superseded = SetupError::Superseded { dir: self.dir.clone() };
        let expects_new_url = intent.goal == Goal::Restore || intent.members.len() == 1;

        match error {
            SetupError::Start(StartError::Duplicate { .. }) => superseded,
            SetupError::Unwelcome(reason @ Unwelcome::Dialled { .. }) => {
                log::warn!("{reason}; for a new cluster beside it, set `founding_delay` to zero");
                in_use
            }
            SetupError::Unwelcome(Unwelcome::PeerHasData { .. }) => error,
            SetupError::Unwelcome(_) if intent.goal.may_join() => superseded,
            SetupError::Unwelcome(
                Unwelcome::AlreadyBootstrapped { .. }
                | Unwelcome::ListedElsewhere { .. }
                | Unwelcome::OtherFounder { .. },
            ) if expects_new_url => in_use,
            other => other,
        }
    }
}
