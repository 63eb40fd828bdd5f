//! Messages on their way, and the links that are cut.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_transport::Lane;

use super::World;
use super::event::SimEvent;
use crate::harness::{Process, Transmission, is_accepted};
use crate::sim::case::Fault;
use crate::sim::member::process::SimProcess;

/// A direction between two members.
pub(super) type Link = (u64, u64);

pub(super) struct Network {
    random: Random,
    cut: BTreeSet<Link>,
    /// When the last message of each lane arrives: the next one is not earlier, unless messages are delayed.
    arrivals: BTreeMap<(Link, Lane), u64>,
    /// The rates and queues of the lanes, in the scenario of congestion.
    #[cfg(test)]
    pub(super) narrow: Option<super::lanes::NarrowLanes>,
}

impl Network {
    pub(super) const fn new(random: Random) -> Self {
        Self {
            random,
            cut: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            #[cfg(test)]
            narrow: None,
        }
    }

    /// Every link carries messages again.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(super) fn is_cut(&self, link: Link) -> bool {
        self.cut.contains(&link)
    }

    pub(super) fn is_open_both_ways(&self, one: u64, other: u64) -> bool {
        !self.is_cut((one, other)) && !self.is_cut((other, one))
    }
}

/// A shape in which a network fails.
enum Partition {
    /// Each member hears only its two neighbours.
    Ring,
    /// Two halves have one member in common.
    Bridge,
    /// These members are cut off from the others: random ones, or the leader with at most one other.
    Split(BTreeSet<u64>),
}

impl Partition {
    fn draw(ids: &[u64], leader: u64, random: &mut Random) -> Self {
        let one_side = ids.iter().copied().filter(|_| random.coin()).collect();
        let with_leader = random.choice(ids).unwrap_or(0);
        match random.below(6) {
            0 => Self::Ring,
            1 => Self::Bridge,
            2 => Self::Split([leader, with_leader].into()),
            _ => Self::Split(one_side),
        }
    }

