//! Connections, which lead to whatever member runs at an address, and their handshakes.

use std::iter::successors;
use std::mem::take;

use oarlock_core::bootstrap::Unwelcome;
use oarlock_core::driver::SecretState;
use oarlock_core::driver::handshake::must_stop;
use oarlock_membership::Levels;
use oarlock_sim::harness::{Packet, Transmission, is_accepted};
use oarlock_transport::Refusal;
use oarlock_wire::history::is_request;
use oarlock_wire::levels;

use super::process::{Node, is_replaying};
use super::world::{MACHINES, World};

/// The most rounds between two attempts to dial a peer. The founding delay is a quarter longer, as in the product.
pub(super) const LONGEST_DIAL_PAUSE: u64 = 8;

impl World {
    /// Whether a member answers queries on a machine, with or without a node.
    pub(super) fn holds_port(&self, at: usize) -> bool {
        self.node(at).is_some() || self.machines[at].sockets.is_listening()
    }

    /// Whether the node on machine `from` has a peer at the address of machine `to`, and reaches that.
    pub(super) fn dials(&self, from: usize, to: usize) -> bool {
        let has_peer = |node: &Node| node.process.peers.iter().any(|id| self.homes[id] == to);
        self.reaches(from, to) && self.node(from).is_some_and(has_peer)
    }

    /// The node on machine `to`, if it answers a query of machine `from` for the members.
    pub(super) fn answering(&self, from: usize, to: usize) -> Option<&Node> {
        self.node(to)
            .filter(|node| self.reaches(from, to) && node.core.cluster().members().len() > 0)
    }

    pub(super) const fn reaches(&self, from: usize, to: usize) -> bool {
        from != to && self.machines[from].side == self.machines[to].side
    }

