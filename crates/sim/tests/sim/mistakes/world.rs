//! The machines, and the rounds of one tick in which they work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::mem::{replace, take};
use std::rc::Rc;

use oarlock_admission::setup::{DataFault, Rescue};
use oarlock_core::bootstrap::{Remedy, Unwelcome};
use oarlock_core::util::random::Random;
use oarlock_core::{Config, NodeError};
use oarlock_sim::harness::{Error, Transmission};
use oarlock_wal::testing::Unsynced;

use super::history::{Directory, History};
use super::orders::Outcome;
use super::process::{self, Context, Node};
use super::program::{Call, Kind, Plan};
use super::queries::{Answering, Slot, Sockets, TICK};
use super::remedies::REFUSAL_ROUNDS;
use super::sequence::Age;
use super::start::{Attempt, RESTART_DELAY};
use super::volume::Volume;

/// The round in which a machine starts that the operator has switched off.
pub(super) const OFF: u64 = u64::MAX;
pub(super) const MACHINES: usize = 6;
/// The machine that no prepared cluster has.
pub(super) const SPARE: usize = MACHINES - 1;
/// The server's default address. No other machine reaches a member there, so it counts as a machine that never runs.
pub(super) const LOCALHOST: usize = MACHINES;
/// The rounds in which the operator acts.
const ROUNDS: u64 = 200;
/// The chances of each disk, apply loop and connection to work in a round.
const STEPS_PER_ROUND: usize = 4;

pub(super) struct Machine {
    pub(super) volume: Volume,
    /// `None` for an empty disk. A directory that no machine has lies on a shelf, and may come back.
    pub(super) directory: Option<Directory>,
    pub(super) call: Call,
    /// An order for the next start only.
    pub(super) rescue: Option<Rescue>,
    /// Whether `oarlock rescue` runs in place of the server.
    pub(super) runs_command: bool,
    /// Whether its settings order a rescue at every start.
    pub(super) is_forced: bool,
    /// What has come of the orders to rescue since the last start without one.
    pub(super) last_order: Option<Outcome>,
    /// What has ended the server's last run, if it is to repair that.
    pub(super) fault: Option<(DataFault, Unwelcome)>,
    pub(super) attempt: Option<Attempt>,
    /// The steps of a start that remain before the last one.
    pub(super) killed_after: Option<u64>,
    pub(super) is_unwritable: bool,
    pub(super) sockets: Rc<Sockets>,
    pub(super) answers: Vec<Answering>,
    /// Its last refusal.
    pub(super) refusal: Option<Refusal>,
    /// The first round in which the program is started again.
    pub(super) starts_at: u64,
    /// Whether the program announces only library level 4.
    pub(super) is_capped: bool,
    /// The age in rounds at which each new directory is copied, and the round in which the present one reaches it.
    pub(super) copy_age: Option<u64>,
    pub(super) copies_at: Option<u64>,
    /// Only machines on the same side reach each other.
    pub(super) side: bool,
    /// Packets that have not arrived yet, each with its sender's machine.
    pub(super) inbox: VecDeque<(usize, Transmission)>,
}

impl Machine {
    fn new(kind: Kind) -> Self {
        Self {
            volume: Volume::new(kind),
            directory: None,
            call: Call::Restart,
            rescue: None,
            runs_command: false,
            is_forced: false,
            last_order: None,
            fault: None,
            attempt: None,
            killed_after: None,
            is_unwritable: false,
            sockets: Rc::default(),
            answers: Vec::new(),
            refusal: None,
            starts_at: 0,
            is_capped: false,
            copy_age: None,
            copies_at: None,
            side: false,
            inbox: VecDeque::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) text: String,
    /// The machine that is to be rescued instead.
    pub(super) survivor: Option<usize>,
    pub(super) remedy: Remedy,
    /// The history of the directory on which the refusal rests: a peer's, or the machine's own. `None` if no single
    /// directory decides.
    pub(super) source: Option<usize>,
    /// Whether it says that the member was removed.
    pub(super) is_removal: bool,
    /// The machines whose directories it names as the obstacle.
    pub(super) obstacles: Vec<usize>,
}

impl Refusal {
    pub(super) fn new(remedy: Remedy, text: &dyn Display, source: Option<usize>) -> Self {
        Self {
            text: text.to_string(),
            survivor: None,
            remedy,
            source,
            is_removal: false,
            obstacles: Vec::new(),
        }
    }

