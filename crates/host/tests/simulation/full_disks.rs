//! A disk that is nearly full refuses commands, and nothing else (H21, O50).

use oarlock_host::raftnode::error::Busy;
use oarlock_host::raftnode::raft::eraftpb::Entry;
use oarlock_host::raftnode::storage::{LogBatch, LogStore};
use oarlock_host::raftnode::{Pending, ProposeError};
use oarlock_host::{NodeHandle, host_of};

use crate::fleet::{Fleet, STEP, WAIT_TIMEOUT};
use crate::ledger::{CHILD, ORIGINAL, encode};

const HOSTS: [u32; 3] = [1, 2, 3];
const SEGMENT: usize = 32 << 10;
const FULL: ProposeError = ProposeError::Busy(Busy::DiskFull);

/// Three hosts with the groups 1 and 2. The test runs the background maintenance of their logs.
struct Disks(Fleet);

impl Disks {
    fn new() -> Self {
        let mut fleet = Fleet::new(3, 1);
        fleet.start(&HOSTS);
        fleet.meet();
        for group in 1..=2 {
            fleet.bootstrap(group, &HOSTS);
        }
        let mut disks = Self(fleet);
        disks.step();
        disks
    }

    /// Limits the free space on a host's disk, in bytes.
    fn limit(&self, host: u32, bytes: Option<usize>) {
        let disk = &self.0.directories[&host].disk;
        disk.set_capacity(bytes.map(|bytes| disk.used() + bytes));
    }

    fn step(&mut self) {
        for log in self.0.processes.values().map(|it| it.log()) {
            let _ = (log.sweep(), log.wal().finish_segment(), log.wal().prepare()); // they fail on a full disk
        }
        self.0.step();
    }

    #[track_caller]
    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        assert!(
            (0..WAIT_TIMEOUT).any(|_| (self.step(), holds(self)).1),
            "waited in vain until {what}"
        );
    }

    fn answer<T, E>(&mut self, pending: Pending<T, E>) -> Result<T, E>
    where
        E: oarlock_host::raftnode::error::Abandoned,
    {
        self.until("it is answered", |_| pending.is_ready());
        pending.wait()
    }

    fn node(&self, host: u32, group: u64) -> NodeHandle<u64> {
        self.0.node(host, group).expect("it runs")
    }

    fn write(&mut self, host: u32, group: u64) -> Result<(), ProposeError> {
        self.answer(self.node(host, group).propose(command())).map(drop)
    }

    /// Writes until a write is refused.
    #[track_caller]
    fn fill(&mut self, host: u32, group: u64) {
        assert_eq!((0..500).find_map(|_| self.write(host, group).err()), Some(FULL), "(O50)");
    }

    #[track_caller]
    fn assert_all_run(&self) {
        for host in self.0.processes.values() {
            assert_eq!(host.host().status().down, [0_u64; 0], "(H21)");
        }
    }
}

fn command() -> Vec<u8> {
    let mut command = encode(ORIGINAL, fastrand::u64(..1 << 32));
    command.resize(1000, 0);
    command
}

#[test]
fn full_disks_refuse_only_writes_and_recover_when_a_group_is_removed() {
    let mut disks = Disks::new();
    for host in HOSTS {
        disks.limit(host, Some(4 * SEGMENT)); // nothing is left for a snapshot
    }
    disks.fill(1, 2);
    disks.until("all refuse", |it| HOSTS.iter().all(|host| it.write(*host, 1) == Err(FULL)));
    let leader = host_of(disks.0.leader(&HOSTS, 1).expect("it has one").id());
    disks.0.partition(&[leader]);
    let other = leader % 3 + 1;

    for group in 1..=2 {
        disks.until("a majority reads (H21)", |it| {
            it.answer(it.node(other, group).read_index()).is_ok()
        });
    }
    disks.0.partition(&[]);
    disks.assert_all_run();
    assert_eq!(disks.write(other, 1), Err(FULL));

    disks.0.ledger.lock().deleted.insert(2);
    let removed = disks.0.host(other).remove_everywhere(2, STEP * WAIT_TIMEOUT);
    disks.answer(removed).expect("all have room for that (H21)");
    for host in HOSTS {
        disks.until("it takes writes again (H21)", |it| it.write(host, 1).is_ok());
    }
}

#[test]
fn a_disk_that_is_full_of_entries_is_freed_by_compaction() {
    let mut disks = Disks::new();
    for host in HOSTS {
        disks.limit(host, Some(4 * SEGMENT + SEGMENT / 2));
    }
    for _ in 0..600 {
        disks.until("it takes a write (H21)", |it| it.write(1, 1).is_ok());
    }
    disks.assert_all_run();
}

