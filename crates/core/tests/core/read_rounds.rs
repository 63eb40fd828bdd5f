//! Overlapping rounds of reads, and their messages (O56), on links with a delay.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::MessageType::{self, MsgAppend, MsgHeartbeat};

use crate::support::sim::{Packet, Sim, elected};

/// A cluster that member 1 leads. Times are in milliseconds, and a read's token is the time of its arrival.
struct Links {
    sim: Sim,
    now: u64,
    /// The one-way delay between the leader and each member from 2 on.
    delays: Vec<u64>,
    in_flight: BTreeMap<u64, Vec<(u64, u64, Packet)>>,
    sent: Vec<(u64, MessageType)>,
    has_ticks: bool,
    /// A member that gets no appends.
    lagging: Option<u64>,
    latencies: Vec<u64>,
}

impl Links {
    fn new(delays: &[u64]) -> Self {
        Self {
            sim: elected(delays.len() as u64 + 1),
            now: 0,
            delays: delays.to_vec(),
            in_flight: BTreeMap::new(),
            sent: Vec::new(),
            has_ticks: true,
            lagging: None,
            latencies: Vec::new(),
        }
    }

    /// Lets `time` pass, with a read at each of `readers` in every millisecond.
    fn run(&mut self, time: u64, readers: &[u64]) {
        for _ in 0..time {
            self.now += 1;
            let (now, sim) = (self.now, &mut self.sim);
            for id in sim.cluster.running() {
                sim.core(id).set_time(Duration::from_millis(now));
            }

            for id in readers {
                sim.core(*id).handle_read(now);
            }
            if self.has_ticks && now.is_multiple_of(100) {
                sim.tick(1);
            }

            for (from, to, packet) in self.in_flight.remove(&now).unwrap_or_default() {
                sim.deliver(from, to, packet);
            }
            for id in sim.cluster.running() {
                sim.work(id);
                let confirmed = sim.node_mut(id).process.reads.drain(..);
                self.latencies.extend(confirmed.map(|(arrival, _)| now - arrival));
            }

            for (from, to, packet) in sim.net.drain(..) {
                let Packet::Raft(message) = &packet else { continue };
                self.sent.push((to, message.get_msg_type()));
                if self.lagging != Some(to) || message.get_msg_type() != MsgAppend {
                    let arrival = now + self.delays[from.max(to) as usize - 2];
                    self.in_flight.entry(arrival).or_default().push((from, to, packet));
                }
            }
        }
    }

    fn count(&self, to: u64, kind: MessageType) -> usize {
        self.sent.iter().filter(|sent| **sent == (to, kind)).count()
    }

    fn slowest(&self) -> u64 {
        *self.latencies.iter().max().expect("a confirmed read")
    }
}

#[test]
fn a_read_beside_others_waits_only_for_its_own_round() {
    // A follower of five needs a round trip to the leader, and the leader's to the others.
    for (delays, reader, least) in [
        (&[100, 100][..], 1, 200),
        (&[100, 100], 2, 200),
        (&[20, 300], 1, 40),
        (&[400, 400], 1, 800),
        (&[90, 100, 110, 120], 1, 200),
        (&[100; 4], 2, 400),
    ] {
        let mut links = Links::new(delays);
        links.run(4 * least, &[reader]);
        links.run(2 * least, &[]);
        assert_eq!(links.latencies.len() as u64, 4 * least);
        assert_eq!(links.latencies.iter().min(), Some(&least), "confirmed by an earlier round");
        assert!(links.slowest() <= least * 5 / 4, "{delays:?}: {} ms", links.slowest());
    }
}

#[test]
fn rounds_are_bounded_and_one_answer_ends_them_all() {
    let mut links = Links::new(&[1, 1]);
    links.sim.cut = vec![2];
    links.run(2, &[2]);
    assert_eq!(links.sim.core(2).next_read_round(), Some(Duration::from_millis(6)));
    links.run(2_998, &[2]);
    let core = links.sim.core(2);
    assert_eq!((core.open_read_rounds(), core.next_read_round()), (32, None));
    core.cancel_reads(&|token| token.is_multiple_of(2));
    core.advance_ticks(5);
    links.sim.cut.clear();
    links.run(10, &[]);
    assert_eq!((links.latencies.len(), links.sim.core(2).read_retries()), (1_500, 1));
}

#[test]
fn lease_reads_and_hosted_groups_have_one_round_at_a_time() {
    let mut leased = Sim::new_with(3, 1, |config| config.lease_reads(10));
    leased.elect(1);
    let mut hosted = elected(3);
    hosted.core(1).disable_read_overlap();
    for sim in [leased, hosted] {
        let mut links = Links { sim, ..Links::new(&[100, 100]) };
        links.run(50, &[1]);
        let core = links.sim.core(1);
        assert_eq!((core.open_read_rounds(), core.next_read_round()), (1, None));
    }
}

#[test]
fn a_slow_follower_beside_a_fast_majority_gets_few_heartbeats() {
    for (delays, reader) in [(&[100, 1][..], 1), (&[100, 15], 1), (&[100, 1, 2, 3], 3)] {
        let mut links = Links::new(delays);
        links.run(2_000, &[reader]);
        let (slow, fast) = (links.count(2, MsgHeartbeat), links.count(3, MsgHeartbeat));
        assert!((20..=50).contains(&slow) && fast > 400, "{slow} heartbeats beside {fast}");
    }
}

#[test]
fn a_slow_follower_replaces_a_failed_one_without_a_tick() {
    let mut links = Links { has_ticks: false, ..Links::new(&[20, 1]) };
    links.run(100, &[1]);
    links.sim.cut = vec![3];
    links.run(10, &[1]);
    links.run(80, &[]);
    assert_eq!(links.latencies.len(), 110);
}

#[test]
fn lost_heartbeats_expire_and_those_of_ticks_and_retries_are_never_withheld() {
    let mut links = Links::new(&[1, 1]);
    links.sim.cut = vec![2];
    links.run(50, &[1]);
    links.run(10, &[]);
    links.sim.cut = vec![2, 3];
    links.sent.clear();
    links.run(1, &[1]);
    links.run(449, &[]);
    assert_eq!(links.count(2, MsgHeartbeat), 6, "five ticks, and one retry");

    links.sim.cut = vec![2];
    links.run(100, &[]);
    links.sim.cut = vec![3];
    links.run(100, &[]);
    links.latencies.clear();
    links.run(1, &[1]);
    links.run(2, &[]);
    assert_eq!(links.latencies, [2]);
}

#[test]
fn more_rounds_bring_a_lagging_follower_no_more_probes() {
    for is_probed in [false, true] {
        let [serial, overlapping] = [false, true].map(|overlaps| {
            let mut links = Links { lagging: Some(2), ..Links::new(&[50, 60]) };
            if !overlaps {
                links.sim.core(1).disable_read_overlap();
            }
            if is_probed {
                links.sim.core(1).handle_unreachable(2);
            }

            links.sim.propose(1, "a");
            links.run(3_000, &[1]);
            let probes = links.count(2, MsgAppend);

            links.lagging = None;
            links.run(1_500, &[1]);
            assert_eq!(links.sim.lines(2), ["a"], "it catches up beside the readers");
            probes
        });

        assert!(overlapping <= serial, "{overlapping} probes instead of {serial}");
    }
}
