//! Appends batches: encodes and writes them, and rolls to the next segment.
//!
//! `commit` syncs the batches.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::format::{Encoder, FRAMES_START, FooterCounts, Position, Staging};
use crate::format::{TRUNCATION_LEN, batch_len, checkpoint_len};
use crate::log::Inner;
use crate::segment::Segment;
use crate::state::State;
use crate::stats::Unreported;
use crate::{Batch, Entry, EntryId, Error, Lsn};

/// Staging buffers that are larger than this are freed after use.
const MAX_KEPT_STAGING: usize = 4 << 20;

/// Batches of at least this many bytes are written without copying large payloads. For smaller ones a plain write is
/// faster.
const MIN_VECTORED_LEN: u64 = 64 << 10;

/// A roll syncs the log if this many segments are unsynced, because each of them needs an open file.
const MAX_UNSYNCED_SEGMENTS: u32 = 16;

/// The state of the active segment. One append at a time uses it.
#[derive(Debug)]
pub(crate) struct Writer {
    active: Arc<Segment>,
    /// The offset of the next write in the active segment.
    offset: u32,
    /// The checksum of the last frame, including staged ones.
    chain: u32,
    /// The index of the log's last entry, so that an append need not lock the state for it.
    last: u64,
    /// Frames to be written at `offset`.
    staging: Staging,
    /// The entries for which the active segment's footer needs space.
    counts: FooterCounts,
    /// The caller takes these, and reports them when it has given back the lock.
    pub(super) unreported: Unreported,
    /// How often an append has taken the lock.
    pub(super) turns: u64,
}

impl Writer {
    pub(crate) fn new(active: Arc<Segment>, end: Position, counts: FooterCounts) -> Self {
        let Position { lsn, chain, last } = end;
        let unreported = Unreported::default();
        Self {
            active,
            offset: lsn.offset(),
            chain,
            last: last.index,
            staging: Staging::default(),
            counts,
            unreported,
            turns: 0,
        }
    }

    /// The space for frames in the active segment, without its footer.
    pub(crate) fn free_bytes(&self) -> u64 {
        u64::from(self.active.size - self.offset).saturating_sub(self.counts.footer_len())
    }

    pub(crate) fn active(&self) -> &Arc<Segment> {
        &self.active
    }

    /// Writes a batch that was checked, and applies it to the state. Returns its length on disk and its end.
    pub(crate) fn append(&mut self, inner: &Inner, batch: &Batch<'_>) -> Result<(u64, Lsn), Error> {
        let len = batch_len(batch);
        self.check_metadata_size(inner, batch)?;
        self.reserve(inner, len, batch)?;

        if batch.install.is_some() {
            inner.commit.will_remove(0);
        } else if let Some(first) = batch.entries.first().filter(|first| first.index <= self.last) {
            inner.commit.will_remove(first.index - 1);
        }

        let shares_payloads = len >= MIN_VECTORED_LEN;
        let (bytes, end) = self.write(
            inner,
            batch.entries,
            |encoder| encoder.batch(batch, shares_payloads),
            |state, offsets, end| state.apply(batch, offsets, end),
        )?;

        let counters = &inner.counters;
        counters.appends.fetch_add(1, Ordering::Relaxed);
        counters.entries.fetch_add(batch.entries.len() as u64, Ordering::Relaxed);
        counters.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok((bytes, end))
    }

    /// As [`append`](Self::append), for the removal of the entries after `last`.
    pub(crate) fn truncate(&mut self, inner: &Inner, last: EntryId) -> Result<(u64, Lsn), Error> {
        self.reserve(inner, TRUNCATION_LEN, &Batch::default())?;
        inner.commit.will_remove(last.index);
        self.write(
            inner,
            &[],
            |encoder| encoder.truncation(last),
            |state, _, _| state.apply_truncation(last),
        )
    }

    /// Makes room for `len` bytes of frames, and for the entries of `batch` in the footer.
    fn reserve(&mut self, inner: &Inner, len: u64, batch: &Batch<'_>) -> Result<(), Error> {
        self.staging.clear();
        let counts = self.counts.with(batch);
        if len + counts.footer_len() > u64::from(self.active.size - self.offset) {
            return self.roll(inner, len, FooterCounts::default().with(batch));
        }
        self.counts = counts;
        Ok(())
    }

