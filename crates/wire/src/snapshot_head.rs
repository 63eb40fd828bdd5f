//! The head of a snapshot, which a node writes before the state machine's bytes.
//!
//! ```text
//! content   magic "OARSNAP1" | head length: u32 LE | crc32 of the head: u32 LE | head | the state machine's bytes
//! bare      magic "OARHEAD1" | the same up to the head, and nothing after it; from library level 3 on, never sent
//! announce  content length: u64 LE | head                        (the data of a MsgSnapshot)
//! ```
//!
//! The head is protobuf: version, position, configuration, members, the window of applied proposals, data directory
//! ids, and in version 2 the levels and the cluster's secret. Version 1 means levels 0 and 0.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use oarlock_logstore::{SnapshotId, SnapshotMark, convert};
use oarlock_membership::{Cluster, DEFAULT_MAX_LEARNERS, Levels, record};
use prost::Message;

use crate::proposal::{LogSummary, Window};
use crate::{Secret, levels, peer};

const MAGIC: [u8; 8] = *b"OARSNAP1";
/// Begins a head without content. An older version refuses the file, instead of restoring an empty state from it.
const BARE_MAGIC: [u8; 8] = *b"OARHEAD1";
/// The version of a head without levels.
const VERSION_1: u32 = 1;
/// The version of a head with levels.
const VERSION_2: u32 = 2;

/// Everything that a node needs to continue after a snapshot, except the state machine's own bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotHead {
    /// The end of the snapshot, and the configuration there.
    pub mark: SnapshotMark,
    /// The members there, the removed ids, and the levels.
    pub cluster: Cluster,
    /// The proposals applied up to there.
    pub window: Window,
    /// The data directory ids that members have published, by member.
    pub directory_ids: BTreeMap<u64, u64>,
    summary: Option<Box<LogSummary>>,
    secret: Option<Secret>,
}

/// Why the head of a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotHeadError {
    /// The head could not be read: it is damaged or truncated, or the connection to the sender is lost.
    #[error("cannot read the head of a snapshot")]
    Io(#[from] io::Error),
    /// The content does not begin like a snapshot of an Oarlock node.
    #[error("not a snapshot of this kind")]
    Magic,
    /// The head is longer than any node writes.
    #[error("a head of {len} bytes is beyond the limit of {}", SnapshotHead::MAX)]
    TooLarge {
        /// The length of the head.
        len: u64,
    },
    /// The head does not match its checksum.
    #[error("the head of the snapshot is damaged")]
    Checksum,
    /// A newer version wrote it: upgrade this member first.
    #[error("version {0} of the snapshot's head is not known here")]
    Version(u32),
    /// The snapshot is at a library level that this version does not read. Upgrade this member first.
    #[error("the snapshot is of library level {needed}, this version reads up to {reads}")]
    Level {
        /// The level of the snapshot.
        needed: u32,
        /// The highest level that this version reads.
        reads: u32,
    },
    /// The head is not valid protobuf, or a part of it cannot be decoded.
    #[error("malformed head: {0}")]
    Malformed(String),
    /// Parts of the head contradict each other.
    #[error("inconsistent head: {0}")]
    Inconsistent(String),
    /// The snapshot is a head without content, because its state machine keeps its own data. Read it with
    /// [`SnapshotHead::read_any`].
    #[error("the snapshot has no content: its state machine keeps its own data")]
    NoContent,
}

#[derive(Clone, PartialEq, Message)]
struct HeadRecord {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(message, optional, tag = "4")]
    conf_state: Option<record::ConfState>,
    #[prost(bytes = "bytes", tag = "5")]
    cluster: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    window: Bytes,
    #[prost(message, repeated, tag = "7")]
    directory_ids: Vec<DirectoryId>,
    #[prost(uint32, tag = "8")]
    library_level: u32,
    #[prost(uint32, tag = "9")]
    machine_level: u32,
    #[prost(message, optional, tag = "10")]
    summary: Option<LogSummary>,
    #[prost(message, optional, tag = "11")]
    secret: Option<Secret>,
}

impl HeadRecord {
    /// The levels of the snapshot, if this version reads them and the record's format.
    fn checked_levels(&self) -> Result<Levels, SnapshotHeadError> {
        let version = self.version;
        if version != VERSION_1 && version != VERSION_2 {
            return Err(SnapshotHeadError::Version(version));
        }

        let levels = Levels { library: self.library_level, machine: self.machine_level };
        if (version == VERSION_2) != (levels.library > 0) {
            return Err(inconsistent(format!("version {version} at level {levels}")));
        }
        if levels.library > levels::LIBRARY {
            return Err(SnapshotHeadError::Level {
                needed: levels.library,
                reads: levels::LIBRARY,
            });
        }
        Ok(levels)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
struct DirectoryId {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(fixed64, tag = "2")]
    directory_id: u64,
}

impl SnapshotHead {
    /// The head of the snapshot at `mark`. All other arguments are as of that entry.
    #[must_use]
    pub const fn new(
        mark: SnapshotMark,
        cluster: Cluster,
        window: Window,
        directory_ids: BTreeMap<u64, u64>,
    ) -> Self {
        Self { mark, cluster, window, directory_ids, summary: None, secret: None }
    }

