//! Maintenance off the append path: preparing segments, writing footers and marking the durable end, and a thread that
//! does all three and finishes long releases. Maintenance never adds or removes an entry.
//!
//! The maintainer finishes a long release, oldest file first. After a crash, the files that were left stay until the
//! next release.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::index::Sealed;
use crate::log::Inner;
use crate::log::thread::Thread;
use crate::segment::{CHECK_PERIOD, Segment};
use crate::{Error, Lsn, SegmentId, Wal};

impl Wal {
    /// Prepares segments until two are ready, so that appends need not create one. It recycles released segments, or
    /// writes new ones full of zeros, which it syncs [in pieces](crate::vfs::SyncPacer). If appends have used up the
    /// prepared segments, the rest of the next one is only [reserved](crate::vfs::File::allocate). Returns how many it
    /// prepared.
    ///
    /// # Errors
    /// [`Error::NoSpace`] and [`Error::NotPrepared`]: appends succeed until the prepared segments are full
    /// ([`space_left`](Self::space_left)); try again later. [`Error::Io`], if the directory could not be synced,
    /// poisons the log.
    pub fn prepare(&self) -> Result<usize, Error> {
        self.inner.prepare()
    }

    /// Makes sure that two segments are ready, as fast as the disk allows: their remaining space is only
    /// [reserved](crate::vfs::File::allocate). Call it on the path of an append that needs more than
    /// [`space_left`](Self::space_left) promises.
    ///
    /// # Errors
    /// As [`prepare`](Self::prepare).
    pub fn reserve_space(&self) -> Result<(), Error> {
        self.check_process()?;
        self.inner.pool.urgently(|| self.inner.prepare()).map(drop)
    }

    /// Writes a footer and a last mark to every sealed segment whose successor holds durable frames. Afterwards the log
    /// can be opened without reading that segment, the segment's entries take no heap memory, and the loss of any later
    /// segment is noticed. Costs one sync for each segment; returns their number.
    ///
    /// # Errors
    /// [`Error::NotPrepared`] if an old segment cannot be opened; try again later. [`Error::Io`], which poisons the
    /// log.
    pub fn finish_segment(&self) -> Result<usize, Error> {
        self.inner.while_open(Inner::finish)
    }

    /// Writes a mark that records how far the log is durable, if the last mark is older. Recovery can then distinguish
    /// damage to anything before the mark, including the last batch, from a torn tail. Call it when nothing has been
    /// appended for a while, at most 100 ms after the last sync, and now and then on a log that is never idle. Returns
    /// whether it wrote a mark, which costs one sync. A concurrent [`wait`](Self::wait) waits for that sync.
    ///
    /// # Errors
    /// [`Error::Io`], which poisons the log.
    pub fn idle(&self) -> Result<bool, Error> {
        self.inner.idle()
    }
}

impl Inner {
    fn while_open<T>(&self, work: impl FnOnce(&Self) -> Result<T, Error>) -> Result<T, Error> {
        let _open = self.keep_open()?;
        self.commit.poison_on_panic(|| work(self))
    }

    fn prepare(&self) -> Result<usize, Error> {
        self.while_open(|log| log.or_poison(log.pool.fill()))
    }

    fn idle(&self) -> Result<bool, Error> {
        self.while_open(|log| log.mark_idle(false))
    }

    /// Removes the next files that a long release has left. It does not wait for a release that is under way.
    fn continue_release(&self) -> Result<(), Error> {
        self.while_open(|log| {
            let Some(mut released) = log.released.try_lock() else { return Ok(()) };
            log.retire(&mut released, RELEASE_STEP)
        })
    }

    fn check_directory(&self) -> Result<(), Error> {
        self.while_open(|log| log.or_poison(log.pool.lock.check()))
    }

    /// Writes the missing footers and the clean mark, when the log is closed.
    pub(crate) fn write_marks(&self) -> Result<(), Error> {
        self.finish()?;
        self.mark_idle(true)?;
        Ok(())
    }

    fn finish(&self) -> Result<usize, Error> {
        self.commit.check()?;
        let durable = self.commit.durable();
        if !self.pool.layout.sync {
            return Ok(0); // without syncs, nothing is known to be durable
        }

        let mut finished = 0;
        // The list is not locked during a sync, because a roll adds to it. Segments go in order, each synced before the
        // next.
        while let Some(Sealed { segment, footer }) = self.oldest_unfinished(durable.lsn.segment()) {
            let opened = segment.open_file();
            self.or_poison(self.pool.lock.check())?; // an old segment may just have been opened by its name
            let _open = match opened {
                Err(_) if self.is_released(&segment) => {
                    self.unfinished.lock().retain(|other| other.segment.id != segment.id);
                    continue;
                }
                Err(Error::Io { path, source, .. }) => {
                    return Err(Error::NotPrepared { path, source });
                }
                opened => opened?,
            };

            let wrote = self.or_poison(segment.finish(footer.as_deref(), durable))?;
            self.state.write().index.footer_written(segment.id);
            self.counters.marks.fetch_add(wrote.into(), Ordering::Relaxed);
            finished += usize::from(wrote);
            self.unfinished.lock().retain(|other| other.segment.id != segment.id);
        }
        Ok(finished)
    }

