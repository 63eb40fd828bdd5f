//! Compares the start of a host that has deleted many groups with the start of one that runs a hundredth as many.
//!
//! `cargo bench -p oarlock-host --bench deleted_groups -- GROUPS SEGMENT_MIB`

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use oarlock_host::grouplog::{Options, wal};
use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Host, HostBuilder, Machines, StateMachine, group_config};

const CALLERS: u64 = 64;
const WAVE: usize = 2048;
const ROUNDS: usize = 9;

struct Tenant;

impl StateMachine for Tenant {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(Self))
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

impl SnapshotView for Tenant {
    fn write_to(&mut self, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

type Failure = Box<dyn Error + Send + Sync>;

fn argument(at: usize) -> Option<u64> {
    std::env::args().filter_map(|it| it.parse().ok()).nth(at)
}

/// The URLs of two hosts. A group needs a second member, or its removal leaves no proof of commit.
fn urls() -> Result<[(u32, String); 2], Failure> {
    let bind = || std::net::TcpListener::bind("127.0.0.1:0");
    let (one, two) = (bind()?, bind()?);
    Ok([(1, format!("http://{}", one.local_addr()?)), (2, format!("http://{}", two.local_addr()?))])
}

fn start(
    id: u32,
    dir: &Path,
    urls: [(u32, String); 2],
) -> Result<Host<impl Machines + use<>>, Failure> {
    let builder = HostBuilder::new(id, dir.join(id.to_string())).hosts(urls);
    let segments = wal::Options::new().segment_size(argument(1).unwrap_or(64) << 20);
    let builder = builder.config(group_config().max_request_bytes(128 << 10)); // it has to fit a small segment
    Ok(builder.log(Options::new().wal(segments)).start(|_: Group| Tenant)?)
}

/// Creates so many groups, and writes once to each.
fn fill(dir: &Path, groups: u64, deletes: bool) -> Result<(), Failure> {
    let urls = urls()?;
    let (host, other) = (start(1, dir, urls.clone())?, start(2, dir, urls)?);
    let await_removals = |most| {
        while deletes && matches!(host.status(), it if it.groups + it.removals > most) {
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    for wave in (1..=groups).step_by(WAVE) {
        let work = |caller: u64| {
            for group in (wave..=groups).take(WAVE).skip(caller as usize).step_by(CALLERS as usize)
            {
                other.create_everywhere(group, [1, 2])?;
                let node = host.create_everywhere(group, [1, 2])?;
                while node.propose("a value").wait().is_err() && node.end().is_none() {}
                drop(deletes.then(|| host.remove_everywhere(group, Duration::from_secs(600))));
            }
            Ok::<_, Failure>(())
        };
        std::thread::scope(|scope| {
            let callers =
                Vec::from_iter((0..CALLERS).map(|caller| scope.spawn(move || work(caller))));
            callers.into_iter().try_for_each(|it| it.join().map_err(|_| "a caller has panicked")?)
        })?;
        await_removals(4 * WAVE);
    }
    await_removals(0);
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the result")]
fn main() -> Result<(), Failure> {
    let deleted = argument(0).unwrap_or(1000);
    let root = tempfile::tempdir()?;
    let dirs =
        [("deleted", deleted), ("live", deleted / 100)].map(|it| (root.path().join(it.0), it));
    dirs.iter().try_for_each(|(dir, (kind, groups))| fill(dir, *groups, *kind == "deleted"))?;
    let mut times = [Vec::new(), Vec::new()];
    for at in (0..2 * ROUNDS).map(|turn| turn % 2) {
        let began = Instant::now();
        let _host = start(1, &dirs[at].0, urls()?)?;
        times[at].push(began.elapsed());
    }
    for ((dir, (kind, groups)), mut times) in dirs.into_iter().zip(times) {
        times.sort();
        let (least, median, most) = (times[0], times[ROUNDS / 2], times[ROUNDS - 1]);
        let bytes = start(1, &dir, urls()?)?.status().log.used_bytes;
        println!(
            "{groups} {kind} groups: {median:.1?} ({least:.1?} to {most:.1?}), {bytes} bytes of log"
        );
    }
    Ok(())
}
