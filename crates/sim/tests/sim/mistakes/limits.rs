//! The mistakes that no member can detect. The checks excuse these, and `docs/internals/testing.md` lists them.

use super::world::World;

#[derive(Clone, Copy)]
pub(super) enum Limit {
    SecondBootstrap,
    UnknownDirectory,
    RevertedMajority,
    UndialledCopy,
    MovedCopy,
    NothingToCompare,
    UnstoredCommit,
    SilentSurvivor,
    PartialKnowledge,
    ReturningRival,
}

impl Limit {
    pub(super) const ALL: [Self; 10] = [
        Self::SecondBootstrap,
        Self::UnknownDirectory,
        Self::RevertedMajority,
        Self::UndialledCopy,
        Self::MovedCopy,
        Self::NothingToCompare,
        Self::UnstoredCommit,
        Self::SilentSurvivor,
        Self::PartialKnowledge,
        Self::ReturningRival,
    ];

    /// The beginning of its line in the documentation.
    pub(super) const fn line(self) -> &'static str {
        match self {
            Self::SecondBootstrap => "Wiped founders that hear no survivor bootstrap again",
            Self::UnknownDirectory => "A peer that never learned an id accepts a wiped member",
            Self::RevertedMajority => "A majority on older copies serves without the later writes",
            Self::UndialledCopy => "The copy of a sole voter serves until it is dialled",
            Self::MovedCopy => "A copy at another address looks like a member that has moved",
            Self::NothingToCompare => "A damaged or compacted entry cannot be compared",
            Self::UnstoredCommit => "Entries beyond the stored commit index look uncommitted",
            Self::SilentSurvivor => {
                "A rescue cannot ask a survivor that is down, cut off or unknown"
            }
            Self::PartialKnowledge => "A remedy rests on what one peer knows",
            Self::ReturningRival => "An old cluster may return beside a restored member",
        }
    }
}

impl World {
    pub(super) fn excuse(&mut self, at: usize, limit: Limit) {
        self.note(at, limit.line());
    }
}

#[test]
fn the_documentation_lists_exactly_what_the_checks_excuse() {
    let page = include_str!("../../../../../docs/internals/testing.md");
    let (_, rest) = page.split_once("### What no member can detect").expect("the section");
    let section = rest.lines().take_while(|line| !line.starts_with('#'));
    let listed: Vec<_> =
        section.filter_map(|line| Some(line.strip_prefix("- **")?.split_once(".**")?.0)).collect();
    assert_eq!(listed, Limit::ALL.map(Limit::line));
}
