//! The state of a system after the last action.

use super::action::{name, names};
use super::differences::Start;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug, Default)]
pub(super) struct End {
    /// The machines that acknowledge writes.
    pub(super) serving: Vec<usize>,
    /// Whether they are one cluster, and all of its members.
    pub(super) is_whole: bool,
    /// Whether a member of this whole cluster lacks an acknowledged key.
    pub(super) lacks_keys: bool,
    /// For each machine that answers, even without a leader: the machines that it lists as members.
    pub(super) lists: BTreeMap<usize, Vec<usize>>,
    /// The machines from whose present directory no member has answered yet.
    pub(super) fresh: Vec<usize>,
    /// The starts of each machine.
    pub(super) starts: Vec<Vec<Start>>,
}

impl End {
    pub(super) fn is_healthy(&self) -> bool {
        self.is_whole && !self.lacks_keys
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "serving: [{}], lacks keys: {}", names(&self.serving), self.lacks_keys)?;
        for (at, list) in &self.lists {
            write!(f, ", {} lists [{}]", name(*at), names(list))?;
        }
        for (at, starts) in self.starts.iter().enumerate() {
            if let Some(Start { facts, log, exit_code }) = starts.last() {
                let last = log.lines().last().unwrap_or_default();
                write!(f, "\n{}: facts {facts:?}, exit code {exit_code:?}: {last}", name(at))?;
            }
        }
        Ok(())
    }
}
