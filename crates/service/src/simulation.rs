//! [`simulate`]: a service in a simulated cluster under faults.
//!
//! The simulator compares the bytes of snapshots, which differ for equal hash maps. So the members record their states
//! in one [`History`], which compares them with `==`, and a simulated snapshot only names a record there.

use std::any::Any;
use std::collections::{HashMap, HashSet};
use std::fmt::{self, Debug};
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_raftnode::testing::sim::Simulation;
use oarlock_raftnode::{
    ApplyError, Bytes, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;
use serde::Serialize;

use crate::codec::{self, CodecError, Logged};
use crate::{Entry, Service};

mod upgrade;
pub use upgrade::simulate_upgrade;

/// After this time, a clock that counts whole seconds shows another one.
const CLOCK_STEP: Duration = Duration::from_millis(1100);
/// Every so many new states are sent through a snapshot, beside those that members restore.
const RESTORED_EVERY: usize = 8;
/// How many characters of a value, and how many commands, a report shows.
const SHOWN: (usize, usize) = (600, 20);

/// A failure that a simulation has found. `Debug` shows the report too, so a test can `unwrap` the result.
#[derive(Clone, thiserror::Error)]
#[error("seed {seed}: {report}")]
#[non_exhaustive]
pub struct SimulationError {
    /// The seed that failed. Pass `seed..seed + 1` to reproduce the failure.
    pub seed: u64,
    /// What is wrong, with the commands and states that show it.
    pub report: String,
}

impl Debug for SimulationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Runs the service once for each seed in a simulated cluster, with power cuts, partitions, snapshots and changes of
/// the members. In each run, clients propose some hundreds of commands, which `command` generates. `invariant` is
/// called with every state.
///
/// Members that have applied the same commands must have equal states and answers, by `==`. That finds an `apply` that
/// depends on the order of a hash map, a random number, or a clock that counts seconds or less. It also finds a state,
/// a command or an answer that serde changes or that is nested too deeply, a state that behaves differently after a
/// snapshot, and equal states that members would report as different. To detect the use of a clock, the first seed's
/// commands are applied again a second later. The runs begin with the initial state after its migrations.
///
/// ```
/// # use oarlock_service::{Rng, Service, simulate};
/// # #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// # struct Stock(u32);
/// # impl Service for Stock {
/// #     type Command = i32;
/// #     type Output = bool;
/// #     fn apply(&mut self, change: i32) -> bool {
/// #         self.0.checked_add_signed(change).filter(|sum| *sum <= 100).map(|sum| self.0 = sum).is_some()
/// #     }
/// # }
/// let change = |rng: &mut Rng| rng.i32(-30..=30);
/// simulate(0..3, change, |stock: &Stock| stock.0 <= 100).unwrap();
/// ```
///
/// # Errors
/// The first failure that was found. For a broken invariant or a panic, the report has the shortest sequence of
/// commands that was found to cause it.
pub fn simulate<S>(
    seeds: Range<u64>,
    command: impl Fn(&mut Rng) -> S::Command + 'static,
    invariant: impl Fn(&S) -> bool + Send + Sync + 'static,
) -> Result<(), SimulationError>
where
    S: Service<Command: Debug, Output: Debug + PartialEq> + Debug + PartialEq,
{
    let command = Arc::new(command);
    let invariant = Arc::new(invariant);
    if !invariant(&initial()) {
        let report =
            format!("the invariant does not hold for the initial {}", shown(&initial::<S>()));
        return Err(SimulationError { seed: seeds.start, report });
    }

    let mut first = None;
    for seed in seeds {
        let history = Arc::new(Mutex::new(History::new(invariant.clone())));
        let run = run_seed(seed, &history, Arc::clone(&command));
        if let Err(report) = run {
            return Err(SimulationError { seed, report });
        }
        first.get_or_insert((seed, history, Instant::now() + CLOCK_STEP));
    }

    let Some((seed, history, due)) = first else { return Ok(()) };
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
    history.lock().replay().map_err(|report| SimulationError { seed, report })
}

/// Runs one simulated cluster, whose members record their states in `history`.
fn run_seed<S>(
    seed: u64,
    history: &Arc<Mutex<History<S>>>,
    command: Arc<impl Fn(&mut Rng) -> S::Command + 'static>,
) -> Result<(), String>
where
    S: Service<Command: Debug, Output: Debug + PartialEq> + Debug + PartialEq,
{
    let of_members = Arc::clone(history);
    let member = move || Member { state: initial(), record: 0, history: Arc::clone(&of_members) };

    let of_clients = Arc::clone(history);
    let entry = move |n: u64| {
        let command = command(&mut Rng::with_seed(Rng::with_seed(seed).u64(..) ^ n));
        match codec::encode_command::<S>(&command) {
            Ok((data, _)) => data,
            Err(error) => {
                of_clients.lock().finding.get_or_insert(refused(&command, &error));
                Bytes::new()
            }
        }
    };

    let run = Simulation::new(seed, member, entry).run_once();
    let finding = history.lock().finding.take();
    match finding.or(run.err().map(|failure| failure.to_string())) {
        Some(report) => Err(report),
        None => Ok(()),
    }
}

fn initial<S: Service>() -> S {
    let mut state = S::default();
    for (_, migration) in S::MIGRATIONS.iter() {
        migration(&mut state);
    }
    state
}

/// The states of a run, as a tree: a forced restart may drop the last commands.
struct History<S: Service> {
    /// The first is the initial state.
    records: Vec<Record<S>>,
    /// The record that an entry leads to from another one.
    next: HashMap<(usize, Bytes), usize>,
    invariant: Arc<dyn Fn(&S) -> bool + Send + Sync>,
    finding: Option<String>,
}

/// What the first member to apply `entry` after the record `parent` has got.
struct Record<S: Service> {
    parent: usize,
    /// The number of commands in the state, which stands for the entry's index.
    index: u64,
    entry: Bytes,
    state: S,
    answer: Option<S::Output>,
}

impl<S> History<S>
where
    S: Service<Command: Debug, Output: Debug + PartialEq> + Debug + PartialEq,
{
    fn new(invariant: Arc<dyn Fn(&S) -> bool + Send + Sync>) -> Self {
        let initial =
            Record { parent: 0, index: 0, entry: Bytes::new(), state: initial(), answer: None };
        Self { records: vec![initial], next: HashMap::new(), invariant, finding: None }
    }

    /// Applies `entry` to a state that is at the record `parent`, and returns the next record.
    fn step(&mut self, parent: usize, entry: &[u8], state: &mut S) -> Result<usize, String> {
        let entry = Bytes::copy_from_slice(entry);
        let index = self.records[parent].index + 1;
        let answer = self.apply(state, index, &entry).map_err(|_| self.shrink(parent, &entry))?;
        let Some(&known) = self.next.get(&(parent, entry.clone())) else {
            return self.record(Record {
                parent,
                index,
                entry,
                state: state.clone(),
                answer: Some(answer),
            });
        };

        let record = &self.records[known];
        let (what, [one, other]) = match &record.answer {
            _ if !is_same(&record.state, state) => ("states", shown_apart(&record.state, state)),
            Some(first) if !is_same(first, &answer) => ("answers", shown_apart(first, &answer)),
            _ if codec::fingerprint(&record.state).ok() != codec::fingerprint(state).ok() => {
                return Err(format!(
                    "serde sees a difference between equal states, which members would report: {}. Look for a \
                     `Serialize` that collects a hash map into a `Vec`, or a field that `==` ignores",
                    shown(state)
                ));
            }
            _ => return Ok(known),
        };

        Err(format!(
            "`apply` is not deterministic: {} gives two members different {what}.\n  one:   {one}\n  other: {other}\n\
             Look for a clock, a random number, the order of a `HashMap` or `HashSet`, or a field that serde skips",
            shown_command::<S>(&entry)
        ))
    }

    fn record(&mut self, record: Record<S>) -> Result<usize, String> {
        let number = self.records.len();
        if let Some(answer) = &record.answer {
            let again = codec::encode_answer(answer, usize::MAX)
                .and_then(|bytes| codec::decode_answer(&bytes));
            survives("answer", answer, again)?;
        }
        self.next.insert((record.parent, record.entry.clone()), number);
        self.records.push(record);
        if number.is_multiple_of(RESTORED_EVERY) {
            self.restore(number)?;
        }
        Ok(number)
    }

    /// The state of a record, as it comes back from a snapshot.
    fn restore(&self, record: usize) -> Result<S, String> {
        let state = &self.records[record].state;
        let mut spool = io::Cursor::new(Vec::new());
        let written = codec::write_state(&state.clone(), None, codec::Form::default(), &mut spool);
        let again = written.map_err(|error| error.to_string())?.and_then(|()| {
            let mut again = codec::decode_state::<S>(spool.get_ref())?.0.value;
            again.after_load();
            Ok(again)
        });
        survives("state", state, again)
    }

    /// Fails if `apply` panics, breaks the invariant, or nests the state too deeply.
    fn apply(&self, state: &mut S, index: u64, entry: &[u8]) -> Result<S::Output, String> {
        let command = decode_command::<S>(entry).map_err(|error| error.to_string())?;
        let applied = AssertUnwindSafe(|| {
            let answer = state.apply_at(command, Entry { index, version: S::VERSION });
            if let Err(error) = codec::sample(state) {
                std::mem::forget(std::mem::take(state)); // even dropping it may overflow the stack
                return Err(format!("no snapshot can hold the state: {error}"));
            }
            if !(self.invariant)(state) {
                return Err(format!("the invariant does not hold for {}", shown(state)));
            }
            Ok(answer)
        });
        catch_unwind(applied).unwrap_or_else(|panic| {
            Err(format!("`apply` or the invariant panics: {}", panic_text(&*panic)))
        })
    }

    /// Reports the failure of `last` after the record `parent`, without the earlier commands that it does not need.
    fn shrink(&self, parent: usize, last: &Bytes) -> String {
        let records = std::iter::successors(Some(parent), |at| Some(self.records[*at].parent));
        let earlier = records.take_while(|at| *at != 0).map(|at| &self.records[at].entry);
        let mut entries: Vec<_> = [last].into_iter().chain(earlier).collect();
        entries.reverse();

        let Some((_, mut reason)) = self.first_failure(&entries) else {
            let command = shown_command::<S>(last);
            return format!("`apply` is not deterministic: {command} fails only sometimes");
        };

        let mut span = entries.len().div_ceil(2);
        while span > 0 {
            let mut start = 0;
            while start < entries.len() {
                let mut fewer = entries.clone();
                fewer.drain(start..entries.len().min(start + span));
                match self.first_failure(&fewer) {
                    Some((len, found)) => {
                        entries = fewer[..len].to_vec();
                        reason = found;
                    }
                    None => start += span,
                }
            }
            span /= 2;
        }

        let last = &entries[entries.len().saturating_sub(SHOWN.1)..];
        let lines = last.iter().map(|entry| format!("\n  {}", shown_command::<S>(entry)));
        let lines: String = lines.collect();
        format!("{reason}\nafter {} commands, which end with:{lines}", entries.len())
    }

    /// Applies `entries` to the initial state. Returns how many were applied when one failed, and the reason.
    fn first_failure(&self, entries: &[&Bytes]) -> Option<(usize, String)> {
        let mut state = initial();
        for (len, entry) in (1..).zip(entries) {
            if let Err(reason) = self.apply(&mut state, len as u64, entry) {
                return Some((len, reason));
            }
        }
        None
    }

    /// Applies every command again, at a later time.
    fn replay(&mut self) -> Result<(), String> {
        for number in 1..self.records.len() {
            let parent = self.records[number].parent;
            let entry = self.records[number].entry.clone();
            let mut state = if parent == 0 { initial() } else { self.restore(parent)? };
            self.step(parent, &entry, &mut state)?;
        }
        Ok(())
    }

    /// Keeps a finding for the report, and ends the run with it.
    fn note<T>(&mut self, result: Result<T, String>) -> Result<T, ApplyError> {
        result.map_err(|finding| self.finding.get_or_insert(finding).clone().into())
    }
}

/// The state machine of a simulated member.
struct Member<S: Service> {
    state: S,
    record: usize,
    history: Arc<Mutex<History<S>>>,
}

impl<S> StateMachine for Member<S>
where
    S: Service<Command: Debug, Output: Debug + PartialEq> + Debug + PartialEq,
{
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        let mut history = self.history.lock();
        let next = history.step(self.record, entry.data, &mut self.state);
        self.record = history.note(next)?;
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(RecordNumber(self.record)))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        self.record = io::read_to_string(content)?.parse()?;
        let mut history = self.history.lock();
        let state = history.restore(self.record);
        self.state = history.note(state)?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

struct RecordNumber(usize);

impl SnapshotView for RecordNumber {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }
}

