//! Tokio tasks that share a log through one writer thread.
//!
//! `cargo run -p oarlock-wal --features testing --example shared_writer`. The log's calls block, so they stay off the
//! runtime. The thread writes all waiting records and syncs once, which is far cheaper than a `spawn_blocking` for
//! each.

use std::sync::Arc;
use std::time::Duration;

use oarlock_wal::testing::{Fault, Op, SimDisk};
use oarlock_wal::{Batch, Entry, Error, Options, Wal};
use tokio::sync::{mpsc, oneshot, watch};

/// How many records may wait in the queue. The thread holds as many again.
const BOUND: usize = 8;

type Outcome<T> = Result<T, Arc<Error>>;
type Request = (Vec<u8>, oneshot::Sender<Outcome<u64>>);

#[derive(Clone)]
struct Log {
    wal: Wal,
    queue: mpsc::Sender<Request>,
    /// Changes after each sync, and has its result.
    synced: watch::Receiver<Outcome<()>>,
}

impl Log {
    /// The thread ends with the last clone of the log.
    fn spawn(wal: Wal) -> std::io::Result<Self> {
        let (queue, mut requests) = mpsc::channel(BOUND);
        let (announce, synced) = watch::channel(Ok(()));
        let writer = wal.clone();
        std::thread::Builder::new().spawn(move || {
            let mut group = Vec::new();
            while requests.blocking_recv_many(&mut group, BOUND) > 0 {
                // The thread tells the followers, because the task that has sent a record may be cancelled.
                let _ = announce.send_replace(write(&writer, std::mem::take(&mut group)));
            }
        })?;
        Ok(Self { wal, queue, synced })
    }

    /// Returns the record's index once it is durable. A record whose call is cancelled or fails may still be stored,
    /// so give records an id if you retry.
    async fn append(&self, data: impl Into<Vec<u8>>) -> Outcome<u64> {
        let (reply, answer) = oneshot::channel();
        self.queue.send((data.into(), reply)).await.map_err(|_| Error::Closed)?;
        answer.await.map_err(|_| Error::Closed)?
    }

    /// Waits for durable records from `next` on. Fails if there are none, and the log has failed.
    async fn follow(&mut self, next: u64) -> Outcome<Vec<Entry>> {
        let wal = self.wal.clone();
        let has_news = |synced: &Outcome<()>| wal.durable_index() >= next || synced.is_err();
        let synced = self.synced.wait_for(has_news).await.map_err(|_| Error::Closed)?.clone();

        // Entries beyond this index are readable too, but a crash may give their indexes to other records.
        let durable = wal.durable_index();
        if durable < next {
            synced?;
        }
        let read = tokio::task::spawn_blocking(move || wal.entries(next..durable + 1, 1 << 20));
        Ok(read.await.map_err(|_| Error::Closed)??)
    }
}

/// Writes a group with one sync, and answers its callers. A record that is refused fails alone.
fn write(wal: &Wal, group: Vec<Request>) -> Outcome<()> {
    let push = |(data, reply): Request| (wal.push(1, 0, data), reply);
    let pushed: Vec<_> = group.into_iter().map(push).collect();

    // The ticket of an empty batch covers all before it. Unlike `sync`, this also fails after a failed write.
    let synced = wal.append(&Batch::default()).and_then(|all| wal.wait(all)).map_err(Arc::new);
    for (pushed, reply) in pushed {
        let index = pushed.map(|(index, _)| index).map_err(Arc::new);
        let _ = reply.send(synced.clone().and(index)); // the caller may be gone
    }
    synced
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let disk = SimDisk::new(); // so that a sync can stall and fail; your program needs no `vfs`
    let log = Log::spawn(Options::new().vfs(Arc::new(disk.clone())).create("/wal", b"")?)?;

    let mut reader = log.clone();
    let follower = tokio::spawn(async move {
        let mut seen = 0;
        while let Ok(entries) = reader.follow(seen + 1).await {
            seen += entries.len() as u64;
        }
        seen
    });

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..100 {
        let log = log.clone();
        tasks.spawn(async move { log.append(format!("of task {task}")).await });
    }
    for appended in tasks.join_all().await {
        appended?;
    }

    // While the disk stalls, callers give up. Their records keep their places in the queue, so the bound holds.
    let stall = disk.hold_syncs();
    for _ in 0..100 {
        let call = tokio::time::timeout(Duration::from_millis(1), log.append("cancelled"));
        assert!(call.await.is_err(), "acknowledged without a sync");
    }
    drop(stall);
    let last = log.append("after the stall").await?;
    assert!((102..=101 + 2 * BOUND as u64).contains(&last), "{last} records");

    // A failed sync ends the log until it is opened again. The follower learns of it, and never sees that record.
    disk.fail_nth(Op::Sync, 1, Fault::Io);
    assert!(log.append("never acknowledged").await.is_err());
    assert_eq!((follower.await?, log.wal.last_index()), (last, last + 1));
    Ok(())
}
