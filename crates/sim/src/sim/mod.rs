//! A whole cluster in one thread: your state machine, the real core, the real log on a simulated disk, a simulated
//! network and clock, and faults. The same seed gives the same run.
//!
//! ```
//! # use oarlock_raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine};
//! # use std::io;
//! # #[derive(Default)]
//! # struct Counter(u64);
//! # struct View(u64);
//! # impl StateMachine for Counter {
//! #     type Output = u64;
//! #     fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> { self.0 += 1; Ok(self.0) }
//! #     fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> { Ok(Box::new(View(self.0))) }
//! #     fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
//! #         self.0 = io::read_to_string(from)?.parse()?;
//! #         Ok(())
//! #     }
//! # }
//! # impl SnapshotView for View {
//! #     fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> { write!(to, "{}", self.0) }
//! # }
//! use oarlock_raftnode::testing::sim::Simulation;
//!
//! for seed in 0..5 {
//!     // How to make your state machine, and its `n`th command.
//!     let simulation = Simulation::new(seed, Counter::default, |n| format!("add {n}").into());
//!     if let Err(failure) = simulation.run() {
//!         panic!("{failure}");
//!     }
//! }
//! ```
//!
//! # Clients that are judged
//!
//! [`Clients`] of your own ask for what they like, and a model says which answers are right. At the end of each run the
//! order of the log must explain every answer; else the failure names the few calls that show it, if possible such that
//! no order explains ([`linearizability`](super::linearizability)).
//!
//! ```
//! # use bytes::Bytes;
//! # use oarlock_raftnode::testing::linearizability::SequentialModel;
//! # use oarlock_raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine};
//! # use std::io;
//! # #[derive(Default)]
//! # struct Counter(u64);
//! # struct View(u64);
//! # impl StateMachine for Counter {
//! #     type Output = u64;
//! #     fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
//! #         self.0 += std::str::from_utf8(entry.data)?.parse::<u64>()?;
//! #         Ok(self.0)
//! #     }
//! #     fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> { Ok(Box::new(View(self.0))) }
//! #     fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
//! #         self.0 = io::read_to_string(from)?.parse()?;
//! #         Ok(())
//! #     }
//! # }
//! # impl SnapshotView for View {
//! #     fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> { write!(to, "{}", self.0) }
//! # }
//! # /// `Some(n)` adds `n`, `None` reads. Both answer the sum.
//! # struct Sum;
//! # impl SequentialModel for Sum {
//! #     type State = u64;
//! #     type Operation = Option<u64>;
//! #     type Answer = u64;
//! #     type Key = ();
//! #     fn initial(&self) -> u64 { 0 }
//! #     fn step(&self, sum: &u64, add: &Option<u64>, answer: Option<&u64>) -> Option<u64> {
//! #         let sum = sum + add.unwrap_or(0);
//! #         answer.is_none_or(|answer| *answer == sum).then_some(sum)
//! #     }
//! # }
//! use oarlock_raftnode::testing::sim::{Clients, Simulation, Turn};
//!
//! /// `Some(n)` adds `n` to a counter, `None` reads it.
//! /// `Sum` is the model of `testing::linearizability`'s first example.
//! struct Adders;
//! impl Clients<Counter> for Adders {
//!     type Model = Sum;
//!     fn model(&self) -> Sum { Sum }
//!     fn next_write(&self, turn: &mut Turn<'_, Sum>) -> (Option<u64>, Bytes) {
//!         let add = turn.below(10);
//!         (Some(add), add.to_string().into()) // the operation, and the command that does it
//!     }
//!     fn written(&self, _: &Option<u64>, output: u64) -> u64 { output }
//!     fn next_read(&self, _: &mut Turn<'_, Sum>) -> Option<u64> { None }
//!     fn read(&self, _: &Option<u64>, counter: &Counter) -> u64 { counter.0 }
//! }
//! let run = Simulation::judged(7, Counter::default, Adders).run();
//! run.unwrap_or_else(|failure| panic!("{failure}"));
//! ```
//!
//! # What is checked
//!
//! After each event [`Witness`](super::witness::Witness) checks the invariants; every few entries the members' states
//! are compared, by what their snapshots hold. So the same state has to write the same snapshot. In the end all faults
//! cease, and each member has to write again within [`HEALS_WITHIN`].
//!
//! `docs/simulator.md` says what is simulated, and what is not.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;

mod case;
mod changes;
mod clients;
mod clocks;
mod compaction;
mod connections;
mod contacts;
mod coverage;
mod data_file;
mod disks;
mod disturb;
mod events;
mod failure;
mod faults;
mod features;
mod fetches;
mod heal;
mod judge;
mod leaders;
mod levels;
mod life;
mod losses;
mod map;
mod member;
mod network;
mod operator;
mod outcome;
mod panics;
mod pressure;
mod queue;
mod recipients;
mod refusal;
mod replica;
mod requests;
mod rescue;
mod search;
mod services;
mod shrink;
mod states;
mod subscribers;
mod trace;
mod upgrade;
mod watch;
mod world;