    pub(super) fn partition(&mut self, side: &[usize]) {
        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.side = side.contains(&at);
        }
        for other in (0..MACHINES).filter(|other| !side.contains(other)) {
            for at in side {
                self.disconnect(*at, other);
            }
        }
    }

    pub(super) fn disconnect(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            if let Some(node) = self.node_mut(from) {
                node.process.links.retain(|_, machine| *machine != to);
            }
            for (sender, packet) in take(&mut self.machines[to].inbox) {
                if sender == from {
                    self.lose(from, &packet);
                } else {
                    self.machines[to].inbox.push_back((sender, packet));
                }
            }
        }
    }

    pub(super) fn dial_peers(&mut self, at: usize) {
        while let Some(peer) = self.node_mut(at).and_then(|node| node.core.poll_disputed_peer()) {
            let link = self.node(at).and_then(|node| node.process.links.get(&peer));
            self.disconnect(at, *link.unwrap_or(&self.homes[&peer]));
        }
        let Some(Node { process, .. }) = self.node(at) else { return };
        let apart =
            process.peers.iter().filter(|peer| process.links.get(peer) != self.homes.get(peer));
        let apart: Vec<_> = apart.copied().collect();
        let is_eager =
            process.links.is_empty() && self.node(at).is_some_and(|node| node.log.last() == 0);
        let is_due = is_eager || self.round.is_multiple_of(LONGEST_DIAL_PAUSE);
        for peer in apart {
            // A joiner's first connections are made before it knows its history.
            if self.reaches(at, self.homes[&peer]) && (is_due || self.random.one_in(3)) {
                self.dial(at, peer);
            }
        }
    }

    fn dial(&mut self, from: usize, peer: u64) -> Option<()> {
        let to = self.homes[&peer];
        let (history, listens) = (self.label(from), self.machines[to].sockets.is_listening());
        if let Some(attempt) = &mut self.machines[to].attempt {
            attempt.dialled_by = history;
            attempt.evidence.diallers.extend(listens.then_some(from));
        }

        let dialler = &self.node(from)?.process.admission.identity;
        if listens {
            let Node { process, core, gate, .. } = self.node(from)?;
            let hello = process.admission.introduce(core, gate, peer);
            self.machines[to].sockets.dial(&hello, peer);
        }

        let identity = &self.node(to)?.process.admission.identity;
        if identity.check_dialler(dialler.cluster, dialler.id, peer).is_err() {
            return self.check_outgrown(to, from);
        }

        match self.greet(from, to, true)? {
            Ok(()) if self.greet(to, from, false)?.is_ok() => {
                if self.unite_founders(from, to) {
                    return None;
                }
                self.node_mut(from)?.process.links.insert(peer, to);
                // The peer cannot dial a member at another address, and asks it for a reverse connection.
                if self.is_misplaced(from) {
                    let id = self.node(from)?.id;
                    self.node_mut(to)?.process.links.entry(id).or_insert(from);
                }
            }
            Err(refusal) if must_stop(&refusal, peer, &self.node(from)?.core, &self.config) => {
                let id = self.node(from)?.id;
                self.give_way(from, Unwelcome::Removed { id }, self.label(to));
            }
            _ => {}
        }

        self.check_duplicate(to, from)
    }

    /// The member on machine `to` judges the hello of that on `from`.
    fn greet(&mut self, from: usize, to: usize, has_dialled: bool) -> Option<Result<(), Refusal>> {
        let (sender, receiver) = (self.node(from)?, self.node(to)?);
        let mut hello = sender.process.admission.introduce(&sender.core, &sender.gate, receiver.id);
        hello.is_anonymous = has_dialled;

        // A joiner's log may be empty, but its digest, or the secret in a snapshot, shows the level of the secret.
        let has_digest = receiver.core.secret().digest().is_some();
        let shown = Levels::new(if has_digest { levels::SECRET } else { 0 }, 0);
        let is_outdated =
            !sender.gate.own().covers(receiver.core.level_upgrades().in_log().higher(shown));
        let lacks_secret = !matches!(sender.core.secret(), SecretState::Committed(_));
        let is_removed = self.history(to).was_removed(sender.id);
        // An id that is published behind its member's removal has no effect, even if a rescue undoes the removal.
        let mut line = successors(self.label(to), |it| self.histories[*it].rescued_from);
        assert!(
            line.any(|it| self.histories[it].cluster.witness.was_removed(sender.id))
                || receiver.core.known_directory_ids().contains_key(&sender.id)
                || !self.history(to).knows(receiver.id, sender.id),
            "machine {to} does not check the directory id that its disk has for {from} (M1)"
        );

        let was_in_quarantine = receiver.is_in_quarantine();
        if is_replaying(receiver) {
            self.note(to, "is greeted during its replay");
        }

        let Node { process, core, gate, .. } = self.node_mut(to)?;
        let verdict = process.admission.admit(core, gate, &hello);
        process.greeted.insert(from);
        process.peers.extend(verdict.is_ok().then_some(hello.id));

        if self.label(from) != self.label(to)
            && !was_in_quarantine
            && self.node(to)?.is_in_quarantine()
        {
            let quarantine = self.node(to)?.core.status().quarantined?;
            assert_eq!(quarantine.verdict, None, "another history bars machine {to} (M19)");
            self.end(to, &"a leader remembers entries of another directory");
            return None;
        }

        if let Err(refusal) = &verdict {
            self.trace(to, format_args!("refuses machine {from}: {refusal}"));
            if self.label(from) == self.label(to) {
                assert!(
                    is_removed
                        || is_outdated
                        || (lacks_secret && *refusal == Refusal::NoSecret)
                        || self.history(to).is_reverted,
                    "machine {to} refuses {from} of its own history: {refusal}"
                );
            } else {
                self.note(to, "refuses the hello of another history");
            }
        }
        Some(verdict)
    }

    pub(super) fn send(&mut self, from: usize, packet: Transmission) {
        match self.node(from).and_then(|node| node.process.links.get(&packet.to)) {
            Some(&to) => self.machines[to].inbox.push_back((from, packet)),
            None => self.lose(from, &packet),
        }
    }

    fn lose(&mut self, from: usize, packet: &Transmission) {
        let Some(node) = self.node_mut(from) else { return };
        if packet.snapshot_index().is_some() {
            node.snapshot_sent(packet.to, false);
        }
        node.unreachable(packet.to);
    }

    /// Whether the driver on machine `at` closes its connections with `other`, since its log has come to name another
    /// data directory for that member (M1).
    fn knows_other_directory_id(&self, at: usize, other: usize) -> bool {
        self.node(at).zip(self.node(other)).is_some_and(|(node, peer)| {
            node.core.vitals().leader != peer.id
                && node
                    .core
                    .known_directory_ids()
                    .get(&peer.id)
                    .is_some_and(|it| *it != peer.process.admission.directory_id)
        })
    }

    pub(super) fn deliver(&mut self, to: usize) {
        while let Some((from, sent)) = self.machines[to].inbox.pop_front() {
            let is_foreign = self.label(from) != self.label(to);
            if is_foreign
                && (self.knows_other_directory_id(from, to)
                    || self.knows_other_directory_id(to, from))
            {
                self.lose(from, &sent);
                self.disconnect(from, to);
                continue;
            }
            self.trace(to, format_args!("gets from machine {from}: {sent}"));
            let (is_snapshot, label) = (sent.snapshot_index().is_some(), sent.label);
            let is_request = matches!(&sent.packet, Packet::Raft(it) | Packet::Snapshot(it, _) if is_request(it));
            let stepped = self.act(to, |node, cx| node.receive(sent.from, sent.packet, cx));
            let is_taken = is_accepted(&stepped.expect("connections end with their processes"));
            if is_foreign && is_request {
                assert!(
                    !is_taken,
                    "machine {to} takes a {label} of another history from {from} (M11)"
                );
                self.note(to, "refuses a message of another history");
            }
            if is_snapshot && let Some(node) = self.node_mut(from) {
                node.snapshot_sent(sent.to, is_taken);
            }
        }
    }
}