    pub(super) fn unwelcome(reason: &Unwelcome, source: Option<usize>) -> Self {
        let is_removal = matches!(reason, Unwelcome::Removed { .. });
        Self { is_removal, ..Self::new(reason.remedy(), reason, source) }
    }
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) config: Config,
    pub(super) machines: [Machine; MACHINES + 1],
    pub(super) histories: Vec<History>,
    /// All directories, oldest first.
    pub(super) directories: Vec<Directory>,
    /// The directories that no machine has.
    pub(super) shelf: BTreeMap<Directory, Volume>,
    /// The copies of each machine's directory.
    pub(super) copies: BTreeMap<(usize, Age), (Directory, Volume)>,
    /// The duplicates, and the directories that a rescue has left out, as they were before. The last check needs them.
    pub(super) barred: BTreeMap<Directory, Volume>,
    /// The machines that served when the cluster last settled.
    pub(super) serving: Vec<usize>,
    /// The machines that have lately ended by the rules of M9 and M14.
    pub(super) yielded: BTreeSet<usize>,
    /// Whether leaders leave the levels as they are, as those of an earlier release may.
    pub(super) holds_levels: bool,
    /// Whether machines lose power while they raise the library level.
    cuts_upgrades: bool,
    pub(super) kind: Kind,
    /// Whether the programs have self-repair.
    pub(super) is_repairing: bool,
    /// The machine at the URL of each member id.
    pub(super) homes: BTreeMap<u64, usize>,
    pub(super) plans: Vec<Plan>,
    pub(super) round: u64,
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) calls: u64,
    is_traced: bool,
}

pub(super) fn url(machine: usize) -> String {
    format!("http://m{machine}:1")
}

pub(super) fn machine_at(address: &str) -> usize {
    (0..=LOCALHOST).find(|at| url(*at) == address).expect("the URL of a machine")
}

impl World {
    pub(super) fn new(seed: u64, is_traced: bool) -> Self {
        let mut random = Random::new(seed);
        let config = Config::new()
            .pre_vote(!random.one_in(4))
            .max_size_per_msg(1 << random.within(7..12))
            .snapshot_count(if random.one_in(3) { 16 } else { 10_000 })
            .snapshot_catchup_entries(2);
        let kind = if random.coin() { Kind::Server } else { Kind::Library };

        Self {
            random,
            config,
            machines: std::array::from_fn(|_| Machine::new(kind)),
            histories: Vec::new(),
            directories: Vec::new(),
            shelf: BTreeMap::new(),
            copies: BTreeMap::new(),
            barred: BTreeMap::new(),
            serving: Vec::new(),
            yielded: BTreeSet::new(),
            holds_levels: false,
            cuts_upgrades: false,
            kind,
            is_repairing: seed.is_multiple_of(2),
            homes: BTreeMap::new(),
            plans: Vec::new(),
            round: 0,
            counts: BTreeMap::new(),
            calls: 0,
            is_traced,
        }
    }

    /// Replaces the program that the seed has chosen, before any machine has run.
    pub(super) fn install_program(&mut self, kind: Kind, is_repairing: bool) {
        (self.kind, self.is_repairing) = (kind, is_repairing);
        self.machines = std::array::from_fn(|_| Machine::new(kind));
    }

