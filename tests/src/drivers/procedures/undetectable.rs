//! The mistakes that the manual lists as undetectable.

use crate::{Failure, Outcome};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guarantees.md");
const HEADING: &str = "\n### Mistakes that cannot be detected\n";

/// A mistake that a member cannot notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Case {
    NoSurvivorInReach,
    NoFoundingDelay,
    OldCopy,
    CopyOfSoleVoter,
    RescueOutOfReach,
    RestoreBesideSilentPeers,
    TwoCopies,
}

impl Case {
    /// The words by which the manual names the case.
    pub(super) fn phrase(self) -> &'static str {
        match self {
            Self::NoSurvivorInReach => "reach no member of the earlier cluster",
            Self::NoFoundingDelay => "whose founding delay is 0",
            Self::OldCopy => "An old copy of a directory is accepted",
            Self::CopyOfSoleVoter => "when its member was the only voter",
            Self::RescueOutOfReach => "A rescue cannot compare",
            Self::RestoreBesideSilentPeers => "A restored member whose listed peers are silent",
            Self::TwoCopies => "copies of one data directory",
        }
    }
}

/// The manual's section on undetectable mistakes, as one line.
#[derive(Debug)]
pub(super) struct Manual(String);

impl Manual {
    pub(super) fn read() -> Outcome<Self> {
        Self::parse(&std::fs::read_to_string(PAGE)?)
    }

    pub(super) fn parse(page: &str) -> Outcome<Self> {
        let missing = || Failure::new(format!("{PAGE} lacks the heading {}", HEADING.trim()));
        let (_, rest) = page.split_once(HEADING).ok_or_else(missing)?;
        let section = rest.split("\n#").next().unwrap_or(rest);
        Ok(Self(section.split_whitespace().collect::<Vec<_>>().join(" ")))
    }

    pub(super) fn lists(&self, case: Case) -> bool {
        self.0.contains(case.phrase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_case() {
        let manual = Manual::read().expect("the manual");
        for case in [
            Case::NoSurvivorInReach,
            Case::NoFoundingDelay,
            Case::OldCopy,
            Case::CopyOfSoleVoter,
            Case::RescueOutOfReach,
            Case::RestoreBesideSilentPeers,
            Case::TwoCopies,
        ] {
            assert!(manual.lists(case), "{PAGE} lacks \"{}\"", case.phrase());
        }
    }
}
