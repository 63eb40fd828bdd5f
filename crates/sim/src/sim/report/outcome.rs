//! The counts of a run that passed.

use std::time::Duration;

use super::coverage::Coverage;
use super::holds::HoldCounts;

/// The counts of a run that passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// A hash of everything that happened: the same seed gives the same.
    pub trace: u64,
    /// Events: a message, a write, a sync, a tick, an entry applied, ...
    pub events: u64,
    /// Simulated time.
    pub time: Duration,
    /// Entries committed.
    pub committed: u64,
    /// Commands that were answered after they were applied.
    pub acknowledged: u64,
    /// Commands and changes that were refused, or whose outcome is unknown.
    pub refused: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Reads that their member answered by its lease, without asking the others.
    pub leased: u64,
    /// Times that a member's leadership was confirmed to it.
    pub confirmed: u64,
    /// Commands that leaders proposed for their own term, and that were applied.
    pub decided: u64,
    /// The same, refused for certain because another member led by then.
    pub overruled: u64,
    /// Times that a member began to lead.
    pub elections: u64,
    /// Power cuts.
    pub crashes: u64,
    /// Times that a member stood still.
    pub pauses: u64,
    /// Snapshots that followers took.
    pub snapshots: u64,
    /// Changes of the members.
    pub changes: u64,
    /// Times that operators gave a running member another version of the program.
    pub upgrades: u64,
    /// Times that a leader raised the levels.
    pub level_upgrades: u64,
    /// Times that a member's program was too old for its log or for the others.
    pub too_old: u64,
    /// Times that a member found that its disk hangs.
    pub stalls: u64,
    /// Processes that ended because their disk failed, was full or had lost something.
    pub ended: u64,
    /// Forced standalone restarts, after the majority was lost for good.
    pub rescues: u64,
    /// Members that were replaced because their disks had lost something.
    pub replaced: u64,
    /// The time from the last fault until every member had written.
    pub healed_in: Duration,
    /// 1 if the remaining members had no majority without removed members that had stopped.
    pub stranded: u64,
    pub(crate) holds: HoldCounts,
    /// Only in runs with all features.
    pub(crate) coverage: Option<Coverage>,
}

impl Outcome {
    /// The named counts that a search adds up.
    /// Runs with [all features](crate::sim::Simulation::all_features) have more.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        // Without `..`, so that nobody forgets a new count.
        let Self {
            trace: _,
            events,
            time: _,
            committed,
            acknowledged,
            refused,
            reads,
            leased,
            confirmed,
            decided,
            overruled,
            elections,
            crashes,
            pauses,
            snapshots,
            changes,
            upgrades,
            level_upgrades,
            too_old,
            stalls,
            ended,
            rescues,
            replaced,
            healed_in: _,
            stranded,
            holds,
            coverage,
        } = *self;

        let mut counts = vec![
            ("events", events),
            ("entries committed", committed),
            ("commands answered", acknowledged),
            ("commands and changes refused, or with an unknown outcome", refused),
            ("reads answered", reads),
            ("reads answered by lease", leased),
            ("leaderships confirmed", confirmed),
            ("decisions of leaders applied", decided),
            ("decisions of leaders that came too late", overruled),
            ("elections", elections),
            ("power cuts", crashes),
            ("pauses", pauses),
            ("snapshots taken by followers", snapshots),
            ("changes of the members", changes),
            ("members given another version", upgrades),
            ("level upgrades", level_upgrades),
            ("members too old for their log or for the others", too_old),
            ("disks found to hang", stalls),
            ("members ended by their disks", ended),
            ("forced standalone restarts", rescues),
            ("members replaced after their disks had lost something", replaced),
            ("clusters that needed a removed member (O19)", stranded),
        ];
        counts.extend(holds.named());
        counts.extend(coverage.into_iter().flat_map(Coverage::named));
        counts
    }
}
