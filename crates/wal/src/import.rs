//! The pace at which the adapters copy another store into a log. It bounds the memory that an import needs.

/// The most entries of one read, since a source may return all that it is asked for, however large.
const READ_ENTRIES: u64 = 16;
/// The bytes between two syncs. The log keeps the index of a segment in memory until that is durable.
const SYNC_BYTES: u64 = 32 << 20;

/// How many entries an import reads next, and when it syncs the log.
#[derive(Debug)]
pub struct ImportPace {
    next_read: u64,
    /// The largest payload so far, in bytes; never 0.
    largest: u64,
    unsynced_bytes: u64,
}

impl Default for ImportPace {
    fn default() -> Self {
        Self { next_read: 1, largest: 1, unsynced_bytes: 0 }
    }
}

impl ImportPace {
    /// The bytes that one read of the source aims at.
    pub const READ_BYTES: u64 = 4 << 20;

    /// The number of entries to ask the source for.
    #[must_use]
    pub const fn next_read(&self) -> u64 {
        self.next_read
    }

    /// Notes the sizes of the payloads that one read has added to the log. The next read is at most twice as long.
    pub fn note_copied(&mut self, sizes: impl IntoIterator<Item = u64>) {
        for size in sizes {
            self.largest = self.largest.max(size);
            self.unsynced_bytes += size;
        }

        let most = READ_ENTRIES.min(self.next_read * 2);
        self.next_read = (Self::READ_BYTES / self.largest).clamp(1, most);
    }

    /// Whether the log is to be synced before the next read.
    #[must_use]
    pub const fn is_sync_due(&self) -> bool {
        self.unsynced_bytes >= SYNC_BYTES
    }

    /// Notes that the log has been synced.
    pub const fn note_synced(&mut self) {
        self.unsynced_bytes = 0;
    }
}
