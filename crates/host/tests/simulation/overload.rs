//! Many groups share a narrow link, which stalls while their load goes on (H28).

use oarlock_host::raftnode::transport::QueueUsage;
use oarlock_host::{Config, NodeHandle};

use crate::bottleneck::Bottleneck;
use crate::fleet::{Fleet, STEP, WAIT_TIMEOUT};
use crate::ledger::{ORIGINAL, encode};

const HOSTS: [u32; 3] = [1, 2, 3];
/// The number of steps in a second.
const SECOND: usize = 1000 / STEP.as_millis() as usize;
const SMALL_QUEUE: QueueUsage = QueueUsage::new(4096, 32 << 10);
const LARGE_QUEUE: QueueUsage = QueueUsage::new(4096, 64 << 20);
/// An upper bound on the bytes that a command gains as an entry, and as an append of its own.
const ENTRY_OVERHEAD: usize = 32;
const APPEND_OVERHEAD: usize = 100;

/// Host 1 leads all groups. Its append lane to host 3 is narrow, and begins stalled.
struct NarrowLink {
    fleet: Fleet,
    /// The members on host 1, and on host 3.
    near: Vec<NodeHandle<u64>>,
    far: Vec<NodeHandle<u64>>,
    writes: usize,
}

fn command(len: usize) -> Vec<u8> {
    let mut command = encode(ORIGINAL, 7);
    command.resize(len, 0);
    command
}

impl NarrowLink {
    fn new(groups: u64, queue: QueueUsage, configure: impl FnOnce(Config) -> Config) -> Self {
        let mut fleet = Fleet::new(3, 1);
        fleet.config = configure(fleet.config);
        fleet.network.0.lock().max_frame = queue.max_bytes / 2;
        fleet.start(&HOSTS);
        fleet.meet();
        let [near, _, far] = HOSTS.map(|host| {
            let create = |group| fleet.create(host, group, &HOSTS).expect("it is new");
            (1..=groups).map(create).collect()
        });
        let mut link = Self { fleet, near, far, writes: 0 };
        link.settle();
        link.transfer(1..=groups, 1);
        link.settle();
        link.fleet.network.0.lock().bottlenecks.insert((1, 3), Bottleneck::new(0, queue));
        link
    }

    fn settle(&mut self) {
        self.fleet.until("all groups have caught up, and sleep (H28)", |fleet| {
            let mut hosts = HOSTS.iter().map(|host| fleet.host(*host).status());
            hosts.all(|status| status.asleep == status.groups && status.leaderless == 0)
        });
    }

    fn transfer(&mut self, groups: impl Iterator<Item = u64> + Clone, to: u32) {
        for group in groups.clone() {
            drop(self.fleet.leader(&HOSTS, group).expect("it has one").transfer_leader(to.into()));
        }
        self.fleet.until("the leaders have moved", |fleet| {
            groups.clone().all(|group| fleet.leader(&[to], group).is_some())
        });
    }

    fn lane<T>(&self, access: impl FnOnce(&mut Bottleneck) -> T) -> T {
        access(self.fleet.network.0.lock().bottlenecks.get_mut(&(1, 3)).expect("it is narrow"))
    }

    /// Proposes `per_step` commands of `len` bytes in each step, to one group after the other.
    fn load(&mut self, steps: usize, per_step: usize, len: usize) {
        for _ in 0..steps {
            let nodes = self.near.iter().cycle().skip(self.writes % self.near.len());
            let calls: Vec<_> =
                nodes.take(per_step).map(|node| node.propose(command(len))).collect();
            self.writes += per_step;
            self.fleet.step();
            assert!(calls.into_iter().all(|call| call.is_ready() && call.wait().is_ok()));
        }
    }

    /// The number of entries that host 3 has yet to apply.
    fn lag(&self) -> usize {
        let applied = |nodes: &[NodeHandle<u64>]| -> u64 {
            nodes.iter().map(|node| node.vitals().applied).sum()
        };
        (applied(&self.near) - applied(&self.far)) as usize
    }

