//! A simulated member: a node of the harness, with the real log on a simulated disk.

use oarlock_core::StateMachine;
use oarlock_core::bootstrap::{Boot, Standalone};
use oarlock_membership::Levels;
use oarlock_wal::testing::{SimDisk, Unsynced};

use self::features::Features;
use crate::harness::{self, Loss, Transmission};
use crate::sim::report::coverage::Situation;
use crate::sim::report::holds::HoldCounts;
use crate::sim::report::trace::Trace;
use crate::sim::workload::DataFile;

pub(crate) mod events;
pub(crate) mod features;
mod holds;
pub(crate) mod process;
pub(crate) mod refusal;
pub(crate) mod requests;
mod ticks;

pub(crate) type Member<M> = harness::Member<process::SimProcess<M>>;
pub(crate) type Node<M> = harness::Node<process::SimProcess<M>>;
pub(crate) type Context<'a, M> = harness::Context<'a, process::SimProcess<M>>;

/// The parts of the world that a member's step may use.
pub(crate) struct Env {
    pub(crate) trace: Trace,
    pub(crate) features: Features,
    pub(crate) holds: HoldCounts,
    /// The packets of the present step.
    pub(crate) sent: Vec<Transmission>,
}

/// The computer on which a member runs.
pub(crate) struct Host {
    pub(crate) disk: SimDisk,
    /// The own data of the state machine.
    pub(crate) data: DataFile,
    /// How the member boots while its log is empty.
    pub(crate) how: Boot,
    /// The levels that the running program reads.
    pub(crate) reads: Levels,
    /// Counts the starts, so that nothing meant for an earlier process reaches a later one.
    pub(crate) starts: u64,
    /// One of the disk's next operations will fail.
    pub(crate) disk_fails: bool,
    /// The disk has next to no room.
    pub(crate) disk_is_full: bool,
    /// The member refuses to start on its disk, or was stopped. It has to be replaced.
    pub(crate) is_refused: bool,
    /// An earlier copy of the disk, and the last entry in that.
    pub(crate) copy: Option<(SimDisk, u64)>,
    /// The options of a rescue. Every later start passes them, but only the first one changes the log.
    pub(crate) rescue: Option<Standalone>,
    /// The member was removed, so it stays down.
    pub(crate) is_retired: bool,
}

impl Host {
    pub(crate) fn new(how: Boot) -> Self {
        Self {
            disk: SimDisk::new(),
            data: DataFile::new(),
            how,
            reads: Levels::ZERO,
            starts: 0,
            disk_fails: false,
            disk_is_full: false,
            is_refused: false,
            copy: None,
            rescue: None,
            is_retired: false,
        }
    }

    /// The power fails, if it is still on, and comes back. The log and the own data lose unsynced writes independently.
    pub(crate) fn reboot(&mut self, left: Unsynced, features: &mut Features) {
        self.disk = self.disk.reboot(left);
        let has_lost = features.are_on && self.data.cut_power(&mut features.random);
        features.coverage.count_if(Situation::CommitsLost, has_lost);
    }

    /// Whether the disk has a fault that explains an error.
    pub(crate) fn may_fail(&self, loss: Option<Loss>) -> bool {
        self.disk_fails || self.disk_is_full || loss == Some(Loss::Rot) || self.disk.is_off()
    }
}

impl<M: StateMachine> Member<M> {
    /// Whether the member is in service, and its disk has lost nothing.
    pub(crate) fn is_healthy(&self) -> bool {
        !self.host.is_retired && self.loss.is_none()
    }

    /// Ends the process. Its unsynced writes may or may not be on the disk.
    pub(crate) fn kill(&mut self) -> Option<Node<M>> {
        let mut node = self.node.take()?;
        node.process.events.close();
        Some(node)
    }
}
