//! Repair plans as text.

use std::fmt;
use std::ops::RangeInclusive;

use super::{Cut, Doubt, DropFront, Finding, Lost, Plan, Rebuild, Remedy, Severity};
use crate::{Damage, SegmentId};

/// Several lines: what is wrong, how it can be repaired, what is lost, and what to do instead.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "log in {}", self.dir.display())?;
        write!(f, "{}{}", self.finding, self.remedy)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => writeln!(f, "found: it is whole"),
            Self::Torn { segment, offset, bytes } => writeln!(
                f,
                "found: a torn end, {bytes} bytes from {segment}, offset {offset}; none of them is known to have \
                 been durable"
            ),
            Self::Damaged { segment, offset, damage, first_after } => {
                writeln!(f, "found: damage at {segment}, offset {offset}: {damage}")?;
                if let Damage::Renamed { found } = damage {
                    writeln!(
                        f,
                        "  first copy the directory, give {segment} the name {found} and every other file its own \
                         name, and\n  \
                         verify again: perhaps nothing is lost; the rest of this plan assumes that nothing is renamed"
                    )?;
                }
                if let Some(id) = first_after {
                    writeln!(f, "  the next entry that reads back: {id}")?;
                }
                Ok(())
            }
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => writeln!(f, "nothing to repair: the next start recovers the log"),
            Self::DropFront(front) => front.fmt(f),
            Self::Cut(cut) => cut.fmt(f),
            Self::Rebuild(rebuild) => rebuild.fmt(f),
            Self::None => f.write_str(
                "nothing can be kept: no repair gives a log that its owner can use\n\
                 what to do: remove the member from its cluster and add a new one; for the only member, restore \
                 a copy\n",
            ),
        }
    }
}

impl fmt::Display for DropFront {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { removed, snapshot, kept, hard_state } = self;
        writeln!(f, "possible repair: remove segments that the newest snapshot covers")?;
        writeln!(f, "  removed: {}", list(removed))?;
        writeln!(f, "  kept: {}, {hard_state}", entries(kept))?;
        writeln!(f, "  lost: nothing, if the snapshot of {snapshot} is intact")
    }
}

impl fmt::Display for Rebuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segment, removed, snapshot, last, hard_state, lost, doubts, severity, .. } =
            self;
        writeln!(f, "possible repair: rebuild the log from the snapshot of {snapshot}")?;
        writeln!(f, "  written: {segment}")?;
        writeln!(f, "  removed: {}", list(removed))?;
        let kept = entries(&(snapshot.index + 1..=last.index));
        writeln!(f, "  kept: what the snapshot holds, {kept}, {hard_state}")?;

        if *severity == Severity::Nothing {
            return writeln!(f, "  lost: nothing, if that snapshot is intact");
        }
        if let Some(lost) = lost {
            writeln!(f, "  lost: {} at least", entries(lost))?;
        }
        for doubt in doubts {
            let what = match doubt {
                Doubt::Entries if lost.is_some() => continue,
                Doubt::Entries => "later entries",
                Doubt::HardState => "a newer term or vote",
                Doubt::Metadata => {
                    "newer metadata, such as a verdict, a rescue, or the vote of openraft"
                }
                Doubt::Snapshot => "the mark that shows which snapshot was the newest",
            };
            writeln!(f, "  possibly lost: {what}")?;
        }
        warn(f, *severity, lost.is_none())
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "possible repair: cut the log off at {}", self.at)?;
        writeln!(f, "  written again: {}", list(&self.rewritten))?;
        if !self.removed.is_empty() {
            writeln!(f, "  removed: {}", list(&self.removed))?;
        }
        let kept = self.first..=self.last.index;
        writeln!(f, "  kept: {}, the last one {}, {}", entries(&kept), self.last, self.hard_state)?;
        self.lost.fmt(f)
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { records, bytes, entries: range, commit, hard_state, proven, unseen, severity } =
            self;
        if *severity == Severity::Nothing {
            return writeln!(f, "  lost: nothing that was ever known to be durable");
        }

        let range = range.as_ref().map_or_else(
            || "no known entry".to_owned(),
            |range| format!("{} at least", entries(range)),
        );
        writeln!(
            f,
            "  lost: {range}; {records} records of {bytes} bytes behind the cut are readable"
        )?;

        if *unseen {
            writeln!(f, "  a part of the rest is unreadable, and what it held is unknown")?;
        }
        if let Some(state) = hard_state {
            writeln!(f, "  lost: the newest hard state, {state}")?;
        }
        writeln!(f, "  durable up to {proven} at least, committed up to index {commit} at least")?;
        warn(f, *severity, *unseen)
    }
}

/// Says what a loss means, and what to do instead.
fn warn(f: &mut fmt::Formatter<'_>, severity: Severity, is_unseen: bool) -> fmt::Result {
    let what = match severity {
        Severity::Committed => "COMMITTED ENTRIES WOULD BE LOST.",
        _ if is_unseen => {
            "WHAT WOULD BE LOST MAY HAVE BEEN DURABLE: IT MAY HAVE BEEN ACKNOWLEDGED, AND VOTES WITH IT."
        }
        _ => "WHAT WOULD BE LOST WAS DURABLE: IT MAY HAVE BEEN ACKNOWLEDGED, AND VOTES WITH IT.",
    };
    writeln!(
        f,
        "{what}\n\
         A member that forgets what it has acknowledged can make its whole cluster lose committed writes. Do not do\n\
         this to a member of a cluster that has a majority without it. Instead: remove the member, start it with an\n\
         empty directory, add it again. Cut a log off only if it is the last copy; this has to be confirmed."
    )
}

fn entries(range: &RangeInclusive<u64>) -> String {
    let first = range.start();
    let last = range.end();
    if first > last { "no entries".to_owned() } else { format!("entries {first} to {last}") }
}

fn list(segments: &[SegmentId]) -> String {
    let names: Vec<_> = segments.iter().map(SegmentId::to_string).collect();
    match &names[..] {
        [first, _, _, .., last] => format!("{first} to {last}, {} files", names.len()),
        names => names.join(", "),
    }
}