#[test]
fn a_host_with_a_full_disk_transfers_its_leaderships_and_catches_up_once_it_has_space() {
    let mut disks = Disks::new();
    let full = host_of(disks.0.leader(&HOSTS, 1).expect("it has one").id());
    let other = full % 3 + 1;
    let follower = disks.node(full, 1);
    disks.limit(full, Some(0));
    disks.fill(other, 1);
    disks.until("another host leads (O50)", |it| it.write(other, 1).is_ok());
    for _ in 0..200 {
        disks.write(other, 1).expect("two hosts have room");
    }
    assert_eq!(disks.write(full, 2), Err(FULL));
    assert!(follower.end().is_none(), "its write has failed (O50)");
    disks.limit(full, None);
    disks.until("it catches up", |it| it.write(full, 1).is_ok());
}

#[test]
fn a_full_leader_refuses_no_forward_while_it_transfers_its_leadership() {
    let mut disks = Disks::new();
    let leader = disks.0.leader(&HOSTS, 1).expect("it has one");
    let full = host_of(leader.id());
    let other = full % 3 + 1;
    disks.limit(full, Some(0));
    disks.fill(other, 1);
    let _transfer = leader.transfer_leader(disks.node(other % 3 + 1, 1).id());
    assert_eq!(disks.write(other, 1), Ok(()), "(O53)");
}

#[test]
fn a_group_whose_write_found_no_space_restarts_by_itself() {
    let mut disks = Disks::new();
    disks.0.bootstrap(3, &[1]);
    disks.limit(1, Some(0));
    let node = disks.node(1, 3);
    let _burst: Vec<_> = (0..200).map(|_| node.propose(command())).collect();
    disks.until("it ends", |_| node.end().is_some());
    disks.until("it reads (H21)", |it| it.answer(it.node(1, 3).read_index()).is_ok());
    disks.limit(1, None);
    disks.until("it writes", |it| it.write(1, 3).is_ok());
}

#[test]
fn a_parent_whose_fork_found_no_space_completes_its_split_when_there_is_room() {
    let mut disks = Disks::new();
    for host in HOSTS {
        disks.limit(host, Some(0)); // the log still has a prepared segment
    }
    disks.0.ledger.lock().deleted.insert(CHILD); // each fork that fails is undone
    let parents = HOSTS.map(|host| disks.node(host, 1));
    let _split = parents[0].propose(encode(ORIGINAL, CHILD));
    disks.until("the forks fail", |_| parents.iter().all(|it| it.end().is_some()));
    for _ in 0..500 {
        disks.step(); // the first restarts fail too
    }

    for host in HOSTS {
        assert!(disks.0.node(host, CHILD).is_none(), "the child had room");
        disks.limit(host, None);
    }

    for host in HOSTS {
        disks.until("it splits (H21)", |it| it.0.node(host, CHILD).is_some());
    }
    for group in [1, CHILD] {
        disks.until("it takes writes (H21)", |it| it.write(1, group).is_ok());
    }
    disks.assert_all_run();
}

/// Fills host 3's log with at most `limit` small entries, adds a member there, and then frees the disk. Returns how
/// many entries there was room for.
fn join_after(limit: u64) -> u64 {
    let mut disks = Disks::new();
    disks.0.bootstrap(3, &[1]);
    disks.write(1, 3).expect("it has room");
    disks.limit(3, Some(0));
    let mut filler = disks.0.processes[&3].log().create_group(99, 3).expect("it has room");
    let entry = |index| Entry { index, term: 1, ..Entry::default() };
    let written = (1..=limit)
        .take_while(|index| filler.append(&LogBatch::of(&[entry(*index)])).is_ok())
        .count();
    let added = disks.0.host(1).add_member(3, 3);
    for _ in 0..40 {
        disks.0.step();
    }
    disks.limit(3, None);
    disks.until("the new member runs (H21)", |it| {
        it.0.node(3, 3).is_some_and(|node| node.vitals().applied > 0)
    });
    drop(added);
    written as u64
}

#[test]
fn a_new_member_recovers_from_a_full_disk_at_any_point_of_its_boot() {
    let most = join_after(u64::MAX);
    for limit in most - 12..most {
        _ = join_after(limit);
    }
}

#[test]
fn a_removal_is_recorded_on_a_disk_too_full_for_a_vote() {
    let mut disks = Disks::new();
    disks.limit(1, Some(0));
    let mut filler = disks.0.processes[&1].log().create_group(99, 1).expect("it has room");
    let vote = LogBatch { metadata: Some(vec![0].into()), ..LogBatch::default() };
    assert!((0..100_000).any(|_| filler.append(&vote).is_err()));
    disks.0.ledger.lock().deleted.extend([1, 2]);
    disks.0.host(1).remove(1).expect("it may use the reserve (H21)");
    let deleted = disks.0.host(1).remove_everywhere(2, STEP * 100);
    disks.answer(deleted).expect("it may use the reserve (H21)");
    disks.until("both are destroyed (H21)", |it| it.0.host(1).status().removals == 0);
}
