//! Detects changes to the public fields of a [`Recovered`] between the boot and the start.

use oarlock_membership::Cluster;
use oarlock_wire::SnapshotHead;
use raft::eraftpb::HardState;

use super::Recovered;

/// A field of a [`Recovered`] was changed after the boot, so it no longer describes the log. This is the caller's
/// fault. Boot the log again, and leave the field as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Recovered::{field} was changed after the boot: boot the log again, and leave the field as it is"
)]
#[non_exhaustive]
pub struct FieldChanged {
    /// The name of the field.
    pub field: &'static str,
}

/// A private copy of the values that the boot found.
pub(super) struct Seal {
    numbers: Numbers,
    cluster: Cluster,
    hard_state: HardState,
    /// The head is also the source of the fields `snapshot`, `births` and `window`.
    head: Option<SnapshotHead>,
}

/// Prints no values, because they would repeat those of the `Recovered`.
impl std::fmt::Debug for Seal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seal").finish_non_exhaustive()
    }
}

/// The numeric fields, with their names.
type Numbers = [(&'static str, u64); 7];

impl Recovered {
    /// Records the present values as those of the boot.
    pub(super) fn sealed(mut self) -> Self {
        self.seal = Some(Box::new(Seal {
            numbers: self.numbers(),
            cluster: self.cluster.clone(),
            hard_state: self.hard_state.clone(),
            head: self.head.clone(),
        }));
        self
    }

    /// Checks that the fields which describe the log are as the boot returned them.
    /// `NodeBuilder` makes this check; make it yourself if you create the
    /// [`Core`](crate::Core).
    ///
    /// # Errors
    /// [`FieldChanged`] names one of the changed fields.
    pub fn check_unchanged(&self) -> Result<(), FieldChanged> {
        let Some(seal) = &self.seal else { return Ok(()) };
        self.check_view_fields()?;
        for ((field, now), (_, booted)) in self.numbers().into_iter().zip(seal.numbers) {
            unchanged(field, now == booted)?;
        }

        let cluster = self.cluster.clone().with_max_learners(seal.cluster.max_learners());
        unchanged("cluster", cluster == seal.cluster)?;
        unchanged("head", self.head == seal.head)?;
        let (births, window) =
            seal.head.clone().map(|head| (head.births, head.window)).unwrap_or_default();
        unchanged("births", self.births == births)?;
        unchanged("window", self.window == window)
    }

    /// Checks only the fields from which raft-rs starts. A custom driver may have moved the other fields out.
    pub(super) fn check_view_fields(&self) -> Result<(), FieldChanged> {
        let Some(seal) = &self.seal else { return Ok(()) };
        unchanged("snapshot", self.snapshot.as_ref() == seal.head.as_ref().map(|head| &head.mark))?;
        unchanged("hard_state", self.hard_state == seal.hard_state)
    }

    const fn numbers(&self) -> Numbers {
        [
            ("id", self.id),
            ("snapshot_len", self.snapshot_len),
            ("first_index", self.first_index),
            ("last_index", self.last_index),
            ("incarnation", self.incarnation),
            ("birth", self.birth),
            ("rescue_epoch", self.rescue_epoch),
        ]
    }
}

const fn unchanged(field: &'static str, is_equal: bool) -> Result<(), FieldChanged> {
    if is_equal { Ok(()) } else { Err(FieldChanged { field }) }
}
