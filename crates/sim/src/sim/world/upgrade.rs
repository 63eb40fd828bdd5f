//! Operators who install other versions of the program, one member after the other, and take them back.
//!
//! An earlier version is simulated by lower levels.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::StateMachine;
use oarlock_core::driver::handshake;
use oarlock_core::util::random::Random;
use oarlock_membership::Levels;
use oarlock_transport::PeerInfo;
use oarlock_wire::Hello;
use oarlock_wire::levels::FLOOR;

use super::World;
use super::event::SimEvent;
use crate::sim::case::Fault;

/// The program that a member runs, and how it is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Program {
    /// The levels that the program reads.
    pub(super) reads: Levels,
    /// The highest levels that the member announces; see [`Config::max_levels`](oarlock_core::Config::max_levels).
    pub(super) cap: Option<Levels>,
}

pub(super) struct Upgrades {
    random: Random,
    /// The levels of all versions, oldest first.
    versions: Vec<Levels>,
    installed: BTreeMap<u64, Program>,
    /// Members that the operator is about to upgrade, because the others refuse them or they cannot start.
    outdated: BTreeSet<u64>,
}

impl Upgrades {
    /// `machine_level` is the highest that the user's state machine reads.
    pub(super) fn new(random: Random, machine_level: u32) -> Self {
        let leveled = (0..=machine_level).map(handshake::supported_levels);
        let versions = std::iter::once(Levels::new(FLOOR, 0)).chain(leveled).collect();
        Self { random, versions, installed: BTreeMap::new(), outdated: BTreeSet::new() }
    }

    fn newest(&self) -> Program {
        let machine_level = self.versions.last().map_or(0, |levels| levels.machine);
        Program { reads: handshake::supported_levels(machine_level), cap: None }
    }

    /// The program of a member.
    pub(super) fn program(&self, id: u64) -> Program {
        self.installed.get(&id).copied().unwrap_or_else(|| self.newest())
    }

    /// Some version, or the newest one with a cap.
    fn draw(&self, random: &mut Random) -> Program {
        let levels = random.choice(&self.versions).unwrap_or(Levels::ZERO);
        if random.one_in(4) {
            return Program { cap: Some(levels), ..self.newest() };
        }
        Program { reads: levels, cap: None }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// Chooses a new member's program. In half of the runs with different versions, all members begin with the oldest.
    pub(super) fn install_first(&mut self, id: u64) {
        if !self.faults.contains(&Fault::Levels) {
            return;
        }
        let upgrades = &mut self.upgrades;
        let mut random = upgrades.random.branch(id);
        let program = if upgrades.random.named("oldest").coin() {
            Program { reads: upgrades.versions[0], cap: None }
        } else {
            upgrades.draw(&mut random)
        };
        upgrades.installed.insert(id, program);
    }

    /// An operator installs another version on a member, be it a later or an earlier one.
    pub(super) fn change_version(&mut self, id: u64, random: &mut Random) {
        let program = self.upgrades.draw(random);
        self.install(id, program);
    }

    /// Stops a member and starts it again with this program.
    fn install(&mut self, id: u64, program: Program) {
        if self.upgrades.program(id) == program {
            return;
        }
        self.upgrades.installed.insert(id, program);
        self.env.trace.log(id, || format!("is given a program that reads {}", program.reads));

        let Some(member) = self.cluster.members.get_mut(&id).filter(|member| member.node.is_some())
        else {
            return; // its next start is with the new one
        };
        member.kill();
        self.outcome.upgrades += 1;
        self.restart(id);
    }

    /// The newest version takes the place of one that cannot read its log, or what the others would send it.
    pub(super) fn upgrade(&mut self, id: u64) {
        let newest = self.upgrades.newest();
        self.upgrades.outdated.remove(&id);
        self.install(id, newest);
    }

    /// The operator learns that a member's program is too old for its log, or for the cluster.
    pub(super) fn report_outdated(&mut self, id: u64) {
        if self.upgrades.outdated.insert(id) {
            self.outcome.too_old += 1;
            let delay = self.upgrades.random.within(500..3_000);
            self.after(delay, SimEvent::Upgrade(id));
        }
    }

    /// Whether a peer announces lower levels than the log of `id` needs. If so, the operator is told.
    pub(super) fn is_outdated(&mut self, id: u64, peer: &PeerInfo) -> bool {
        let needed =
            self.cluster.node(id).map_or(Levels::ZERO, |node| node.core.level_upgrades().in_log());
        let reads = Hello::decode(peer.hello.clone()).map_or(Levels::ALL, |hello| hello.levels());
        let is_outdated = !reads.covers(needed);
        if is_outdated {
            self.report_outdated(peer.id);
        }
        is_outdated
    }

    /// The operator brings all members to the newest version, one after the other. Sometimes one of them is left with a
    /// cap, which keeps the levels from being upgraded further.
    pub(super) fn upgrade_all(&mut self) {
        let ids = self.cluster.ids();
        let random = &mut self.upgrades.random;
        let capped = if random.one_in(4) { random.choice(&ids) } else { None };
        for (place, id) in ids.into_iter().enumerate() {
            if Some(id) != capped {
                self.after(200 * place as u64, SimEvent::Upgrade(id));
            }
        }
    }
}