pub use case::{Case, CaseError};
pub use clocks::clock;
pub use data_file::DataFile;
pub use failure::Failure;
pub use faults::Fault;
use judge::{CallRecorder, Judged, Unjudged};
pub use judge::{Clients, Turn};
pub use map::{Map, MapClients};
pub use outcome::Outcome;
pub use search::{Search, Summary};
pub use services::{Moment, Request, Response, Services};
use shrink::Shrinker;
pub use subscribers::{Running, Subscribers};
use world::World;

/// The simulated time after the last fault within which every member writes again: 60 election timeouts.
pub const HEALS_WITHIN: Duration = Duration::from_secs(60);

/// The number of trace lines in the report of a failure.
const LAST_LINES: usize = 80;

/// A cluster to be simulated.
pub struct Simulation<M> {
    case: Case,
    sync: bool,
    has_all_features: bool,
    open_data: Option<Box<dyn Fn(DataFile) -> M>>,
    machine: Box<dyn Fn() -> M>,
    clients: Box<dyn Fn() -> Box<dyn CallRecorder<M>>>,
    subscribers: Option<Box<MakeSubscribers<M>>>,
    services: Option<Box<MakeServices<M>>>,
}

/// Makes the subscribers of one run from its seed.
type MakeSubscribers<M> = dyn Fn(u64) -> Box<dyn Subscribers<M>>;

/// Makes the services of one run from its seed.
type MakeServices<M> = dyn Fn(u64) -> Box<dyn Services<M>>;

impl<M> fmt::Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("case", &self.case).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Simulation<M> {
    /// The run that a seed decides, or a [`Case`] that a failure named. `machine` makes a member's state machine, at
    /// each of its starts; `command` makes the `n`th command that a client proposes. No answer is judged: see
    /// [`judged`](Self::judged).
    #[must_use]
    pub fn new(
        case: impl Into<Case>,
        machine: impl Fn() -> M + 'static,
        command: impl Fn(u64) -> Bytes + 'static,
    ) -> Self {
        let command: Rc<dyn Fn(u64) -> Bytes> = Rc::new(command);
        Self::with(case, machine, move || {
            Box::new(Unjudged { command: Rc::clone(&command), calls: 0 })
        })
    }

    /// As [`new`](Self::new), with clients of your own. At the end of the run, the order of the log must explain all
    /// that they were answered.
    #[must_use]
    pub fn judged(
        case: impl Into<Case>,
        machine: impl Fn() -> M + 'static,
        clients: impl Clients<M>,
    ) -> Self {
        let clients = Rc::new(clients);
        Self::with(case, machine, move || Box::new(Judged::new(Rc::clone(&clients))))
    }

    fn make_subscribers(&self, seed: u64) -> Option<Box<dyn Subscribers<M>>> {
        self.subscribers.as_ref().map(|make| make(seed))
    }

    fn with(
        case: impl Into<Case>,
        machine: impl Fn() -> M + 'static,
        clients: impl Fn() -> Box<dyn CallRecorder<M>> + 'static,
    ) -> Self {
        Self {
            case: case.into(),
            sync: true,
            has_all_features: false,
            open_data: None,
            machine: Box::new(machine),
            clients: Box::new(clients),
            subscribers: None,
            services: None,
        }
    }

    /// Adds clients that follow the members' running state machines. `make` makes the clients of one run from its seed.
    /// It is called again when a majority is lost for good, because a rescue may undo changes that the clients have
    /// seen. Subscribers do not influence the run.
    #[must_use]
    pub fn subscribers<S: Subscribers<M>>(mut self, make: impl Fn(u64) -> S + 'static) -> Self {
        self.subscribers = Some(Box::new(move |seed| Box::new(make(seed))));
        self
    }

    /// Adds services of your own on the members, which may act only while their member leads. `make` makes those of one
    /// run, from its seed.
    #[must_use]
    pub fn services<S: Services<M>>(mut self, make: impl Fn(u64) -> S + 'static) -> Self {
        self.services = Some(Box::new(move |seed| Box::new(make(seed))));
        self
    }

    /// Lets the cluster use the features of library level 3 as well: future voters, changes that expect certain
    /// members, demotions, priorities and labels. Members apply batches of several entries, restore slowly, change
    /// their settings, and compact in separate steps, with power cuts in between. [`Outcome::counts`] says how often.
    ///
    /// A seed gives another run with this option than without it.
    #[must_use]
    pub const fn all_features(mut self) -> Self {
        self.has_all_features = true;
        self
    }

    /// For a state machine that [keeps its own data](StateMachine::keeps_own_data): at each start of a member, `open`
    /// makes the state machine from the member's [`DataFile`]. Includes [`all_features`](Self::all_features).
    ///
    /// Members flush at different entries, and their snapshots are compared. So leave the stored index out of
    /// snapshots.
    #[must_use]
    pub fn own_data(mut self, open: impl Fn(DataFile) -> M + 'static) -> Self {
        self.open_data = Some(Box::new(open));
        self.all_features()
    }