/// Checks what has come back from encoding and decoding `value`.
fn survives<T: Debug + PartialEq + Serialize>(
    what: &str,
    value: &T,
    again: Result<T, CodecError>,
) -> Result<T, String> {
    let [before, after] = match again {
        Ok(again) if is_same(value, &again) => return Ok(again),
        Ok(again) => shown_apart(value, &again),
        Err(error) => [shown(value), error.to_string()],
    };
    Err(format!("the {what} does not survive serde.\n  before: {before}\n  after:  {after}"))
}

/// A value that holds a NaN is not equal to itself, so what serde sees of it counts.
#[expect(clippy::eq_op)]
fn is_same<T: PartialEq + Serialize>(one: &T, other: &T) -> bool {
    one == other || (one != one && codec::fingerprint(one).ok() == codec::fingerprint(other).ok())
}

fn refused(command: &impl Debug, error: &CodecError) -> String {
    match error {
        CodecError::TooDeep { .. } => format!("a command is refused: {error}"), // `Debug` recurses too
        _ => format!("the command {} is refused: {error}", shown(command)),
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref().copied()).unwrap_or("no message")
}

fn decode_command<S: Service>(entry: &[u8]) -> Result<S::Command, CodecError> {
    match codec::decode_entry::<S>(entry)? {
        Logged::Command(command) => Ok(command.value),
        Logged::Migration(_) => Err(CodecError::Format),
    }
}

fn shown(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    match text.char_indices().nth(SHOWN.0) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Shows two values from shortly before their first difference. Hash maps print in any order, so the first line of
/// their long form counts that the other lacks.
fn shown_apart<T: Debug>(one: &T, other: &T) -> [String; 2] {
    let short = [one, other].map(shown);
    if short.iter().all(|text| text.chars().count() <= SHOWN.0) {
        return short;
    }

    let texts = [one, other].map(|value| format!("{value:#?}"));
    let lines = texts.each_ref().map(|text| text.lines().map(str::trim).collect::<Vec<_>>());
    let first = lines[0].iter().zip(&lines[1]).take_while(|(one, other)| one == other).count();
    [0, 1].map(|side| {
        let theirs: HashSet<_> = lines[1 - side].iter().collect();
        let at = lines[side].iter().position(|line| !theirs.contains(line)).unwrap_or(first);
        format!("...{}", shown(&format_args!("{}", lines[side][at.saturating_sub(4)..].join(" "))))
    })
}

fn shown_command<S: Service<Command: Debug>>(entry: &[u8]) -> String {
    decode_command::<S>(entry).map_or_else(|error| error.to_string(), |command| shown(&command))
}
