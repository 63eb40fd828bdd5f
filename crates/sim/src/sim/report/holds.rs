//! Counts what group commit has done in a run, so that a test can tell that holds were ended in every way.

/// What has ended a leader's hold on its callers' commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldEnd {
    Command,
    Deadline,
    Transfer,
    Change,
    Stop,
    PowerCut,
    LostLeadership,
}

/// In the order of [`HoldEnd`].
const NAMES: [&str; 7] = [
    "holds ended by a further command",
    "holds ended at their deadline",
    "holds ended by a transfer",
    "holds ended by a change of the members",
    "holds ended by a stop",
    "holds ended by a power cut",
    "holds ended by a loss of leadership",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldCounts {
    pub(crate) commands: u64,
    pub(crate) for_commits: u64,
    pub(crate) bursts: u64,
    ends: [u64; NAMES.len()],
}

impl HoldCounts {
    pub(crate) const fn count(&mut self, end: HoldEnd) {
        self.ends[end as usize] += 1;
    }

    pub(crate) fn named(self) -> impl Iterator<Item = (&'static str, u64)> {
        let waits = [
            ("commands held back by group commit", self.commands),
            ("commands held back for a commit", self.for_commits),
            ("bursts whose commit notices have waited", self.bursts),
        ];
        waits.into_iter().chain(NAMES.into_iter().zip(self.ends))
    }
}