    /// Lets the operator act at random in every round. Panics at the first broken invariant.
    pub(super) fn run(&mut self) {
        self.install();

        self.cuts_upgrades = true;
        while self.round < ROUNDS {
            self.operate();
            let at = self.any_machine();
            if self.random.coin() {
                self.write(at);
            } else {
                self.read(at, Slot::default());
            }
            self.run_round();
        }

        self.cuts_upgrades = false;
        self.partition(&[]);
        for at in 0..MACHINES {
            self.machines[at].killed_after = None;
            if self.machines[at].is_capped {
                self.set_cap(at, false);
            }
            if self.label(at).is_none() && !self.homes.values().any(|home| *home == at) {
                self.switch_off(at);
            }
        }
        self.wait(REFUSAL_ROUNDS, |_| false);

        self.follow_remedies();
        self.is_repairing = false;
        for history in 0..self.histories.len() {
            self.check_recovery(history);
        }
    }

    pub(super) fn wait(&mut self, rounds: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        for _ in 0..rounds {
            if is_done(self) {
                return true;
            }
            self.run_round();
        }
        is_done(self)
    }

    pub(super) fn advance_time(&mut self) {
        self.round += 1;
        for machine in &self.machines {
            machine.sockets.now.set(TICK * self.round as u32);
        }
    }

    pub(super) fn run_round(&mut self) {
        self.advance_time();
        for at in 0..MACHINES {
            self.copy_if_due(at);
            self.start(at);
            self.end_for_repair(at);
            self.act(at, process::tick);
            self.dial_peers(at);
            if self.random.one_in(12) {
                self.check_membership(at);
            }
        }
        for at in (0..MACHINES).cycle().take(MACHINES * STEPS_PER_ROUND) {
            if !self.random.one_in(4) {
                self.work(at);
            }
        }
    }

    fn work(&mut self, at: usize) {
        self.deliver(at);
        self.poll_answers(at);
        let Some(node) = self.node(at) else { return };
        let (writes, applies) = (node.writes.len() + node.tasks.len() > 0, !node.jobs.is_empty());
        let level_upgrades =
            node.core.history().history.is_some_and(|it| it.index > node.core.applied());
        if level_upgrades
            && !process::is_replaying(node)
            && self.cuts_upgrades
            && self.random.one_in(40)
        {
            self.note(at, "loses power during the level upgrade");
            return self.stop(at);
        }
        if writes && !self.random.one_in(4) {
            self.act(at, process::write);
        }
        if applies {
            let count = self.random.within(1..6);
            self.act(at, |node, cx| process::apply(node, count, cx));
        }
    }

