//! The memory of quiesced groups. This test has its own process, because it measures the whole process.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Host, HostBuilder, Machines, StateMachine, group_config};

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The target is 24 KB. The margin covers the memory that the allocator retains after the bursts, which is spread over
/// few groups here.
const MAX_MEMBER_BYTES: u64 = 32_000;

/// The writes to each group, all at once.
const BURST: usize = 120;

/// The groups that are awake together. Later ones reuse the memory that these free.
const AT_ONCE: u64 = 10;

struct Stateless;

impl Machines for Stateless {
    type Machine = Self;

    fn open(&self, _: Group) -> Result<Self, ApplyError> {
        Ok(Self)
    }

    fn destroy(&self, _: Group) -> Result<(), ApplyError> {
        Ok(())
    }

    fn accept(&self, _: Group, _: &[u8]) -> bool {
        true
    }
}

impl StateMachine for Stateless {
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

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Stateless {
    fn write_to(&mut self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

fn anonymous_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("since 4.5");
    line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") * 1024
}

/// Bootstraps the groups, writes to each through all hosts, and waits until all sleep.
fn bootstrap_and_write(hosts: &[Host<Stateless>], groups: Range<u64>) {
    let create =
        |group| hosts.iter().map(move |host| host.create(group, 1..=3).expect("it is new"));
    let nodes: Vec<_> = groups.flat_map(create).collect();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for members in nodes.chunks(hosts.len()) {
        let burst = || {
            let writes = members.iter().cycle().take(BURST).map(|node| node.propose(vec![0; 64]));
            writes.collect::<Vec<_>>().into_iter().filter_map(|write| write.wait().ok()).count()
        };
        // A leader change may fail every write of a burst.
        while burst() == 0 {
            assert!(Instant::now() < deadline, "the group takes no write");
        }
    }

    let all_sleep = || hosts.iter().map(Host::status).all(|status| status.asleep >= status.groups);
    let time_left = deadline.saturating_duration_since(Instant::now());
    oarlock_ports::poll(time_left, || all_sleep().then_some(())).expect("all groups sleep in time");
}

#[test]
fn a_group_that_sleeps_has_freed_the_buffers_of_its_writes() {
    let Some(()) = oarlock_ports::require_proc() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let port = || oarlock_ports::free_port().expect("a port");
    let urls = [1, 2, 3].map(|host: u32| (host, format!("http://127.0.0.1:{}", port())));
    let config = group_config().heartbeat_interval(Duration::from_millis(50));
    let hosts = [1, 2, 3].map(|host| {
        HostBuilder::new(host, dir.path().join(host.to_string()))
            .hosts(urls.clone())
            .config(config.clone().request_timeout(WAIT_TIMEOUT))
            .workers(2)
            .start(Stateless)
            .expect("it starts")
    });

    let memory_after = |rounds: Range<u64>| {
        for at in rounds {
            bootstrap_and_write(&hosts, 1 + at * AT_ONCE..1 + (at + 1) * AT_ONCE);
        }
        anonymous_bytes()
    };
    let before = memory_after(0..5); // by then the threads and connections have their buffers
    let each = memory_after(5..25).saturating_sub(before) / (20 * AT_ONCE * hosts.len() as u64);
    assert!(each <= MAX_MEMBER_BYTES, "a sleeping member takes {each} bytes");
}