    /// Whether the members at the positions `a` and `b` of `ids` cannot reach each other.
    fn separates(&self, ids: &[u64], a: usize, b: usize) -> bool {
        match self {
            Self::Ring => {
                let distance = a.abs_diff(b);
                distance != 1 && distance != ids.len() - 1
            }
            Self::Bridge => {
                let middle = ids.len() / 2;
                a.min(b) < middle && a.max(b) > middle
            }
            Self::Split(side) => side.contains(&ids[a]) != side.contains(&ids[b]),
        }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// Sends a message, if its sender is connected to the receiver.
    pub(super) fn send(&mut self, packet: Transmission) {
        if let Some((packet, receiver)) = self.connect(packet) {
            self.carry(packet, receiver);
        }
    }

    /// A message leaves for this process of its receiver: it is lost, or arrives later, perhaps twice.
    pub(super) fn carry(&mut self, packet: Transmission, receiver: u64) {
        let link = (packet.from, packet.to);
        let random = &mut self.network.random;
        let lost = self.faults.contains(&Fault::Loss) && random.one_in(16);
        if lost || self.network.cut.contains(&link) {
            return self.lose(&packet);
        }

        let mut delay = random.within(1..5);
        #[cfg(test)]
        if let Some(lanes) = &mut self.network.narrow {
            let Some(queued) = lanes.enqueue(&packet, self.env.trace.now) else {
                return self.lose(&packet);
            };
            delay += queued;
        }
        if self.faults.contains(&Fault::Delay) {
            if random.one_in(8) {
                delay = random.within(1..1_000);
            }
        } else if packet.snapshot_index().is_none() {
            let last = self.network.arrivals.entry((link, packet.lane)).or_default();
            delay = delay.max(last.saturating_sub(self.env.trace.now));
            *last = self.env.trace.now + delay;
        }

        if self.faults.contains(&Fault::Double) && random.one_in(16) {
            let again = delay + random.below(200);
            self.after(again, SimEvent::PacketArrives(Box::new(packet.clone()), receiver));
        }
        self.copy_late(&packet, receiver);
        self.after(delay, SimEvent::PacketArrives(Box::new(packet), receiver));
    }

    pub(super) fn lose(&mut self, packet: &Transmission) {
        self.env.trace.log(packet.from, || format!("loses {packet}"));
        let link = (packet.from, packet.to);
        if packet.snapshot_index().is_some() {
            self.after(1, SimEvent::SnapshotSent(link, false)); // its sender has to be told (O10)
        } else if self.network.random.coin() {
            self.after(1, SimEvent::Unreachable(link));
        }
    }

    pub(super) fn arrive(&mut self, packet: Transmission, receiver: u64) {
        let link = (packet.from, packet.to);
        let there = self.pid_of(packet.to).filter(|(_, start)| *start == receiver);
        let Some(pid) = there.filter(|_| !self.has_removed(link)) else {
            self.connections.close(link);
            return self.lose(&packet);
        };

        self.env.trace.log(packet.to, || format!("hears of {}: {packet}", packet.from));
        self.check_packet(&packet);
        let is_snapshot = packet.snapshot_index().is_some();
        let taken = self.act(pid, |node, cx| match node.receive(packet.from, packet.packet, cx) {
            Err(_) if is_snapshot && SimProcess::excuses_snapshot(cx) => Ok(false), // it is sent again
            stepped => Ok(is_accepted(&stepped?)),
        });
        if is_snapshot {
            self.after(2, SimEvent::SnapshotSent(link, taken == Some(true)));
        }
    }

    /// Whether the receiver has removed the sender from its peers.
    fn has_removed(&self, (from, to): Link) -> bool {
        self.cluster.node(to).is_some_and(|node| node.core.gone().contains(&from))
    }

    /// Cuts links in one of the shapes in which networks fail, both ways.
    pub(super) fn partition(&mut self, random: &mut Random) {
        let ids = self.cluster.ids();
        let partition = Partition::draw(&ids, self.leader().unwrap_or(0), random);

        let mut links = Vec::new();
        for (a, &from) in ids.iter().enumerate() {
            for (b, &to) in ids.iter().enumerate() {
                if from != to && partition.separates(&ids, a, b) {
                    links.push((from, to));
                }
            }
        }

        if random.one_in(4) {
            return self.flap(links, random.within(2..20));
        }
        self.cut_links(links, random);
    }

    /// A member is heard by none of the others, or does not hear one of them.
    pub(super) fn cut_one_way(&mut self, id: u64, random: &mut Random) {
        let others = self.cluster.ids().into_iter().filter(|other| *other != id);
        let links: Vec<Link> = if random.coin() {
            others.map(|other| (id, other)).collect()
        } else {
            others.map(|other| (other, id)).take(1).collect()
        };
        self.cut_links(links, random);
    }

    fn cut_links(&mut self, links: Vec<Link>, random: &mut Random) {
        self.env.trace.log(0, || format!("cuts {links:?}"));
        self.network.cut.extend(links.iter().copied());
        if random.coin() {
            for link in &links {
                self.connections.close(*link); // else they outlast the fault
            }
        }
        self.after(random.within(100..8_000), SimEvent::HealLinks(links));
    }

    pub(super) fn join_links(&mut self, links: &[Link]) {
        self.network.cut.retain(|link| !links.contains(link));
        self.env.trace.log(0, || format!("heals {links:?}"));
    }

    /// Cuts and heals links in turns, `left` more times.
    pub(super) fn flap(&mut self, links: Vec<Link>, left: u64) {
        if self.faults.is_empty() || left == 0 {
            return self.join_links(&links);
        }
        if left.is_multiple_of(2) {
            self.env.trace.log(0, || format!("cuts {links:?} for a moment"));
            self.network.cut.extend(links.iter().copied());
        } else {
            self.join_links(&links);
        }
        let delay = self.network.random.within(20..600);
        self.after(delay, SimEvent::FlapLinks(links, left - 1));
    }
}
