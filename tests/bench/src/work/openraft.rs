//! openraft on our log, and on a plain redb store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_openraft::Options;
use oarlock_openraft::v0_10::LogStore;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::Runtime;

use super::{Noise, Scratch, Setting, Work, size};
use crate::peers::openraft::{Machine, NoPeers, Request, Store, Types};
use crate::report::{Row, Unit};
use crate::turns::{Turn, summary, take_turns};
use crate::{Error, Result};

type Raft = openraft::Raft<Types, Machine>;

const NAME: &str = "openraft";
/// The requests of one turn, of all clients together.
const REQUESTS: usize = 64;

pub(super) const WRITES: Work = Work {
    name: NAME,
    title: "writes to one member of openraft 0.10, per request",
    notes: "A request is a random `Vec<u8>`. Both stores use the same MessagePack, and sync entries and the committed \
            log id. *Stored* counts all bytes that our log appends.",
    run: |setting, report| {
        let (runtime, noise) = (Runtime::new()?, Noise::new());
        for len in [128, 16 << 10] {
            for clients in [1, 16] {
                report.rows.push(compare(setting, &runtime, &noise, len, clients)?);
            }
        }
        Ok(())
    },
};

fn compare(
    setting: &Setting<'_>,
    runtime: &Runtime,
    noise: &Noise,
    len: usize,
    clients: usize,
) -> Result<Row> {
    let dir = Scratch::new(setting.dir, "stores")?;
    let (log, _) =
        runtime.block_on(LogStore::create(&Options::new(), dir.path().join("log"), Machine))?;
    let members = [
        runtime.block_on(start(Store::Oarlock(log.clone())))?,
        runtime.block_on(start(Store::redb(&dir.path().join("redb"))?))?,
    ];
    let before = log.stats();
    let mut contenders: Vec<Turn<'_, Error>> = Vec::new();
    for raft in &members {
        contenders.push(Box::new(move |samples| {
            samples.push(runtime.block_on(write(raft, noise, len, clients))?);
            Ok(())
        }));
    }
    let samples = take_turns(&mut contenders, setting.args.budget(200))?;
    let after = log.stats();
    for raft in &members {
        runtime.block_on(raft.shutdown())?;
    }
    runtime.block_on(log.close())?;

    let mut row = Row::new(NAME, format!("{}, {clients} at once", size(len)), Unit::Microseconds);
    row.cell("oarlock-openraft", summary(&samples[0]));
    row.cell("redb", summary(&samples[1]));
    row.ratio_of_cells("speed vs redb", "redb", "oarlock-openraft");
    let stored = (after.bytes - before.bytes) as f64 / (after.entries - before.entries) as f64;
    row.figure("stored bytes", stored);
    row.figure("stored vs request", stored / len as f64);
    Ok(row)
}

async fn start(store: Store) -> Result<Raft> {
    let config = Config { snapshot_policy: SnapshotPolicy::Never, ..Config::default() };
    let raft = Raft::new(1, Arc::new(config), NoPeers, store, Machine).await?;
    raft.initialize(BTreeSet::from([1])).await?;
    raft.wait(Some(Duration::from_secs(30))).applied_index_at_least(Some(1), "leads").await?;
    Ok(raft)
}

/// Nanoseconds per request, while each client waits for one after the other.
async fn write(raft: &Raft, noise: &Noise, len: usize, clients: usize) -> Result<f64> {
    let (begun, mut tasks) = (Instant::now(), Vec::new());
    for payloads in noise.payloads(1, len, REQUESTS).chunks(REQUESTS / clients) {
        let (raft, payloads) = (raft.clone(), payloads.to_vec());
        tasks.push(tokio::spawn(async move {
            for payload in payloads {
                raft.client_write(Request(payload.to_vec())).await?;
            }
            Ok::<(), Error>(())
        }));
    }
    for task in tasks {
        task.await??;
    }
    Ok(begun.elapsed().as_nanos() as f64 / REQUESTS as f64)
}