    /// Writes the frames that `encode` stages. Then `apply` gets the offsets of the `entries`, and the end.
    fn write(
        &mut self,
        inner: &Inner,
        entries: &[Entry],
        encode: impl FnOnce(&mut Encoder<'_>),
        apply: impl FnOnce(&mut State, &[u32], u32),
    ) -> Result<(u64, Lsn), Error> {
        let mark = inner.commit.mark();
        let base = Lsn::new(self.active.id, self.offset);
        let mut encoder = Encoder::new(&mut self.staging, self.active.key, base, self.chain, mark);
        encode(&mut encoder);
        let (lsn, chain) = encoder.end();

        let written = match self.staging.whole() {
            Some(bytes) => self.active.write(bytes, self.offset),
            None => self.active.write_pieces(&mut self.staging.pieces(entries), self.offset),
        };
        inner.or_poison(written)?;
        self.offset = lsn.offset();
        self.chain = chain;

        let mut state = inner.state.write();
        apply(&mut state, self.staging.offsets(), lsn.offset());
        let last = state.index.last_id();
        // Before readers see the batch, so that their next sync covers it (W1).
        inner.commit.wrote(&self.active, Position { lsn, chain, last });
        drop(state);
        self.last = last.index;

        let bytes = self.staging.len() as u64;
        self.staging.shrink_to(MAX_KEPT_STAGING);
        Ok((bytes, lsn))
    }

    /// Refuses metadata and snapshot marks that would not leave enough space behind a segment's checkpoint.
    fn check_metadata_size(&self, inner: &Inner, batch: &Batch<'_>) -> Result<(), Error> {
        let repeated = [
            batch.metadata.as_ref(),
            batch.install.as_ref().map(|mark| &mark.conf),
            batch.compact.as_ref().map(|mark| &mark.conf),
        ];
        let longest = repeated.into_iter().flatten().map(|record| record.len() as u64).max();
        let Some(bytes) = longest else { return Ok(()) };

        let limit = inner.pool.metadata_limit().min(u64::from(self.active.size / 4));
        if bytes > limit { Err(Error::TooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// Goes to the next segment that has space for its checkpoint, for `len` more bytes, and for the footer. Stages the
    /// checkpoint. The segment was synced when it was prepared, and the next wait syncs what is written to it.
    ///
    /// Fails if no segment can hold `len` bytes. If the next segment cannot be created, the log is unchanged, or at the
    /// head of a segment that is too small; the append can be retried.
    fn roll(&mut self, inner: &Inner, len: u64, counts: FooterCounts) -> Result<(), Error> {
        let head = checkpoint_len(&inner.state.read().checkpoint());
        let capacity = u64::from(inner.pool.layout.segment_size - FRAMES_START);
        let limit = capacity.saturating_sub(head + counts.least_footer_len());
        if len > limit {
            return Err(Error::TooLarge { bytes: len, limit });
        }

        loop {
            self.take_next_segment(inner)?;
            let end = self.begin_segment(inner);

            let footer = counts.least_footer_len();
            if self.staging.len() as u64 + len + footer <= self.active.capacity() {
                self.counts = counts;
                return Ok(());
            }

            // The segment is too small, as the first ones are: it gets only its checkpoint.
            let checkpoint = self.staging.whole().unwrap_or_default();
            inner.or_poison(self.active.write(checkpoint, self.offset))?;
            inner.commit.wrote(&self.active, end);
            self.offset = end.lsn.offset();
            self.staging.clear();
        }
    }

    /// Makes the pool's next segment the active one. It syncs first if too many segments are not durable.
    fn take_next_segment(&mut self, inner: &Inner) -> Result<(), Error> {
        let unsynced = self.active.id.0 - inner.commit.durable().lsn.segment().0;
        if unsynced >= MAX_UNSYNCED_SEGMENTS {
            self.unreported.syncs.extend(inner.wait(inner.commit.written().lsn)?);
        }

        let (next, prepared) = inner.or_poison(inner.pool.take())?;
        self.active = next;

        let counters = &inner.counters;
        counters.rolls.fetch_add(1, Ordering::Relaxed);
        counters.foreground_rolls.fetch_add(u64::from(!prepared), Ordering::Relaxed);
        inner.wakeup.notify();
        self.unreported.rolls.push(prepared);
        Ok(())
    }

    /// Seals the previous segment, and stages the checkpoint of the active one. Returns where that checkpoint ends.
    fn begin_segment(&mut self, inner: &Inner) -> Position {
        let mut state = inner.state.write();
        let checkpoint = state.checkpoint();
        let sealed = state.index.seal_segment(self.offset, self.chain);
        state.index.begin_segment(self.active.clone());
        let last = state.index.last_id();
        drop(state);
        inner.unfinished.lock().extend(sealed);

        self.offset = FRAMES_START;
        self.counts = FooterCounts::default();
        self.staging.clear();

        let base = Lsn::new(self.active.id, self.offset);
        let mark = inner.commit.mark();
        let mut encoder = Encoder::new(&mut self.staging, self.active.key, base, self.chain, mark);
        encoder.checkpoint(&checkpoint);
        let (lsn, chain) = encoder.end();
        self.chain = chain;
        Position { lsn, chain, last }
    }
}
