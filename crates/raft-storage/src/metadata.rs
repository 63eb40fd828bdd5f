//! The log's metadata, which holds all but entries and the hard state. See `docs/internals/formats/wal.md`.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use oarlock_wal::EntryId;
use raft::eraftpb::ConfState;

/// The first word: the name of the format, and its version.
const MAGIC: u64 = u64::from_le_bytes(*b"OARRAFT\x01");

/// The whole metadata while an import is under way. No version of this crate decodes it (R7).
pub(crate) const IMPORTING: &[u8] = b"OARRAFT import";

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Metadata {
    /// The id of the member that owns the log.
    pub(crate) member: u64,
    /// The index at which the state machine is still empty: 1 after `initialize`, and otherwise 0.
    pub(crate) empty_at: u64,
    /// The snapshot that has a file. It never ends before the log begins.
    pub(crate) snapshot: Option<EntryId>,
    /// The configuration before the first entry, and after each applied conf change, by index.
    pub(crate) confs: BTreeMap<u64, ConfState>,
}

impl Metadata {
    /// With `id` as the stored snapshot. One at `empty_at` holds the state that the cluster began with (R5).
    pub(crate) fn with_snapshot(&self, id: EntryId) -> Self {
        let empty_at = if id.index == self.empty_at { 0 } else { self.empty_at };
        Self { snapshot: Some(id), empty_at, ..self.clone() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_confs(self.confs.iter())
    }

    /// The bytes of this metadata with `conf` as the configuration at `index`.
    pub(crate) fn encode_with(&self, index: u64, conf: &ConfState) -> Vec<u8> {
        let earlier = self.confs.range(..index);
        let later = self.confs.range((Excluded(index), Unbounded));
        self.encode_confs(earlier.chain([(&index, conf)]).chain(later))
    }

    fn encode_confs<'a>(&self, confs: impl Iterator<Item = (&'a u64, &'a ConfState)>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut put = |words: &[u64]| {
            for word in words {
                bytes.extend_from_slice(&word.to_le_bytes());
            }
        };

        let EntryId { index, term } = self.snapshot.unwrap_or_default();
        put(&[MAGIC, self.member, self.empty_at, index, term]);
        for (index, conf) in confs {
            put(&[*index, conf.auto_leave.into()]);
            for ids in [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next] {
                put(&[ids.len() as u64]);
                put(ids);
            }
        }
        bytes
    }

    /// `None` if this version of this crate did not write the bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else { return None };
        let mut words = words.iter().copied().map(u64::from_le_bytes);
        words.next().filter(|magic| *magic == MAGIC)?;

        let member = words.next()?;
        let empty_at = words.next()?;
        let snapshot = Some(EntryId::new(words.next()?, words.next()?)).filter(|id| id.index > 0);

        let mut confs = BTreeMap::new();
        while let Some(index) = words.next() {
            let mut conf = ConfState { auto_leave: words.next()? != 0, ..ConfState::default() };
            for ids in [
                &mut conf.voters,
                &mut conf.learners,
                &mut conf.voters_outgoing,
                &mut conf.learners_next,
            ] {
                for _ in 0..words.next()? {
                    ids.push(words.next()?);
                }
            }
            confs.insert(index, conf);
        }
        Some(Self { member, empty_at, snapshot, confs })
    }
}
