//! What a start needs from the program around it, and what it returns.

use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{BootError, Recovered, Remedy, Standalone, Unwelcome, inspect};
use oarlock_logstore::WalStore;
use oarlock_membership::Member;

use super::{DataFault, Disk, MemberList, NoRepair, SetupError};
use crate::ReplayError;

/// The parts of a start's steps that differ between programs. The start decides when each is called.
#[expect(clippy::missing_errors_doc, reason = "the error of any method ends the start")]
pub trait Program {
    /// The program's own errors.
    type Error;

    /// Where the member's files are. That may change when its data is set aside.
    fn disk(&self) -> Disk;

    /// Checks that the program could run a member, before the peers are asked to admit, replace or rescue one.
    /// `is_repair` says that the present data stays on the disk beside the new. Returns the list of members, if that
    /// has to be looked up.
    fn check(&mut self, is_repair: bool) -> Result<Option<MemberList>, Self::Error>;

    /// Prepares the directory for the opening of its log.
    fn before_open(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Prepares the directory for a new log.
    fn before_create(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Whether the directory has data of another kind that is to be imported, given whether its log holds a member.
    fn find_import(&mut self, _holds_member: bool) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// Bootstraps the member in an empty log, from that data.
    fn import(&mut self, _log: &mut WalStore) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Whether the order to rescue is a command, which cannot have been left in the settings. It then rescues after an
    /// earlier rescue or refusal too.
    fn is_order_explicit(&self) -> bool {
        false
    }

    /// The order to rescue follows another one, so the member is not rescued.
    fn rescue_is_repeated(&mut self) {}

    /// Carries out the rescue, if the program has to change its state with it. `None` leaves that to the start.
    fn rescue(
        &mut self,
        _log: &mut WalStore,
        _options: Standalone,
    ) -> Result<Option<Recovered>, ReplayError> {
        Ok(None)
    }

    /// The state with which a new cluster begins, if it is restored.
    fn backup(&mut self) -> Option<&mut dyn SnapshotView> {
        None
    }
}

/// Follows a founder's wait for the others, which has no end of its own.
pub trait Watcher {
    /// Only silent founders hold the member up. This is called in each round.
    fn awaits_founders(&self);

    /// Whether the program has given the start up.
    fn is_stopped(&self) -> bool;
}

/// A member whose node may start.
#[derive(Debug)]
#[must_use = "dropping it closes the log"]
pub struct Started {
    /// Its log.
    pub log: WalStore,
    /// The result of the boot.
    pub recovered: Recovered,
    /// Whether it takes the place of a member that has lost its data.
    pub is_replacement: bool,
    /// Whether the peers list another member at its URL. Only the node can tell whether the two have moved.
    pub may_be_misplaced: bool,
}

impl Started {
    /// The members with the latest URLs that are known before the replay.
    #[doc(hidden)]
    #[must_use]
    pub fn latest_members(&self) -> Vec<Member> {
        let Self { log, recovered, .. } = self;
        // The result of a rescue has no update from after the snapshot, so its log is read again.
        let reread = recovered.rescued.as_ref().and_then(|_| inspect(log, &*log.snapshots()).ok());
        reread.as_ref().unwrap_or(recovered).latest_members()
    }
}

/// The error of a step.
#[derive(Debug)]
pub enum Cause<E> {
    /// The start's own error.
    Setup(SetupError),
    /// The error of the [`Program`].
    Program(E),
}

impl<E> From<SetupError> for Cause<E> {
    fn from(error: SetupError) -> Self {
        Self::Setup(error)
    }
}

/// Why a member does not start.
#[derive(Debug)]
pub struct Refused<E> {
    /// The error.
    pub cause: Cause<E>,
    /// Why the member does not repair itself, if `cause` is damage and the program asks for repairs.
    pub not_repaired: Option<NoRepair>,
}

impl From<Refused<Self>> for SetupError {
    fn from(refused: Refused<Self>) -> Self {
        let (Cause::Setup(error) | Cause::Program(error)) = refused.cause;
        match refused.not_repaired {
            Some(reason) => Self::NotRepaired { damage: Box::new(error), reason },
            None => error,
        }
    }
}

/// An error that a repair may cure.
#[derive(Debug)]
pub struct Damage<E> {
    /// Its kind.
    pub fault: DataFault,
    /// Its message.
    pub text: String,
    /// The error, which is returned if there is no repair.
    pub cause: Cause<E>,
}

impl DataFault {
    /// The fault that `error` shows in the data. Without data, the peers' objections are about an earlier directory.
    pub(super) fn shown_by(error: &SetupError, holds_member: bool) -> Option<Self> {
        let is_damage = error.remedy() == Some(Remedy::Replace);
        match error {
            SetupError::Open { .. } => is_damage.then_some(Self::Damaged),
            SetupError::Boot { source, .. } => match **source {
                BootError::Removed { .. } => holds_member.then_some(Self::Removed),
                BootError::AlreadyStarted { .. } => None,
                _ => is_damage.then_some(Self::Damaged),
            },
            SetupError::Unwelcome(Unwelcome::Removed { .. }) => {
                holds_member.then_some(Self::Removed)
            }
            _ => None,
        }
    }
}
