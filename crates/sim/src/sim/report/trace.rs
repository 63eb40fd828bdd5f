//! The trace of a run: as a hash, and as text if a report needs that.

use std::collections::VecDeque;

use super::states::States;

pub(crate) struct Trace {
    /// How many of the last lines are kept. With 0, no text is formatted, which saves time.
    kept: usize,
    /// Milliseconds since the start.
    pub(crate) now: u64,
    /// The present disturbance, which lines name as their cause.
    pub(crate) disturbance: Option<u64>,
    lines: VecDeque<String>,
    hash: Fnv,
    /// What the members' state machines held.
    pub(crate) states: States,
    /// The entry that is being applied, for the report if the state machine fails or panics. Only set if text is kept.
    pub(crate) applying: Option<String>,
}

impl Trace {
    pub(crate) fn new(kept: usize) -> Self {
        Self {
            kept,
            now: 0,
            disturbance: None,
            lines: VecDeque::new(),
            hash: Fnv::new(),
            states: States::new(kept > 0),
            applying: None,
        }
    }

    pub(crate) fn log(&mut self, id: u64, what: impl FnOnce() -> String) {
        if self.kept == 0 {
            return;
        }
        if self.lines.len() == self.kept {
            self.lines.pop_front();
        }

        let cause = self.disturbance.map(|number| format!(" (disturbance {number})"));
        let cause = cause.unwrap_or_default();
        self.lines.push_back(format!("{:>7} ms  {id}: {}{cause}", self.now, what()));
    }

    /// Whether the trace is kept as text.
    pub(crate) const fn is_read(&self) -> bool {
        self.kept > 0
    }

    /// Adds an event to the hash of the run.
    pub(crate) fn mix<const N: usize>(&mut self, what: [u64; N]) {
        for word in &what {
            self.hash.bytes(&word.to_le_bytes());
        }
    }

    pub(crate) const fn number(&self) -> u64 {
        self.hash.0
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.into()
    }
}

/// FNV-1a with 64 bits (draft-eastlake-fnv): the same for every build and machine, which the standard library's hasher
/// does not promise.
struct Fnv(u64);

impl Fnv {
    const fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors of the draft.
    #[test]
    fn the_hash_is_fnv_1a() {
        let known = [
            ("", 0xcbf2_9ce4_8422_2325),
            ("a", 0xaf63_dc4c_8601_ec8c),
            ("foobar", 0x8594_4171_f739_67e8),
        ];
        for (text, hash) in known {
            let mut fnv = Fnv::new();
            fnv.bytes(text.as_bytes());
            assert_eq!(fnv.0, hash, "{text:?}");
        }
    }
}
