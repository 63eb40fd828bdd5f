//! Changes, configurations and plans as text.

use std::fmt;

use crate::{Change, ChangeEntry, Configuration, HardState, LogSpan, PlannedEntry, StandalonePlan};

/// Formatted such as `add voter 8e9e05c52164694d`, with ids as etcd prints them.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::AddVoter(_) => "add voter",
            Self::AddLearner(_) => "add learner",
            Self::Promote(_) => "promote",
            Self::Remove(_) => "remove",
        };
        write!(f, "{what} {:x}", self.id())
    }
}

/// The steps, separated by commas, or `leave the joint configuration`.
impl fmt::Display for ChangeEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, rest)) = self.changes.split_first() else {
            return f.write_str("leave the joint configuration");
        };
        write!(f, "{first}")?;
        for change in rest {
            write!(f, ", {change}")?;
        }
        Ok(())
    }
}

/// Formatted such as `voters 1 2 3, learners 4`.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("voters")?;
        if self.voters().is_empty() {
            f.write_str(" none")?;
        }
        for id in self.voters() {
            write!(f, " {id:x}")?;
        }

        let other_roles = [
            ("learners", self.learners()),
            ("outgoing voters", self.voters_outgoing()),
            ("learners after that", self.learners_next()),
        ];
        for (name, ids) in other_roles {
            if ids.is_empty() {
                continue;
            }
            write!(f, ", {name}")?;
            for id in ids {
                write!(f, " {id:x}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for HardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {}, vote {:x}, commit {}", self.term, self.vote, self.commit)
    }
}

impl fmt::Display for LogSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, last_term, conf_changes } = self;
        write!(
            f,
            "entries {first} to {last} (term {last_term}), conf changes among them: {conf_changes}"
        )
    }
}

impl PlannedEntry {
    /// The entry's change as text; empty if the entry is no conf change, or cannot be read.
    pub(crate) fn describe(&self) -> String {
        match ChangeEntry::read(&self.view()) {
            Ok(Some(change)) => change.to_string(),
            Ok(None) | Err(_) => String::new(),
        }
    }
}

/// The output of `--dry-run`, with one fact in each line.
impl fmt::Display for StandalonePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "standalone restart of member {:x}, rescue {}", self.id, self.epoch)?;
        writeln!(f, "  log ends at  term {}, index {}", self.last_term, self.last_index)?;
        writeln!(f, "  members      {}", self.configuration)?;

        writeln!(f, "  kept         {}", describe_span(self.kept))?;
        if self.kept_uncommitted > 0 {
            writeln!(
                f,
                "               {} of them not known to be committed until now",
                self.kept_uncommitted
            )?;
        }
        writeln!(f, "  discarded    {}", describe_span(self.discarded))?;

        let removed: Vec<String> = self.removed.iter().map(|id| format!("{id:x}")).collect();
        let removed = if removed.is_empty() { "nobody".to_string() } else { removed.join(" ") };
        writeln!(f, "  removed      {removed}")?;
        for (number, entry) in self.appended.iter().enumerate() {
            let title = if number == 0 { "appended" } else { "" };
            writeln!(f, "  {title:12} {}/{} {}", entry.index, entry.term, entry.describe())?;
        }

        writeln!(f, "  hard state   {} (was: {})", self.hard_state, self.previous_hard_state)?;
        if self.cluster_id == self.previous_cluster_id {
            writeln!(f, "  cluster id   {:x}, kept", self.cluster_id)
        } else {
            writeln!(
                f,
                "  cluster id   {:x} (was: {:x})",
                self.cluster_id, self.previous_cluster_id
            )
        }
    }
}

fn describe_span(span: Option<LogSpan>) -> String {
    span.map_or_else(|| "nothing".to_string(), |span| span.to_string())
}
