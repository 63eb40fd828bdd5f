//! The states of the members, index by index: how two of them differ, and whether another run of the same case had
//! others.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// How many bytes of each state a report shows.
const SHOWN: usize = 64;
/// How many of them come before the difference.
const SHOWN_BEFORE: usize = 24;

/// What the members' snapshots held.
#[derive(Default)]
pub(crate) struct States {
    /// Whether a report will be read. Only then are the contents kept.
    are_kept: bool,
    /// By index: the first member that had the state, and its content.
    kept: BTreeMap<u64, (u64, Vec<u8>)>,
    all: DefaultHasher,
    difference: Option<String>,
}

impl States {
    pub(crate) fn new(are_kept: bool) -> Self {
        Self { are_kept, ..Self::default() }
    }

    /// A member's state at an index. Returns its hash.
    pub(crate) fn add(&mut self, id: u64, index: u64, content: Vec<u8>) -> u64 {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let digest = hasher.finish();
        (id, index, digest).hash(&mut self.all);

        if self.are_kept {
            let (other, known) = self.kept.entry(index).or_insert_with(|| (id, content.clone()));
            if *known != content && self.difference.is_none() {
                self.difference = Some(difference((id, &content), (*other, known)));
            }
        }
        digest
    }

    /// After a rescue, members may have other states than before behind this index.
    pub(crate) fn forget_after(&mut self, index: u64) {
        self.kept.split_off(&(index + 1));
    }

    /// Adds to a failure how two states at the same index differ, if any two do.
    pub(crate) fn explain(&self, failure: String) -> String {
        match &self.difference {
            Some(difference) => format!("{failure}\n{difference}"),
            None => failure,
        }
    }

    /// A number for all states so far.
    pub(crate) fn number(&self) -> u64 {
        self.all.finish()
    }
}

/// Where two snapshots differ first, with what is there.
fn difference(one: (u64, &[u8]), other: (u64, &[u8])) -> String {
    let place = one.1.iter().zip(other.1).take_while(|(a, b)| a == b).count();
    format!(
        "their snapshots differ from byte {place} on:{}{}",
        excerpt(one, place),
        excerpt(other, place)
    )
}

/// A line with a member's id, and its snapshot around the byte at `place`.
fn excerpt((id, content): (u64, &[u8]), place: usize) -> String {
    let begin = place.saturating_sub(SHOWN_BEFORE);
    let end = content.len().min(begin + SHOWN);
    let before = if begin > 0 { "..." } else { "" };
    let after = if end < content.len() { "..." } else { "" };
    format!("\n  {id}: {before}\"{}\"{after}", content[begin..end].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_shown_with_what_is_around_it() {
        let mut states = States::new(true);
        let digest = states.add(1, 8, b"a 1\nb 2\n".to_vec());
        assert_eq!(states.add(2, 8, b"a 1\nb 2\n".to_vec()), digest);
        assert_eq!(states.explain("failure".into()), "failure");
        assert_ne!(states.add(3, 8, b"a 1\nb".to_vec()), digest);
        let shown = "failure\ntheir snapshots differ from byte 5 on:\n  3: \"a 1\\nb\"\n  1: \"a 1\\nb 2\\n\"";
        assert_eq!(states.explain("failure".into()), shown);
        let mut states = States::new(true);
        let long = |last: u8| [vec![b'x'; 100], vec![last], vec![b'y'; 100]].concat();
        states.add(1, 16, long(b'1'));
        states.add(2, 16, long(b'2'));
        let shown = states.explain(String::new());
        assert!(shown.contains("from byte 100 on") && shown.contains("...\"xx"), "{shown}");
        assert!(shown.contains("x2y") && shown.contains("yy\"..."), "{shown}");
    }
}