    /// These kinds of faults instead of those that the seed chose.
    #[must_use]
    pub fn faults(mut self, faults: impl IntoIterator<Item = Fault>) -> Self {
        self.case.faults = Some(faults.into_iter().collect());
        self
    }

    /// Sets the number of founders, 1 to 7. By default the seed chooses it.
    #[must_use]
    pub fn members(mut self, members: u64) -> Self {
        self.case.members = Some(members);
        self
    }

    /// The simulated time with faults. Defaults to 15 seconds.
    #[must_use]
    pub const fn time(mut self, time: Duration) -> Self {
        self.case.time = Some(time);
        self
    }

    /// Whether the log really syncs. Without syncs, a run with power cuts has to fail: use that to check that your test
    /// notices lost writes.
    #[must_use]
    pub const fn sync(mut self, on: bool) -> Self {
        self.sync = on;
        self
    }

    /// Runs the simulation.
    ///
    /// # Errors
    /// What went wrong first. The run was then repeated with fewer members, faults and disturbances, for as long as it
    /// still failed for the same reason.
    pub fn run(&self) -> Result<Outcome, Box<Failure>> {
        self.run_once().map_err(|failure| self.smallest(failure))
    }

    /// Runs the simulation without looking for a smaller form of a failure. The failure's trace is empty.
    ///
    /// # Errors
    /// What went wrong first.
    pub fn run_once(&self) -> Result<Outcome, Box<Failure>> {
        self.attempt(&self.case, 0).1
    }

    /// Runs the simulation, and returns its whole trace as text.
    pub fn run_in_words(&self) -> (Vec<String>, Result<Outcome, Box<Failure>>) {
        self.attempt(&self.case, usize::MAX)
    }

    /// The smallest case found that fails as this one does, with the last things that happened before.
    #[must_use]
    pub fn smallest(&self, failure: Box<Failure>) -> Box<Failure> {
        let mut smallest = Shrinker::new(self, failure).shrink();
        let (trace, again) = self.attempt(&smallest.case, LAST_LINES);
        match again {
            Ok(_) => smallest.repeats = false,
            Err(again) => {
                let repeats = again.states == smallest.states && again.events == smallest.events;
                *smallest = Failure { trace, repeats, ..*again }; // the reason is in full, now that somebody reads it
            }
        }
        smallest
    }

    /// Runs one case. Returns the last `lines` lines of the trace, and the result.
    fn attempt(&self, case: &Case, lines: usize) -> (Vec<String>, Result<Outcome, Box<Failure>>) {
        let case = case.resolved();
        let mut world = World::new(self, case, lines);
        // Births of data directories and the like come from the thread's generator. No step of a run depends on their
        // values.
        let before = fastrand::get_seed();
        fastrand::seed(world.case.seed);
        let done = panics::catch(|| run_to_end(&mut world));
        fastrand::seed(before);
        let result = done.map(|()| world.outcome).map_err(|mut reason| {
            if let Some(applying) = &world.trace.applying {
                reason = format!("{reason}\n{applying}");
            }
            Box::new(Failure {
                states: world.trace.states.number(),
                repeats: true,
                case: world.case,
                events: world.outcome.events,
                time: Duration::from_millis(world.trace.now),
                disturbances: world.disturbances,
                idle: world.idle,
                reason,
                trace: Vec::new(),
            })
        });
        (world.trace.into_lines(), result)
    }
}

fn run_to_end<M: StateMachine>(world: &mut World<'_, M>) -> Result<(), String> {
    let end = world.case.time.unwrap_or_default().as_millis() as u64;
    world.found()?;
    while world.step(end)? {}
    world.trace.now = end;
    world.heal();
    let limit = end + HEALS_WITHIN.as_millis() as u64;
    let mut looked = world.wrote.len();
    let mut next = end;
    loop {
        let goes_on = world.step(limit)?;
        if world.trace.now >= next || looked != world.wrote.len() {
            (looked, next) = (world.wrote.len(), world.trace.now + 50);
            if world.is_healed()? {
                break;
            }
        }
        if !goes_on {
            if world.is_stranded() {
                world.outcome.stranded = 1;
                break;
            }
            return Err(format!(
                "nothing fails any more for {HEALS_WITHIN:?}, and only {:?} have written{}",
                world.wrote,
                world.progress_report()
            ));
        }
    }
    world.judge()?;
    if world.outcome.stranded == 0 {
        world.end_subscribers()?;
    }
    world.outcome.time = Duration::from_millis(world.trace.now);
    world.outcome.healed_in = Duration::from_millis(world.trace.now - end);
    world.outcome.coverage = world.features.are_on.then_some(world.features.coverage);
    world.outcome.committed = world.witness.committed();
    world.outcome.trace = world.trace.number();
    Ok(())
}