    /// Lets the member on a machine take a step under its history's witness, if it runs.
    pub(super) fn act<T>(
        &mut self,
        at: usize,
        step: impl FnOnce(&mut Node, &mut Context<'_>) -> Result<T, Error>,
    ) -> Option<T> {
        let directory = self.machines[at].directory?;
        let History { cluster, outputs, is_reverted, .. } = &mut self.histories[directory.history];
        outputs.delays_upgrade = self.holds_levels;
        let done = cluster.step(directory.id, outputs, |node, cx| {
            let done = step(node, cx)?;
            process::poll(node, cx).map(|()| done)
        })?;
        let violations = cluster.witness.take_violations();
        assert!(*is_reverted || violations.is_empty(), "machine {at}: {}", violations.join("; "));
        // The operator has capped a member while its leader was raising the levels. It ends, and says why.
        if self.machines[at].is_capped && matches!(done, Err(Error::Node(NodeError::Level { .. })))
        {
            outputs.sent.clear();
            self.stop(at);
            return None;
        }
        let done = done.unwrap_or_else(|error| panic!("machine {at}: {error}"));
        for packet in take(&mut outputs.sent) {
            self.send(at, packet);
        }
        Some(done)
    }

    /// Cuts the power of a machine. It starts again soon, unless it is switched off.
    pub(super) fn stop(&mut self, at: usize) {
        let unsynced = if self.random.coin() { Unsynced::Kept } else { Unsynced::Lost };
        self.machines[at].volume.voters = self.known_voters(at);
        let machine = &mut self.machines[at];
        machine.volume = machine.volume.after(unsynced);
        machine.answers.clear();
        machine.fault = None;
        if machine.starts_at != OFF {
            machine.starts_at = self.round + self.random.below(8);
        }
        self.end_attempt(at);
        if let Some(Directory { history, id }) = self.machines[at].directory
            && let Some(member) = self.histories[history].cluster.members.get_mut(&id)
        {
            member.node = None;
        }
        for other in 0..MACHINES {
            self.disconnect(at, other);
            if let Some(node) = self.node_mut(other) {
                node.process.greeted.remove(&at);
            }
            if let Some(attempt) = &mut self.machines[other].attempt {
                attempt.evidence.forget(at);
            }
        }
    }

    /// The voters as a machine's member knows them, or last knew them.
    pub(super) fn known_voters(&self, at: usize) -> Vec<u64> {
        let node = self.node(at).filter(|node| !process::is_replaying(node));
        node.map_or_else(|| self.machines[at].volume.voters.clone(), process::voters)
    }

    /// Ends a machine's program with an error. Its supervisor starts it again after a pause.
    pub(super) fn exit(&mut self, at: usize) {
        self.stop(at);
        self.machines[at].starts_at = self.round + RESTART_DELAY;
    }

    pub(super) fn restart(&mut self, at: usize) {
        self.stop(at);
        (self.machines[at].starts_at, self.machines[at].refusal) = (0, None);
    }

    pub(super) fn switch_off(&mut self, at: usize) {
        self.stop(at);
        self.machines[at].starts_at = OFF;
    }

    /// Gives a machine another disk, which is taken from the shelf or from the machine that has it.
    pub(super) fn mount(&mut self, at: usize, directory: Option<Directory>) {
        if let Some(other) = directory.and_then(|it| self.machine_of(it)) {
            self.mount(other, None);
        }
        self.stop(at);
        let volume = match directory {
            Some(directory) => self.shelf.remove(&directory).expect("no machine has it"),
            None => Volume::new(self.kind),
        };
        let machine = &mut self.machines[at];
        machine.last_order = None;
        let old = replace(&mut machine.volume, volume);
        if let Some(directory) = replace(&mut machine.directory, directory) {
            self.shelf.insert(directory, old);
        }
    }

    /// Whether a machine's directory has no damage and no verdict, and no older copy of its history has come back.
    pub(super) fn is_healthy(&self, at: usize) -> bool {
        let Machine { directory, volume, .. } = &self.machines[at];
        directory.is_some_and(|own| !self.barred.contains_key(&own))
            && volume.before_damage.is_none()
            && !self.history(at).is_reverted
    }

    /// Whether a machine has the directory of a member with another address.
    pub(super) fn is_misplaced(&self, at: usize) -> bool {
        self.machines[at].directory.is_some_and(|own| self.homes[&own.id] != at)
    }

    pub(super) fn machine_of(&self, directory: Directory) -> Option<usize> {
        self.machines.iter().position(|machine| machine.directory == Some(directory))
    }

    pub(super) const fn any_machine(&mut self) -> usize {
        self.random.below(MACHINES as u64) as usize
    }

    /// The number of the history that a machine's directory belongs to.
    pub(super) fn label(&self, at: usize) -> Option<usize> {
        self.machines[at].directory.map(|directory| directory.history)
    }

    pub(super) fn history(&self, at: usize) -> &History {
        &self.histories[self.label(at).expect("the machine has a directory")]
    }

    pub(super) fn node(&self, at: usize) -> Option<&Node> {
        let Directory { history, id } = self.machines[at].directory?;
        self.histories[history].cluster.node(id)
    }

    pub(super) fn node_mut(&mut self, at: usize) -> Option<&mut Node> {
        let Directory { history, id } = self.machines[at].directory?;
        self.histories[history].cluster.node_mut(id)
    }

    pub(super) fn note(&mut self, at: usize, situation: &'static str) {
        *self.counts.entry(situation).or_default() += 1;
        self.trace(at, format_args!("{situation}"));
    }

    pub(super) fn trace(&self, at: usize, what: std::fmt::Arguments<'_>) {
        if self.is_traced {
            let directory = self.machines[at].directory;
            let name = directory
                .map_or("empty".into(), |it| format!("{:x} of history {}", it.id, it.history));
            println!("{:4} machine {at} ({name}) {what}", self.round);
        }
    }
}
