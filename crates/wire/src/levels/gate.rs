//! Decides which peers are admitted, what is sent to them, and when the levels can be upgraded.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::Levels;
use raft::eraftpb::{Message, MessageType};

use super::LevelUpgrades;

/// The limit of remembered peers that are no members, because any process can claim any id.
const MAX_NON_MEMBERS: usize = 256;

/// Checks the compatibility of peers: compares the levels of the log with those that each peer reads according to its
/// last hello.
///
/// Admission and the proposal of a level upgrade use the same value under one lock. So either a peer's hello is known
/// before the upgrade is proposed, or the upgrade is known when the peer is checked.
#[doc(alias = "compatibility")]
#[derive(Clone, Debug)]
pub struct LevelGate {
    own: Levels,
    level_upgrades: LevelUpgrades,
    /// The levels of a level upgrade that is being appended to this leader's log.
    proposed: Levels,
    peers: BTreeMap<u64, PeerLevels>,
}

#[derive(Clone, Copy, Debug)]
struct PeerLevels {
    /// The incarnation of the peer that sent the hello.
    incarnation: u64,
    reads: Levels,
}

/// A member cannot read what is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log is at level {needed}, the member reads up to {reads}: upgrade it, or raise the level that it is \
     capped at (Config::max_levels in a program of your own, or a service's max_version)"
)]
#[non_exhaustive]
pub struct NotReadable {
    /// The levels of the log.
    pub needed: Levels,
    /// The levels that the member reads, according to its hello.
    pub reads: Levels,
}

impl NotReadable {
    /// A log at the levels `needed`, and a member that `reads` less.
    #[must_use]
    pub const fn new(needed: Levels, reads: Levels) -> Self {
        Self { needed, reads }
    }
}

impl LevelGate {
    /// The gate of a member that reads up to `own`, and whose log contains these upgrades.
    #[must_use]
    pub const fn new(own: Levels, level_upgrades: LevelUpgrades) -> Self {
        Self { own, level_upgrades, proposed: Levels::ZERO, peers: BTreeMap::new() }
    }

    /// The entries of the log that raise the levels.
    #[must_use]
    pub const fn level_upgrades(&self) -> &LevelUpgrades {
        &self.level_upgrades
    }

    /// The levels that this member says it reads.
    #[must_use]
    pub const fn own(&self) -> Levels {
        self.own
    }

    /// The log has changed. Call this before any appended entry is sent.
    pub fn follow(&mut self, level_upgrades: &LevelUpgrades) {
        self.level_upgrades.clone_from(level_upgrades);
        self.proposed = Levels::ZERO;
    }

    /// Checks the hello of a peer in its incarnation `incarnation`.
    ///
    /// # Errors
    /// The log contains entries that the peer cannot read, committed or not.
    pub fn admit(&mut self, peer: u64, incarnation: u64, reads: Levels) -> Result<(), NotReadable> {
        // Handshakes run in parallel, so one of an earlier incarnation may be checked last.
        let late = self.peers.get(&peer).is_some_and(|hello| hello.incarnation > incarnation);
        if !late {
            self.peers.insert(peer, PeerLevels { incarnation, reads });
        }

        let needed = self.level_upgrades.in_log().higher(self.proposed);
        if reads.covers(needed) { Ok(()) } else { Err(NotReadable { needed, reads }) }
    }

    /// Whether a hello of this peer can be remembered. That is always so for a member.
    #[must_use]
    pub fn has_room_for(&self, peer: u64, is_member: bool) -> bool {
        is_member || self.peers.len() < MAX_NON_MEMBERS || self.peers.contains_key(&peer)
    }

    /// Forgets peers that were removed from the cluster.
    pub fn forget(&mut self, gone: &BTreeSet<u64>) {
        self.peers.retain(|peer, _| !gone.contains(peer));
    }

    /// The levels that a peer reads, according to its last hello.
    #[must_use]
    pub fn reads(&self, peer: u64) -> Option<Levels> {
        self.peers.get(&peer).map(|hello| hello.reads)
    }

    /// Whether a message may be sent: not if it contains entries that the receiver cannot read according to its last
    /// hello. A peer without a hello has no connection yet, and [`admit`](Self::admit) will check it.
    #[must_use]
    pub fn may_carry(&self, message: &Message) -> bool {
        let last = match message.get_msg_type() {
            MessageType::MsgAppend => message.entries.last().map(|entry| entry.index),
            MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
            _ => None,
        };
        let Some((last, reads)) = last.zip(self.reads(message.to)) else { return true };
        self.level_upgrades.beyond(reads).is_none_or(|first| last < first)
    }

