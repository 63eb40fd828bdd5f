//! Lanes with a rate and a bounded queue. Like a TCP connection, a stalled lane keeps its messages.

use std::collections::{BTreeMap, VecDeque};

use oarlock_transport::Lane;

use super::network::Link;
use crate::harness::{Packet, Transmission};

/// The bytes that a message takes besides its entries or its proposal.
pub(super) const HEADER_BYTES: u64 = 64;

/// The most messages in the queue of a lane, as in the TCP transport.
const MAX_QUEUED: usize = 4096;

pub(super) struct NarrowLanes {
    bytes_per_second: u64,
    lanes: BTreeMap<(Link, Lane), LaneQueue>,
}

/// Times are microseconds of the run.
#[derive(Default)]
struct LaneQueue {
    /// When the lane can begin to send another message.
    free_at: u64,
    /// When each queued message will have left.
    departures: VecDeque<u64>,
    accepted_bytes: u64,
}

impl NarrowLanes {
    pub(super) const fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, lanes: BTreeMap::new() }
    }

    /// Queues a message at millisecond `now`. Returns the milliseconds until it has left; `None` if the queue is full.
    pub(super) fn enqueue(&mut self, message: &Transmission, now: u64) -> Option<u64> {
        let lane = self.lanes.entry(((message.from, message.to), message.lane)).or_default();
        let now = now * 1_000;
        let departed = lane.departures.partition_point(|at| *at <= now);
        lane.departures.drain(..departed);
        if lane.departures.len() >= MAX_QUEUED {
            return None;
        }
        let bytes = HEADER_BYTES + payload_bytes(&message.packet) as u64;
        lane.accepted_bytes += bytes;
        lane.free_at = lane.free_at.max(now) + bytes * 1_000_000 / self.bytes_per_second;
        lane.departures.push_back(lane.free_at);
        Some((lane.free_at - now) / 1_000)
    }

    /// The lane sends no further message before millisecond `until`.
    pub(super) fn stall(&mut self, link: Link, lane: Lane, until: u64) {
        let lane = self.lanes.entry((link, lane)).or_default();
        lane.free_at = lane.free_at.max(until * 1_000);
    }

    /// The bytes of all messages that a lane has accepted.
    pub(super) fn accepted_bytes(&self, link: Link, lane: Lane) -> u64 {
        self.lanes.get(&(link, lane)).map_or(0, |lane| lane.accepted_bytes)
    }
}

fn payload_bytes(packet: &Packet) -> usize {
    match packet {
        Packet::Raft(message) => message.entries.iter().map(|entry| entry.data.len()).sum(),
        Packet::Forward(forward) => forward.data.len(),
        Packet::Reply(_) => 0,
        Packet::Snapshot(_, content) => content.len(),
    }
}