    /// The limit for an encoded head in bytes, so that it fits into the head of a message.
    pub const MAX: usize = peer::MAX_HEAD - 4096;

    /// The id of the snapshot.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        self.mark.id()
    }

    /// Encodes only the head.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let directory_ids = self
            .directory_ids
            .iter()
            .map(|(&member, &directory_id)| DirectoryId { member, directory_id });
        let levels = self.cluster.levels();
        let record = HeadRecord {
            version: if levels == Levels::ZERO { VERSION_1 } else { VERSION_2 },
            index: self.mark.index,
            term: self.mark.term,
            conf_state: Some(convert::conf_state_to_record(&self.mark.conf_state)),
            cluster: self.cluster.encode().into(),
            window: self.window.encode().into(),
            directory_ids: directory_ids.collect(),
            library_level: levels.library,
            machine_level: levels.machine,
            summary: self.summary().cloned(),
            secret: self.secret,
        };
        record.encode_to_vec().into()
    }

    /// Decodes only a head.
    ///
    /// # Errors
    /// The bytes are not the result of [`encode`](Self::encode), or contradict themselves.
    pub fn decode(bytes: Bytes) -> Result<Self, SnapshotHeadError> {
        if bytes.len() > Self::MAX {
            return Err(SnapshotHeadError::TooLarge { len: bytes.len() as u64 });
        }
        let record = HeadRecord::decode(bytes).map_err(malformed)?;
        let levels = record.checked_levels()?;
        if record.index == 0 || record.term == 0 {
            return Err(inconsistent("it names no last entry"));
        }

        let conf_record = record.conf_state.unwrap_or_default();
        let mut cluster = Cluster::decode(&record.cluster).map_err(malformed)?;
        cluster.raise_levels(levels);
        cluster.agrees_with(&conf_record).map_err(inconsistent)?;
        let conf_state = convert::conf_state_from_record(conf_record);
        peer::check_conf_state(&conf_state).map_err(inconsistent)?;

        let window = Window::decode(&record.window).map_err(malformed)?;
        let directory_ids = record
            .directory_ids
            .iter()
            .map(|directory_id| (directory_id.member, directory_id.directory_id))
            .collect();
        let mark = SnapshotMark { index: record.index, term: record.term, conf_state };
        let head = Self::new(mark, cluster, window, directory_ids);
        Ok(head.with_summary(record.summary).with_secret(record.secret))
    }

    /// The summary of the log up to this snapshot, if the head has one.
    #[doc(hidden)]
    #[must_use]
    pub fn summary(&self) -> Option<&LogSummary> {
        // The mark is public, and the summary describes the log only up to the index at which it was made.
        self.summary.as_deref().filter(|summary| summary.commit == self.mark.index)
    }

    /// The index and the term of this snapshot's last entry in each recent term, in ascending order.
    #[doc(hidden)]
    pub fn term_ends(&self) -> impl Iterator<Item = (u64, u64)> {
        let ended = self.summary().into_iter().flat_map(LogSummary::term_ends);
        ended.chain([(self.mark.index, self.mark.term)])
    }

    /// Replaces the [summary](Self::summary).
    #[doc(hidden)]
    #[must_use]
    pub fn with_summary(mut self, summary: Option<LogSummary>) -> Self {
        self.summary = summary.filter(LogSummary::is_well_formed).map(Box::new);
        self
    }

    /// The cluster's secret, if its entry is in this snapshot.
    #[doc(hidden)]
    #[must_use]
    pub const fn secret(&self) -> Option<Secret> {
        self.secret
    }

    /// Replaces the [secret](Self::secret).
    #[doc(hidden)]
    #[must_use]
    pub const fn with_secret(mut self, secret: Option<Secret>) -> Self {
        self.secret = secret;
        self
    }

    /// Writes the head where a snapshot's content begins; the state machine's bytes follow.
    ///
    /// # Errors
    /// The errors of `to`, and `InvalidInput` for a head beyond [`MAX`](Self::MAX).
    pub fn write_to(&self, to: &mut dyn Write) -> io::Result<()> {
        self.write_after(MAGIC, to)
    }

    /// Writes a whole snapshot without content, for a state machine that is durable up to this head.
    ///
    /// # Errors
    /// As for [`write_to`](Self::write_to).
    pub fn write_bare(&self, to: &mut dyn Write) -> io::Result<()> {
        self.write_after(BARE_MAGIC, to)
    }

    fn write_after(&self, magic: [u8; 8], to: &mut dyn Write) -> io::Result<()> {
        let head = self.encode();
        let len = u32::try_from(head.len()).ok().filter(|_| head.len() <= Self::MAX);
        let len = len.ok_or_else(|| {
            let error = SnapshotHeadError::TooLarge { len: head.len() as u64 };
            io::Error::new(io::ErrorKind::InvalidInput, error)
        })?;

        to.write_all(&magic)?;
        to.write_all(&len.to_le_bytes())?;
        to.write_all(&crc32fast::hash(&head).to_le_bytes())?;
        to.write_all(&head)
    }

    /// Reads the head and leaves `content` at the state machine's first byte.
    ///
    /// # Errors
    /// The content does not begin with a head. No more than [`MAX`](Self::MAX) bytes are allocated.
    pub fn read_from(content: &mut dyn Read) -> Result<Self, SnapshotHeadError> {
        let (head, has_content) = Self::read_any(content)?;
        if has_content { Ok(head) } else { Err(SnapshotHeadError::NoContent) }
    }

    /// As [`read_from`](Self::read_from), but also reads a [bare](Self::write_bare) head. Returns the head, and whether
    /// the state machine's bytes follow.
    ///
    /// # Errors
    /// The content does not begin with a head.
    pub fn read_any(content: &mut dyn Read) -> Result<(Self, bool), SnapshotHeadError> {
        let mut fixed = [0; 16];
        content.read_exact(&mut fixed)?;
        let mut fixed = fixed.as_slice();
        let magic = fixed.copy_to_bytes(MAGIC.len());
        let has_content = magic == MAGIC[..];
        if !has_content && magic != BARE_MAGIC[..] {
            return Err(SnapshotHeadError::Magic);
        }

        let len = fixed.get_u32_le();
        let crc = fixed.get_u32_le();
        if len as usize > Self::MAX {
            return Err(SnapshotHeadError::TooLarge { len: u64::from(len) });
        }
        let mut head = vec![0; len as usize];
        content.read_exact(&mut head)?;
        if crc32fast::hash(&head) != crc {
            return Err(SnapshotHeadError::Checksum);
        }
        Ok((Self::decode(head.into())?, has_content))
    }

    /// The cluster's limit of learners. `None` for the snapshot of a bootstrap from a backup, which is written before
    /// the owner can set the limit.
    #[doc(hidden)]
    #[must_use]
    pub fn max_learners(&self) -> Option<u64> {
        let limit = self.cluster.max_learners();
        (self.mark.index > 1 || limit != DEFAULT_MAX_LEARNERS).then_some(limit)
    }

    /// Takes the limit of learners of the cluster that this snapshot replaces, if it has none itself.
    #[doc(hidden)]
    #[must_use]
    pub fn inherit_max_learners(mut self, replaced: &Cluster) -> Self {
        let limit = self.max_learners().unwrap_or(replaced.max_learners());
        self.cluster = self.cluster.with_max_learners(limit);
        self
    }

    /// The data of a `MsgSnapshot`: the head, and the length of the content that is sent with it.
    #[must_use]
    pub fn announce(&self, content_len: u64) -> Bytes {
        [content_len.to_le_bytes().as_slice(), &self.encode()].concat().into()
    }

    /// The content's length, as [`announce`](Self::announce) wrote it, without decoding the head.
    #[doc(hidden)]
    pub fn announced_len(data: impl Into<Bytes>) -> Result<u64, SnapshotHeadError> {
        let len = data.into().try_get_u64_le();
        len.map_err(|_| malformed("cut off"))
    }

    /// Reads what [`announce`](Self::announce) wrote: the head and the content's length.
    ///
    /// # Errors
    /// As for [`decode`](Self::decode).
    pub fn parse_announcement(data: impl Into<Bytes>) -> Result<(Self, u64), SnapshotHeadError> {
        let mut data = data.into();
        let len = Self::announced_len(data.clone())?;
        data.advance(size_of::<u64>());
        Ok((Self::decode(data)?, len))
    }
}

fn malformed(reason: impl ToString) -> SnapshotHeadError {
    SnapshotHeadError::Malformed(reason.to_string())
}

fn inconsistent(reason: impl ToString) -> SnapshotHeadError {
    SnapshotHeadError::Inconsistent(reason.to_string())
}

#[cfg(test)]
pub(crate) mod tests;
