//! The machines, and the rounds of one tick in which they work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use oarlock_core::bootstrap::{BootError, Remedy, Unwelcome, Verdict};
use oarlock_core::util::random::Random;
use oarlock_core::{Config, NodeError};
use oarlock_sim::harness::{Error, Transmission};

use super::history::{Directory, History};
use super::process::{self, Context, Node};
use super::start::{Call, Plan, Survey};

pub(super) const MACHINES: usize = 6;
/// The rounds in which the operator acts.
const ROUNDS: u64 = 200;
/// The chances of each disk, apply loop and connection to work in a round.
const STEPS_PER_ROUND: usize = 4;

#[derive(Default)]
pub(super) struct Machine {
    /// `None` for an empty disk. A directory that no machine has lies on a shelf, and may come back.
    pub(super) directory: Option<Directory>,
    pub(super) call: Call,
    pub(super) survey: Option<Survey>,
    /// Its last refusal.
    pub(super) refusal: Option<Refusal>,
    /// The first round in which the program is started again.
    pub(super) starts_at: u64,
    /// Whether the program announces only library level 4.
    pub(super) is_capped: bool,
    /// Only machines on the same side reach each other.
    pub(super) side: bool,
    /// Packets that have not arrived yet, each with its sender's machine.
    pub(super) inbox: VecDeque<(usize, Transmission)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) remedy: Remedy,
    /// The history of the directory on which the refusal rests: a peer's, or the machine's own. `None` if no single
    /// directory decides.
    pub(super) source: Option<usize>,
    /// Whether it says that the member was removed.
    pub(super) is_removal: bool,
}

impl Refusal {
    pub(super) const fn new(remedy: Remedy, source: Option<usize>) -> Self {
        Self { remedy, source, is_removal: false }
    }

    pub(super) const fn unwelcome(reason: &Unwelcome, source: Option<usize>) -> Self {
        Self {
            remedy: reason.remedy(),
            source,
            is_removal: matches!(reason, Unwelcome::Removed { .. }),
        }
    }

    pub(super) fn of_boot(error: &BootError, source: Option<usize>) -> Option<Self> {
        Some(Self {
            remedy: error.remedy()?,
            source,
            is_removal: matches!(error, BootError::Removed { .. }),
        })
    }
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) config: Config,
    pub(super) machines: [Machine; MACHINES],
    pub(super) histories: Vec<History>,
    /// All directories, oldest first.
    pub(super) directories: Vec<Directory>,
    /// The directories that hold the file `duplicate`.
    pub(super) duplicates: BTreeSet<Directory>,
    /// The verdicts that a rescue has caused. They are kept here, so that the last check can lift them.
    pub(super) verdicts: BTreeMap<Directory, Verdict>,
    /// Whether the programs have self-repair.
    pub(super) is_repairing: bool,
    /// The machine at the URL of each member id.
    pub(super) homes: BTreeMap<u64, usize>,
    pub(super) plans: Vec<Plan>,
    pub(super) round: u64,
    pub(super) counts: BTreeMap<&'static str, u64>,
    calls: u64,
    is_traced: bool,
}

pub(super) fn url(machine: usize) -> String {
    format!("http://m{machine}:1")
}

impl World {
    pub(super) fn new(seed: u64, is_traced: bool) -> Self {
        let mut random = Random::new(seed);
        let config = Config::new()
            .pre_vote(!random.one_in(4))
            .wait_for_founders(random.one_in(4))
            .max_size_per_msg(1 << random.within(7..12))
            .snapshot_count(if random.one_in(3) { 16 } else { 10_000 })
            .snapshot_catchup_entries(2);
        Self {
            random,
            config,
            machines: Default::default(),
            histories: Vec::new(),
            directories: Vec::new(),
            duplicates: BTreeSet::new(),
            verdicts: BTreeMap::new(),
            is_repairing: seed.is_multiple_of(2),
            homes: BTreeMap::new(),
            plans: Vec::new(),
            round: 0,
            counts: BTreeMap::new(),
            calls: 0,
            is_traced,
        }
    }

    /// Panics at the first broken invariant.
    pub(super) fn run(&mut self) {
        self.install();
        while self.round < ROUNDS {
            self.operate();
            let at = self.any_machine();
            if self.random.coin() {
                self.write(at);
            } else {
                self.read(at);
            }
            self.run_round();
        }
        self.follow_remedies();
        self.is_repairing = false;
        (0..self.histories.len()).for_each(|history| self.check_recovery(history));
    }

    pub(super) fn run_round(&mut self) {
        self.round += 1;
        for at in 0..MACHINES {
            self.start(at);
            if self.is_repairing && self.random.one_in(10) {
                self.repair(at);
            }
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
        let Some(node) = self.node(at) else { return };
        let (writes, applies) = (node.writes.len() + node.tasks.len() > 0, !node.jobs.is_empty());
        let rises = node.core.history().history.is_some_and(|it| it.index > node.core.applied());
        if rises && !process::is_replaying(node) && self.round < ROUNDS && self.random.one_in(40) {
            self.note(at, "loses power during the rise");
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
        let History { cluster, outputs, .. } = &mut self.histories[directory.history];
        let done = cluster.step(directory.id, outputs, |node, cx| {
            let done = step(node, cx)?;
            process::poll(node, cx).map(|()| done)
        })?;
        let violations = cluster.witness.take_violations();
        assert!(violations.is_empty(), "machine {at}: {}", violations.join("; "));
        // The operator has capped a member while its leader was raising the levels. It ends, and says why.
        if self.machines[at].is_capped && matches!(done, Err(Error::Node(NodeError::Level { .. })))
        {
            outputs.sent.clear();
            self.stop(at);
            return None;
        }
        let done = done.unwrap_or_else(|error| panic!("machine {at}: {error}"));
        take(&mut outputs.sent).into_iter().for_each(|packet| self.send(at, packet));
        Some(done)
    }

    /// A client writes a new word, which is returned.
    pub(super) fn write(&mut self, at: usize) -> Option<String> {
        self.calls += 1;
        let word = format!("{}.{}", self.machines[at].directory?.history, self.calls);
        self.act(at, |node, cx| Ok(node.propose_command(word.clone().into(), None, cx.witness)))?;
        Some(word)
    }

    /// A client reads. The witness demands all that any member of the history has applied by now.
    fn read(&mut self, at: usize) {
        let token = self.round + 1;
        self.act(at, |node, cx| Ok(node.read(token, cx.witness.applied())));
    }

    /// Cuts the power of a machine. It starts again soon.
    pub(super) fn stop(&mut self, at: usize) {
        if let Some(Directory { history, id }) = self.machines[at].directory
            && let Some(member) = self.histories[history].cluster.members.get_mut(&id)
        {
            member.crash(self.random.below(3) as usize);
        }
        (0..MACHINES).for_each(|other| self.disconnect(at, other));
        self.machines[at].survey = None;
        self.machines[at].starts_at = self.round + self.random.below(8);
    }

    /// Gives a machine another disk, which is taken from the machine that has it.
    pub(super) fn mount(&mut self, at: usize, directory: Option<Directory>) {
        if let Some(other) = directory.and_then(|it| self.machine_of(it)) {
            self.mount(other, None);
        }
        self.stop(at);
        self.machines[at].directory = directory;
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
                .map_or("empty".into(), |it| format!("{} of history {}", it.id, it.history));
            println!("{:4} machine {at} ({name}) {what}", self.round);
        }
    }
}