    /// The oldest unfinished segment, if it is older than `before`.
    fn oldest_unfinished(&self, before: SegmentId) -> Option<Sealed> {
        let unfinished = self.unfinished.lock();
        unfinished.first().filter(|sealed| sealed.segment.id < before).cloned()
    }

    fn is_released(&self, segment: &Segment) -> bool {
        self.state.read().index.segments().next().is_some_and(|oldest| oldest.id > segment.id)
    }

    /// Writes a mark slot to the active segment. With `closing`, the slot says that nothing is written after it.
    fn mark_idle(&self, closing: bool) -> Result<bool, Error> {
        self.commit.check()?;
        let active = self.writer.lock().active().clone();
        let durable = self.commit.durable();
        // A slot names a position in its own segment, or, once that is sealed, in a later one.
        if !self.pool.layout.sync || durable.lsn.segment() != active.id {
            return Ok(false);
        }

        let wrote = self.or_poison(active.write_slot(durable, closing))?;
        self.counters.marks.fetch_add(wrote.into(), Ordering::Relaxed);
        Ok(wrote)
    }
}

/// How often a maintainer checks the log without being woken: twice within the 100 ms in which an idle log is marked.
const IDLE_CHECK_PERIOD: Duration = Duration::from_millis(50);

/// How often a maintainer marks a log that is never idle. Damage behind the last mark may look like a torn tail. Each
/// mark costs one more sync.
const BUSY_MARK_PERIOD: Duration = Duration::from_millis(500);

/// The bytes of files that a maintainer removes each time that it wakes.
const RELEASE_STEP: u64 = 64 << 20;

/// Starts the thread for the log in `dir`.
pub(crate) fn spawn_thread(dir: &Path) -> Result<Thread, Error> {
    Thread::spawn(dir, run)
}

fn run(wal: &Inner, is_wanted: &dyn Fn() -> bool) {
    let mut last_durable = Lsn::default();
    let mut wakeups_seen = 0;
    let mut warned = false;
    let mut marked = Instant::now();
    let mut checked = Instant::now();

    while is_wanted() {
        if checked.elapsed() >= CHECK_PERIOD {
            checked = Instant::now();
            let _ = wal.check_directory(); // a failure poisons the log, which the next call reports
        }
        if end_on_error(do_chores(wal, &mut warned)).is_break() {
            return;
        }

        let woken = wal.wakeup.wait(&mut wakeups_seen, IDLE_CHECK_PERIOD);
        let due = marked.elapsed() >= BUSY_MARK_PERIOD;
        if woken && !due {
            continue;
        }

        // If no segment was begun for a while, the log may be idle.
        let now = wal.commit.durable().lsn;
        let has_advanced = now != last_durable;
        last_durable = now;
        // A slow sync does not make the log idle: the next sync would have to wait for the mark's.
        let idle = !has_advanced && !wal.commit.is_busy();
        if idle || due {
            if end_on_error(wal.idle()).is_break() {
                return;
            }
            marked = Instant::now();
        }
    }
}

/// Prepares, finishes and retires segments. A failed preparation is no error, and only the first in a row is logged.
fn do_chores(wal: &Inner, warned: &mut bool) -> Result<(), Error> {
    // Prepare first, because an append may be waiting for a segment.
    let prepared = wal.prepare();
    let finished = wal.while_open(Inner::finish);
    match prepared.and(finished) {
        Err(error @ (Error::NoSpace { .. } | Error::NotPrepared { .. })) => {
            if !*warned {
                // The logger's panic must not end the thread (O62).
                drop(catch_unwind(AssertUnwindSafe(|| warn_unprepared(wal, &error))));
            }
            *warned = true;
        }
        done => {
            *warned = false;
            done?;
        }
    }

    wal.continue_release()
}

fn warn_unprepared(wal: &Inner, error: &Error) {
    let space = wal.space_left();
    let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    log::warn!("{error}: {cause}; trying again; the log has room for {space} bytes until then");
}

/// Ends the maintenance after any error. Logs the error, unless it only says that the log has ended already.
fn end_on_error<T>(done: Result<T, Error>) -> ControlFlow<()> {
    match done {
        Ok(_) => return ControlFlow::Continue(()),
        Err(Error::Closed | Error::Poisoned { .. } | Error::Displaced { .. }) => {}
        Err(error) => {
            log::error!("the log's maintenance has ended, and the log refuses writes: {error}");
        }
    }
    ControlFlow::Break(())
}

#[cfg(test)]
mod tests;