    /// Makes host 3 need a snapshot of `len` bytes for each group.
    fn compact_during_outage(&mut self, len: usize) {
        self.fleet.ledger.lock().snapshot_padding = len;
        self.fleet.partition(&[3]);
        self.load(3, self.near.len(), 16);
        self.fleet.steps(3 * SECOND as u32);
        let compact =
            |node: &NodeHandle<u64>| node.compact_log(node.vitals().commit, STEP * WAIT_TIMEOUT);
        let calls: Vec<_> = self.near.iter().map(compact).collect();
        self.fleet.until("the logs are compacted", |_| calls.iter().all(|call| call.is_ready()));
        assert!(calls.into_iter().all(|call| call.wait().is_ok()));
        self.fleet.partition(&[]);
    }

    /// Loads the lane to 60 % of its rate, for 5 s of a stall and for 15 s after it.
    fn recovers(mut self, per_step: usize, len: usize, at_end_of_stall: impl FnOnce(&Fleet)) {
        self.load(5 * SECOND, per_step, len);
        at_end_of_stall(&self.fleet);
        self.lane(|lane| lane.rate = SECOND * per_step * (len + APPEND_OVERHEAD) * 10 / 6);
        self.load(15 * SECOND, per_step, len);
        let (lag, (sent, dropped)) =
            (self.lag(), self.lane(|lane| (lane.payload_bytes, lane.dropped)));
        let copies = sent as f64 / ((self.writes - lag) * (len + ENTRY_OVERHEAD)) as f64;
        let reads: u64 = self.near.iter().map(|node| node.stats().log_reads).sum();
        assert!(
            copies <= 1.05 && dropped == 0 && lag <= SECOND * per_step,
            "{copies:.2} copies, {dropped} dropped bundles, and a lag of {lag} entries (H28)"
        );
        assert!(reads as usize <= 2 * self.writes, "{reads} reads for {} writes", self.writes);
        self.settle();
    }
}

#[test]
fn a_host_catches_up_after_a_stall_and_gets_each_entry_once() {
    NarrowLink::new(20, SMALL_QUEUE, |config| config).recovers(4, 1000, |_| {});
}

#[test]
fn small_entries_do_not_overflow_a_queue_of_few_envelopes() {
    NarrowLink::new(20, QueueUsage::new(4, 64 << 20), |config| config).recovers(4, 16, |_| {});
}

#[test]
fn entries_that_exceed_a_message_and_a_window_pass_a_small_queue() {
    let configure = |config: Config| config.max_request_bytes(4 << 10).max_inflight_bytes(2 << 10);
    NarrowLink::new(20, SMALL_QUEUE, configure).recovers(1, 4000, |_| {});
}

/// After the break all groups probe, and their entries are only on disk.
#[test]
fn probes_take_turns_after_a_broken_connection() {
    let is_long = std::env::var_os("OARLOCK_LONG").is_some();
    let groups = if is_long { 1000 } else { 50 };
    let queue = QueueUsage::new(4096, groups << 10);
    for len in [16, 2000] {
        NarrowLink::new(groups as u64, queue, |config| config.tail_cache_bytes(0)).recovers(
            groups / 25,
            len,
            |fleet| fleet.network.break_connections(|pair| pair == (1, 3)),
        );
    }
}

/// The lane carries a quarter of the load. Host 3 leads the last group, so its proposals take the same lane.
#[test]
fn an_overloaded_link_serves_every_group_and_has_room_for_forwards() {
    let mut link = NarrowLink::new(21, SMALL_QUEUE, |config| config);
    link.lane(|lane| lane.rate = 40_000);
    link.transfer(21..=21, 3);
    let forwarder = link.near.pop().expect("the last group");
    link.far.pop();
    for _ in 0..5 {
        let before: Vec<u64> = link.far.iter().map(|node| node.vitals().applied).collect();
        let forward = forwarder.propose(command(1000));
        link.load(SECOND, 8, 1000);
        assert!(forward.is_ready() && forward.wait().is_ok(), "a forward waits too long (H28)");
        link.load(SECOND, 8, 1000);
        for (node, before) in link.far.iter().zip(before) {
            assert!(node.vitals().applied > before, "a group starves (H28)");
        }
    }
    assert_eq!(link.lane(|lane| lane.dropped), 0);
}

