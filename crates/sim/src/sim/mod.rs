//! A whole cluster in one thread: your state machine, the real core, the real log on a simulated disk, a simulated
//! network and clock, and faults. The same seed gives the same run.
//!
//! ```
//! # use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
//! # use oarlock_logstore::SnapshotId;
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
//! #     fn applied_index(&self) -> u64 { 0 }
//! # }
//! # impl SnapshotView for View {
//! #     fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> { write!(to, "{}", self.0) }
//! # }
//! # use oarlock_sim::sim::Simulation;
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
//! no order explains ([`linearizability`](oarlock_linearizability)).
//!
//! ```
//! # use bytes::Bytes;
//! # use oarlock_linearizability::SequentialModel;
//! # use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
//! # use oarlock_logstore::SnapshotId;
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
//! #     fn applied_index(&self) -> u64 { 0 }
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
//! # use oarlock_sim::sim::{Clients, Simulation, Turn};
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
//! `docs/guide/simulator.md` says what is simulated, and what is not.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;

mod case;
pub use case::{Case, CaseError, Fault};

mod report;
pub use report::{Failure, Outcome};

mod workload;
pub use workload::{
    Clients, DataFile, Map, MapClients, Moment, Request, Response, Running, Services, Subscribers,
    Turn, clock,
};

mod member;

mod world;
pub use world::HEALS_WITHIN;

mod search;
pub use search::{Search, Summary};

mod shrink;

use shrink::Shrinker;
use workload::Setup;
use workload::history::{CheckedHistory, Unchecked};

/// The number of trace lines in the report of a failure.
const LAST_LINES: usize = 80;

/// A cluster to be simulated.
pub struct Simulation<M> {
    case: Case,
    setup: Setup<M>,
}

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
        let setup = Setup::new(machine, move || {
            Box::new(Unchecked { command: Rc::clone(&command), calls: 0 })
        });
        Self { case: case.into(), setup }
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
        let setup = Setup::new(machine, move || Box::new(CheckedHistory::new(Rc::clone(&clients))));
        Self { case: case.into(), setup }
    }

    /// Adds clients that follow the members' running state machines. `make` makes the clients of one run from its seed.
    /// It is called again when a majority is lost for good, because a rescue may undo changes that the clients have
    /// seen. Subscribers do not influence the run.
    #[must_use]
    pub fn subscribers<S: Subscribers<M>>(mut self, make: impl Fn(u64) -> S + 'static) -> Self {
        self.setup.subscribers = Some(Box::new(move |seed| Box::new(make(seed))));
        self
    }

    /// Adds services of your own on the members, which may act only while their member leads. `make` makes those of one
    /// run, from its seed.
    #[must_use]
    pub fn services<S: Services<M>>(mut self, make: impl Fn(u64) -> S + 'static) -> Self {
        self.setup.services = Some(Box::new(move |seed| Box::new(make(seed))));
        self
    }

    /// Lets the cluster use the features of library level 3 as well: future voters, changes that expect certain
    /// members, demotions, priorities and labels. Members apply batches of several entries, restore slowly, change
    /// their settings, and lose power between the steps of a compaction. [`Outcome::counts`] says how often.
    ///
    /// A seed gives another run with this option than without it.
    #[must_use]
    pub const fn all_features(mut self) -> Self {
        self.setup.has_all_features = true;
        self
    }

    /// For a state machine that [keeps its own data](StateMachine::keeps_own_data): at each start of a member, `open`
    /// makes the state machine from the member's [`DataFile`], in place of the constructor's closure. Includes
    /// [`all_features`](Self::all_features). The example project `sql` runs SQLite in this way.
    ///
    /// Members are compared by their [fingerprints](StateMachine::fingerprint), or else by their snapshots. They flush
    /// at different entries, so leave the stored index out of those.
    #[must_use]
    pub fn own_data(mut self, open: impl Fn(DataFile) -> M + 'static) -> Self {
        self.setup.open_data = Some(Box::new(open));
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
        self.setup.sync = on;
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
        world::run(&self.setup, &self.case, 0).1
    }

    /// Runs the simulation, and returns its whole trace as text.
    pub fn run_in_words(&self) -> (Vec<String>, Result<Outcome, Box<Failure>>) {
        world::run(&self.setup, &self.case, usize::MAX)
    }

    /// The smallest case found that fails as this one does, with the last things that happened before.
    #[must_use]
    pub fn smallest(&self, failure: Box<Failure>) -> Box<Failure> {
        let mut smallest = Shrinker::new(self, failure).shrink();
        let (trace, again) = world::run(&self.setup, &smallest.case, LAST_LINES);
        match again {
            Ok(_) => smallest.repeats = false,
            Err(again) => {
                let repeats = again.states == smallest.states && again.events == smallest.events;
                // Only this run has kept its text, so its reason is more detailed.
                *smallest = Failure { trace, repeats, ..*again };
            }
        }
        smallest
    }
}
