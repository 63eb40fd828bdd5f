//! Writes to a stream or a file on a thread of its own, so that a reader that has stopped blocks nothing else (S12).

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// How long a caller waits until its line is written. After that, the output counts as blocked.
const WAIT_TIMEOUT: Duration = Duration::from_millis(200);
/// The limit for the lines that wait. Further ones are dropped.
const MAX_WAITING_BYTES: usize = 1 << 20;
/// How long the end of the program waits for those lines.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// An output. Clones share it, and its thread lasts as long as the process.
#[derive(Clone, Debug, Default)]
pub(super) struct Output(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    has_lines: Condvar,
    has_written: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    queued: u64,
    written: u64,
    dropped: u64,
    /// Set when a line has waited too long, and until the queue is empty again. No caller waits meanwhile.
    is_blocked: bool,
}

impl Output {
    /// Starts the thread that writes to `sink`. After lines were dropped, it calls `report` with their number.
    pub(super) fn spawn(
        sink: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let output = Self::default();
        let shared = Arc::clone(&output.0);
        thread::Builder::new()
            .name("oarlock-log".into())
            .spawn(move || shared.serve(sink, report))?;
        Ok(output)
    }

    /// Returns when `text` is written, or queued behind a blocked output. It is queued even beyond the limit.
    pub(super) fn print(&self, text: &[u8]) {
        self.0.push(self.0.queue.lock(), text);
        self.wait();
    }

    /// Returns when all lines so far are written, or the output counts as blocked. Hold no lock meanwhile: the time
    /// that other callers waited for it would have no bound.
    pub(super) fn wait(&self) {
        let mut queue = self.0.queue.lock();
        let number = queue.queued;
        let must_wait = |queue: &mut Queue| queue.written < number && !queue.is_blocked;
        self.0.has_written.wait_while_for(&mut queue, must_wait, WAIT_TIMEOUT);
        queue.is_blocked |= queue.written < number;
    }

    /// Waits for the lines in the queue, within a bound.
    pub(super) fn drain(&self) {
        let is_busy = |queue: &mut Queue| queue.written < queue.queued;
        self.0.has_written.wait_while_for(&mut self.0.queue.lock(), is_busy, DRAIN_TIMEOUT);
    }
}

/// Each call queues one whole line. env_logger holds a lock meanwhile, so its caller [waits](Output::wait) afterwards.
impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.0.queue.lock();
        if queue.bytes < MAX_WAITING_BYTES {
            self.0.push(queue, line);
        } else {
            queue.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn push(&self, mut queue: MutexGuard<'_, Queue>, line: &[u8]) {
        queue.lines.push_back(line.to_vec());
        queue.bytes += line.len();
        queue.queued += 1;
        self.has_lines.notify_one();
    }

    fn serve(&self, mut sink: impl Write, report: impl Fn(u64)) {
        let mut queue = self.queue.lock();
        loop {
            if let Some(line) = queue.lines.pop_front() {
                // A closed output is no error.
                MutexGuard::unlocked(&mut queue, || {
                    drop(sink.write_all(&line).and_then(|()| sink.flush()));
                });
                queue.bytes -= line.len();
                queue.written += 1;
                self.has_written.notify_all();
            } else if queue.dropped > 0 {
                let dropped = std::mem::take(&mut queue.dropped);
                queue.is_blocked = true; // the report must not wait for this thread
                MutexGuard::unlocked(&mut queue, || report(dropped));
            } else {
                queue.is_blocked = false;
                self.has_lines.wait(&mut queue);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// A sink that blocks while its bytes are locked.
    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_is_written_before_its_call_returns_unless_it_waits_too_long() {
        let sink = Sink::default();
        let mut output = Output::spawn(sink.clone(), |_| ()).expect("a thread");
        for count in 1..=100 {
            let began = std::time::Instant::now();
            output.write_all(b".").expect("never fails");
            output.wait();
            if began.elapsed() >= WAIT_TIMEOUT {
                break; // a busy machine is a blocked output
            }
            assert_eq!(sink.0.lock().len(), count, "S12");
        }
    }

    #[test]
    fn a_blocked_output_keeps_a_bounded_queue_and_counts_the_other_lines() {
        let sink = Sink::default();
        let (report, reports) = channel();
        let mut output =
            Output::spawn(sink.clone(), move |count| _ = report.send(count)).expect("a thread");

        let blocked = sink.0.lock();
        for _ in 0..3000 {
            output.write_all(&[b'.'; 1024]).expect("never fails");
            output.wait();
        }
        output.print(b"last");
        output.drain();
        drop(blocked);

        assert_eq!(reports.recv_timeout(Duration::from_mins(1)), Ok(3000 - 1024), "S12");
        let written = sink.0.lock();
        assert_eq!(written.len(), MAX_WAITING_BYTES + 4);
        assert!(written.ends_with(b"last"));
    }
}