/// The lane has 2 Mbit/s. The first 4 MiB are queued before its rate is known, and take 17 s of the 40 s.
#[test]
fn the_budget_follows_the_rate_of_the_link() {
    let mut link = NarrowLink::new(21, LARGE_QUEUE, |config| {
        let config = config.max_request_bytes(4 << 10).max_size_per_msg(256 << 10);
        config.request_timeout(STEP * 7 * SECOND as u32)
    });
    link.lane(|lane| lane.rate = 250_000);
    link.transfer(21..=21, 3);
    let forwarder = link.near.pop().expect("the last group");
    link.far.pop();
    link.load(SECOND, 125, 4000);
    link.fleet.steps(17 * SECOND as u32);
    for _ in 0..4 {
        let forward = forwarder.propose(command(1000));
        link.fleet.steps(4 * SECOND as u32);
        assert!(forward.is_ready() && forward.wait().is_ok(), "a forward waits too long (H28)");
    }
    let sent = link.lane(|lane| lane.payload_bytes);
    assert!(link.lag() > 0 && sent > 32 * 250_000, "the lane has carried {sent} bytes in 34 s");

    link.lane(|lane| lane.rate = 0);
    link.fleet.steps(3 * SECOND as u32);
    link.load(4, 125, 4000);
    link.lane(|lane| lane.rate = 1 << 30);
    link.fleet.steps(SECOND as u32);
    assert_eq!(link.lag(), 0, "the budget stays small after a stall");

    link.lane(|lane| lane.rate = 0);
    link.load(3 * SECOND, 1, 16);
    link.lane(|lane| lane.rate = 1 << 30);
    link.fleet.steps(3 * SECOND as u32);
    link.lane(|lane| lane.rate = 0);
    link.load(4, 125, 4000);
    assert!(link.lane(|lane| lane.usage().bytes) > 2_000_000, "a burst after idleness waits");
}

#[test]
fn inline_snapshots_cross_a_narrow_link_once() {
    const LEN: usize = 60 << 10;
    for (rate, send_buffer) in [(62_500, 0), (62_500, 4 << 20), (20_000, 0)] {
        let mut link = NarrowLink::new(20, LARGE_QUEUE, |config| config);
        link.lane(|lane| (lane.rate, lane.send_buffer) = (rate, send_buffer));
        link.compact_during_outage(LEN);
        link.fleet.until("all have a snapshot (H28)", |_| {
            link.far.iter().all(|node| node.stats().snapshots_installed > 0)
        });
        link.lane(|lane| lane.rate = 1 << 30);
        link.fleet.step();
        link.settle();
        let copies = link.lane(|lane| lane.payload_bytes) as f64 / (20 * LEN) as f64;
        assert!((1.0..1.05).contains(&copies), "{copies:.2} copies of each snapshot (H28)");
    }
}

#[test]
fn an_inline_snapshot_that_is_lost_without_a_report_is_sent_again() {
    let mut link = NarrowLink::new(1, LARGE_QUEUE, |config| config);
    link.lane(|lane| lane.rate = 2000);
    link.compact_during_outage(60 << 10);
    link.fleet.steps(15 * SECOND as u32);
    assert!(link.lane(|lane| lane.usage().bytes) > 60 << 10);
    link.lane(Bottleneck::clear);
    link.lane(|lane| lane.rate = 1 << 20);
    link.fleet.steps(10 * SECOND as u32);
    assert_eq!(link.lag(), 0);
}

/// Of the groups that wait for a turn, some lose their leader, some are deleted, and some get no more answers.
#[test]
fn groups_that_stop_sending_leave_the_budget_to_the_others() {
    let mut link = NarrowLink::new(20, SMALL_QUEUE, |config| config);
    link.load(SECOND, 4, 1000);
    link.transfer(1..=6, 2);
    for group in 7..=12 {
        link.fleet.ledger.lock().deleted.insert(group);
        link.fleet.host(1).remove(group).expect("it runs");
    }
    for node in &link.far[12..18] {
        node.pause();
    }
    link.near.drain(..18);
    link.far.drain(..18);
    link.lane(|lane| lane.rate = 200_000);
    link.fleet.steps(SECOND as u32);
    assert_eq!(link.lag(), 0, "the other groups wait for a turn (H28)");
}

#[test]
fn a_flood_of_forwards_is_bounded_and_displaces_no_append() {
    let mut link = NarrowLink::new(2, SMALL_QUEUE, |config| config);
    link.lane(|lane| lane.rate = 1 << 20);
    link.transfer(2..=2, 3);
    link.settle();
    link.lane(|lane| lane.rate = 0);
    let forwarder = link.near.pop().expect("the last group");
    link.far.pop();
    link.load(1, 1, 1000); // the host learns the new size of its queue
    let calls: Vec<_> = (0..300).map(|_| forwarder.propose(command(1000))).collect();
    link.load(3 * SECOND, 1, 1000);
    assert!(calls.into_iter().all(|call| call.is_ready() && call.wait().is_err()));
    link.lane(|lane| lane.rate = 1 << 20);
    link.settle();
    let (sent, dropped) = link.lane(|lane| (lane.payload_bytes, lane.dropped));
    assert!(sent < 100_000 && dropped == 0, "{sent} bytes, and {dropped} dropped bundles (H28)");
}

