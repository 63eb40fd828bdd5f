//! The network between the nodes: one queue for each direction, in order unless a script reorders it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use oarlock_sim::harness::Transmission;

/// A direction between two nodes.
pub(super) type Link = (u64, u64);

#[derive(Default)]
pub(super) struct Net {
    queues: BTreeMap<Link, VecDeque<Transmission>>,
    cut: BTreeSet<Link>,
    /// The pairs of nodes that have completed a handshake, the lower id first.
    connections: BTreeSet<Link>,
    /// Packets that are held back until `resume`.
    delayed: Vec<Transmission>,
    /// Snapshots that were lost; their senders have to be told (O10).
    pub(super) lost_snapshots: Vec<Link>,
}

impl Net {
    /// Sends; lost if the link is cut.
    pub(super) fn send(&mut self, packet: Transmission) {
        let link = (packet.from, packet.to);
        if self.cut.contains(&link) {
            self.lose(link, &packet);
        } else {
            self.queues.entry(link).or_default().push_back(packet);
        }
    }

    fn lose(&mut self, link: Link, packet: &Transmission) {
        if packet.snapshot_index().is_some() {
            self.lost_snapshots.push(link);
        }
    }

    /// Takes the first packet, or the first with this label.
    pub(super) fn take(&mut self, link: Link, label: Option<&str>) -> Option<Transmission> {
        let queue = self.queues.get_mut(&link)?;
        let place =
            queue.iter().position(|packet| label.is_none_or(|label| packet.label == label))?;
        queue.remove(place)
    }

    /// Loses the first packet, or the first with this label.
    pub(super) fn lose_one(&mut self, link: Link, label: Option<&str>) -> Option<Transmission> {
        let packet = self.take(link, label)?;
        self.lose(link, &packet);
        Some(packet)
    }

    /// Puts a second copy of the first packet, or of the first with this label, behind it.
    pub(super) fn duplicate(&mut self, link: Link, label: Option<&str>) -> Option<Transmission> {
        let queue = self.queues.get_mut(&link)?;
        let place =
            queue.iter().position(|packet| label.is_none_or(|label| packet.label == label))?;
        let packet = queue[place].clone();
        queue.insert(place + 1, packet.clone());
        Some(packet)
    }

    /// Holds up the first packet, or the first with this label.
    pub(super) fn delay(&mut self, link: Link, label: Option<&str>) -> bool {
        let packet = self.take(link, label);
        let found = packet.is_some();
        self.delayed.extend(packet);
        found
    }

    /// Sends the delayed packets.
    pub(super) fn resume(&mut self) {
        for packet in std::mem::take(&mut self.delayed) {
            self.send(packet);
        }
    }

    /// Lets the packet at `from` overtake all before it.
    pub(super) fn overtake(&mut self, link: Link, from: usize) -> Option<&Transmission> {
        let queue = self.queues.get_mut(&link)?;
        let packet = queue.remove(from)?;
        queue.push_front(packet);
        queue.front()
    }

    pub(super) fn connect(&mut self, (one, other): Link) {
        self.connections.insert((one.min(other), one.max(other)));
    }

    /// Whether the two nodes have completed a handshake, without a cut or a restart since.
    pub(super) fn is_connected(&self, (one, other): Link) -> bool {
        self.connections.contains(&(one.min(other), one.max(other)))
    }

    /// Drops the connections of a node that starts or ends. Its peers need a new handshake.
    pub(super) fn disconnect(&mut self, id: u64) {
        self.connections.retain(|(one, other)| *one != id && *other != id);
    }

    pub(super) fn cut(&mut self, link: Link) {
        self.connections.remove(&(link.0.min(link.1), link.0.max(link.1)));
        self.cut.insert(link);
        while self.lose_one(link, None).is_some() {}
    }

    pub(super) fn heal(&mut self, link: Option<Link>) {
        match link {
            Some(link) => {
                self.cut.remove(&link);
            }
            None => self.cut.clear(),
        }
    }

    pub(super) fn is_cut(&self, link: Link) -> bool {
        self.cut.contains(&link)
    }

    /// The links with something on them, in order.
    pub(super) fn busy(&self) -> Vec<Link> {
        self.queues.iter().filter(|(_, queue)| !queue.is_empty()).map(|(link, _)| *link).collect()
    }

    pub(super) fn len(&self, link: Link) -> usize {
        self.queues.get(&link).map_or(0, VecDeque::len)
    }

    pub(super) fn packets(&self, link: Link) -> impl Iterator<Item = &Transmission> {
        self.queues.get(&link).into_iter().flatten()
    }
}