    /// The target of the next level upgrade, if all `members` are connected and read more than the log's levels. From
    /// then on, peers that cannot read them are refused. Append the entry, and then call [`follow`](Self::follow).
    pub fn propose_upgrade(
        &mut self,
        id: u64,
        members: &BTreeSet<u64>,
        connected: impl Fn(u64) -> bool,
    ) -> Option<Levels> {
        let mut all = self.own;
        for &member in members.iter().filter(|member| **member != id) {
            all = all.lower(self.reads(member).filter(|_| connected(member))?);
        }

        let now = self.level_upgrades.in_log();
        let to = now.higher(all);
        if to == now {
            return None;
        }
        self.proposed = to;
        Some(to)
    }

    /// The members that cannot read `needed`, with the levels that each reads, or `None` if it is not connected.
    pub fn lacking(
        &self,
        needed: Levels,
        id: u64,
        members: impl IntoIterator<Item = u64>,
        connected: impl Fn(u64) -> bool,
    ) -> Vec<(u64, Option<Levels>)> {
        let levels = members.into_iter().map(|member| {
            let reads = if member == id { Some(self.own) } else { self.reads(member) };
            (member, reads.filter(|_| member == id || connected(member)))
        });
        levels.filter(|(_, reads)| reads.is_none_or(|reads| !reads.covers(needed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;
    use raft::eraftpb::Entry;

    use super::*;

    const ONE: Levels = Levels { library: 1, machine: 0 };
    const TWO: Levels = Levels { library: 1, machine: 2 };

    fn append(to: u64, last: u64) -> Message {
        let mut message = Message { to, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(convert::list_to_raft(vec![Entry { index: last, ..Entry::default() }]));
        message
    }

    #[test]
    fn levels_are_upgraded_only_while_every_member_is_connected_and_reads_them() {
        let members = BTreeSet::from([1, 2, 3]);
        let mut gate = LevelGate::new(TWO, LevelUpgrades::default());
        gate.admit(2, 1, TWO).expect("nothing is asked for");
        assert_eq!(gate.propose_upgrade(1, &members, |_| true), None, "3 has said nothing");
        gate.admit(3, 1, Levels::ZERO).expect("nothing is asked for");
        assert_eq!(gate.propose_upgrade(1, &members, |_| true), None, "3 reads nothing new");
        assert_eq!(gate.lacking(TWO, 1, members.clone(), |_| true), [(3, Some(Levels::ZERO))]);
        gate.admit(3, 2, ONE).expect("nothing is asked for");
        assert_eq!(gate.propose_upgrade(1, &members, |id| id != 2), None, "2 is not connected");
        let lacking = gate.lacking(TWO, 1, members.clone(), |id| id != 2);
        assert_eq!(lacking, [(2, None), (3, Some(ONE))]);
        assert_eq!(gate.propose_upgrade(1, &members, |_| true), Some(ONE), "as much as all read");
    }

    #[test]
    fn a_peer_is_judged_by_what_the_log_holds_or_is_about_to() {
        let mut gate = LevelGate::new(TWO, LevelUpgrades::default());
        gate.admit(2, 1, ONE).expect("nothing is asked for");
        assert_eq!(gate.propose_upgrade(1, &BTreeSet::from([1, 2]), |_| true), Some(ONE));
        let refused = NotReadable { needed: ONE, reads: Levels::ZERO };
        assert_eq!(gate.admit(2, 2, Levels::ZERO), Err(refused), "its entry is being appended");
        gate.follow(&LevelUpgrades::default());
        gate.admit(2, 3, Levels::ZERO).expect("it came to nothing");
        let mut level_upgrades = LevelUpgrades::default();
        level_upgrades.begin(7, ONE);
        gate.follow(&level_upgrades);
        assert_eq!(gate.admit(2, 4, Levels::ZERO), Err(refused), "committed or not");
    }

    /// The connection was made before this member's log held the upgrade, which came from another leader.
    #[test]
    fn what_a_peer_cannot_read_is_not_sent_over_an_older_connection() {
        let mut gate = LevelGate::new(TWO, LevelUpgrades::default());
        gate.admit(2, 5, Levels::ZERO).expect("nothing is asked for");
        gate.admit(2, 4, TWO).expect("an earlier incarnation, judged late");
        gate.admit(3, 1, ONE).expect("nothing is asked for");
        let mut level_upgrades = LevelUpgrades::default();
        level_upgrades.begin(7, ONE);
        gate.follow(&level_upgrades);
        assert!(gate.may_carry(&append(2, 6)), "it reads what comes before");
        assert!(!gate.may_carry(&append(2, 7)), "an entry that it cannot read is sent");
        assert!(gate.may_carry(&append(3, 7)));
        assert!(gate.may_carry(&append(4, 7)));
        level_upgrades.apply(7, ONE);
        gate.follow(&level_upgrades);
        assert!(!gate.may_carry(&append(2, 6)), "it would be told of what follows");
    }
}