/// Host 3 leads all groups, and the forwards to it use 60 % of the lane. Each group sends one in ten seconds, so its
/// own backoff is over before the next.
#[test]
fn the_groups_of_a_host_back_off_their_forwards_together() {
    const GROUPS: u64 = 200;
    let configure = |config: Config| config.request_timeout(STEP * 7 * SECOND as u32);
    let mut link = NarrowLink::new(GROUPS, QueueUsage::new(4096, 64 << 20), configure);
    link.transfer(1..=GROUPS, 3);

    let mut calls = Vec::new();
    for (step, node) in link.near.iter().cycle().take(62 * SECOND).enumerate() {
        if step == 2 * SECOND {
            link.lane(|lane| lane.rate = SECOND * (1000 + APPEND_OVERHEAD) * 10 / 6);
        }
        calls.push(node.propose(command(1000)));
        link.fleet.step();
    }

    link.fleet.until("all calls have ended", |_| calls.iter().all(|call| call.is_ready()));
    let copies = link.lane(|lane| lane.payload_bytes) as f64 / (calls.len() * 1000) as f64;
    let failed = calls.into_iter().filter_map(|call| call.wait().err()).count();
    assert!(
        failed == 0 && copies < 1.1,
        "{failed} calls have failed, with {copies:.2} copies (O54)"
    );
}

/// Host 3 leads all groups, and the lane to it is stalled.
fn stalled_forwards(groups: u64) -> NarrowLink {
    let configure = |config: Config| config.request_timeout(STEP * WAIT_TIMEOUT);
    let mut link = NarrowLink::new(groups, LARGE_QUEUE, configure);
    link.transfer(1..=groups, 3);
    link.lane(|lane| lane.rate = 1 << 20);
    link.settle();
    link.lane(|lane| lane.rate = 0);
    link
}

/// The connection is replaced at once, or after a partition in which the followers forget their leaders.
#[test]
fn forwards_that_a_connection_has_lost_are_repeated_at_the_first_tick_after_the_next() {
    const TICK: u32 = 4;
    for outage in [0, 2 * SECOND as u32] {
        let mut link = stalled_forwards(4);
        let terms = Vec::from_iter(link.near.iter().map(|node| node.vitals().term));
        let mut calls = Vec::new();
        for node in link.near.iter().cycle().take(8) {
            calls.push(node.propose(command(1000)));
            link.fleet.steps(TICK);
        }
        link.fleet.steps(8 * SECOND as u32);

        link.fleet.partition(&[1]);
        link.fleet.network.break_connections(|pair| pair == (1, 3));
        link.lane(|lane| (lane.rate, lane.payload_bytes) = (1 << 20, 0));
        link.fleet.steps(outage);
        link.fleet.partition(&[]);
        link.fleet.until("all know a leader", |_| link.near.iter().all(|node| node.leader() != 0));
        link.fleet.steps(TICK + 2); // the dial and the lane take a step each

        let waiting = calls.iter().filter(|call| !call.is_ready()).count();
        assert_eq!(waiting, 0, "lost forwards wait out the backoff (O54)");
        assert!(calls.into_iter().all(|call| call.wait().is_ok()));
        assert!(link.near.iter().map(|node| node.vitals().term).eq(terms));
        assert_eq!(link.lane(|lane| lane.payload_bytes) / 1000, 8, "each is repeated once");
    }
}

/// A sleeping member hears of the loss and of the new connection only when its next proposal wakes it.
#[test]
fn a_reconnection_before_a_forward_does_not_repeat_it() {
    let mut link = stalled_forwards(1);
    link.fleet.network.break_connections(|pair| pair == (1, 3));
    link.fleet.steps(SECOND as u32);
    let _call = link.near[0].propose(command(1000));
    link.fleet.steps(SECOND as u32 / 2);
    assert_eq!(
        link.lane(|lane| lane.usage().bytes) / 1000,
        1,
        "a queued forward is repeated (O54)"
    );
}
