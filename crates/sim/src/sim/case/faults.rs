//! The kinds of faults, and which of them a seed has.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use oarlock_core::util::random::Random;

/// A kind of fault or disturbance. Each is off in half of the seeds: some faults hide others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fault {
    /// Members lose power, between two events or in the middle of a write, one or several at once. Leaders are
    /// also stopped in order while they hold commands back for group commit.
    Crash,
    /// A power cut keeps any part of the unsynced bytes, in any order, torn or mangled. Without this fault it loses
    /// them all.
    Torn,
    /// Members cannot reach each other, both ways.
    Partition,
    /// Members hear others that do not hear them.
    OneWay,
    /// One member dials the others and cannot be dialled, as behind NAT.
    Hidden,
    /// Messages are lost.
    Loss,
    /// Messages take up to a second, and overtake each other.
    Delay,
    /// Messages arrive twice.
    Double,
    /// Syncs take up to a second.
    SlowDisk,
    /// A write or a sync fails, and ends the member.
    FailingDisk,
    /// A sync takes up to ten election timeouts.
    StuckDisk,
    /// A disk has next to no room for some seconds.
    FullDisk,
    /// Synced bytes change, or turn to zero.
    RottenDisk,
    /// A disk is lost, and its member comes back with an empty one.
    LostDisk,
    /// A member comes back with a copy of its disk that was made earlier.
    OlderDisk,
    /// The majority is lost for good, and a member that is left goes on alone by force.
    Rescue,
    /// Clocks run from a fifth too slow to a third too fast.
    Drift,
    /// Clocks jump forwards, by up to a day.
    Jump,
    /// Members stand still for up to ten election timeouts, and go on with what has arrived meanwhile.
    Pause,
    /// Members are added, promoted and removed.
    Members,
    /// Members run programs of different versions; operators upgrade them, and take them back.
    Levels,
    /// Leadership is handed over.
    Transfer,
    /// Snapshots are taken every few entries, so that followers need them.
    Snapshots,
    /// Leaders decide for their term alone, at once or late.
    LeaderWork,
}

impl Fault {
    /// All kinds of faults.
    pub const ALL: [Self; 24] = [
        Self::Crash,
        Self::Torn,
        Self::Partition,
        Self::OneWay,
        Self::Hidden,
        Self::Loss,
        Self::Delay,
        Self::Double,
        Self::SlowDisk,
        Self::FailingDisk,
        Self::StuckDisk,
        Self::FullDisk,
        Self::RottenDisk,
        Self::LostDisk,
        Self::OlderDisk,
        Self::Rescue,
        Self::Drift,
        Self::Jump,
        Self::Pause,
        Self::Members,
        Self::Levels,
        Self::Transfer,
        Self::Snapshots,
        Self::LeaderWork,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Torn => "torn",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::Hidden => "hidden",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Double => "double",
            Self::SlowDisk => "slow-disk",
            Self::FailingDisk => "failing-disk",
            Self::StuckDisk => "stuck-disk",
            Self::FullDisk => "full-disk",
            Self::RottenDisk => "rotten-disk",
            Self::LostDisk => "lost-disk",
            Self::OlderDisk => "older-disk",
            Self::Rescue => "rescue",
            Self::Drift => "drift",
            Self::Jump => "jump",
            Self::Pause => "pause",
            Self::Members => "members",
            Self::Levels => "levels",
            Self::Transfer => "transfer",
            Self::Snapshots => "snapshots",
            Self::LeaderWork => "leader-work",
        }
    }

    /// The kinds of faults that a seed has.
    pub(crate) fn draw(seed: u64) -> BTreeSet<Self> {
        let random = Random::new(seed).named("faults");
        Self::ALL.into_iter().filter(|fault| random.named(fault.name()).coin()).collect()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let named = Self::ALL.into_iter().find(|fault| fault.name() == name);
        named.ok_or_else(|| format!("{name:?} is not a kind of fault"))
    }
}
