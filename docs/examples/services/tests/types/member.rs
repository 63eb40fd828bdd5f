//! A service that keeps values of one type, in two versions, and the process that runs one of its members.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use oarlock_service::{Node, Service};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The variable with the arguments of a member's process, one in each line.
pub const ARGUMENTS: &str = "TYPES_MEMBER";
/// Begins each answer of a member, since the test harness prints too.
pub const ANSWER: &str = "answer: ";

const TIMEOUT: Duration = Duration::from_mins(1);

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub trait Value:
    Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
}
impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Value
    for T
{
}

/// A row of the table.
pub trait Row: Value {
    /// Odd but legal values, which are equal in every time zone.
    fn values() -> Vec<Self>;
    /// Changes the value by the type's own operations.
    fn change(&mut self, by: Self);

    fn command(number: usize) -> Self {
        Self::values().into_iter().cycle().nth(number).expect("a row has values")
    }

    /// The result after each of the first `count` commands. Each command and result goes through `pass`.
    fn results(count: usize, pass: fn(Self) -> Option<Self>) -> Option<Vec<Self>> {
        let mut results = Vec::new();
        for number in 0..count {
            results.push(pass(changed(results.last(), pass(Self::command(number))?))?);
        }
        Some(results)
    }
}

fn changed<T: Row>(last: Option<&T>, by: T) -> T {
    let mut next = last.unwrap_or(&by).clone();
    next.change(by);
    next
}

/// What a version of the service wraps around a value, in its commands and in its state.
trait Item: Value {
    type Row: Row;
    const VERSION: u32;
    fn new(value: Self::Row) -> Self;
    fn value(&self) -> &Self::Row;
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old<T> {
    value: T,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New<T> {
    value: T,
    #[serde(default)]
    priority: u8,
}

impl<T: Row> Item for Old<T> {
    type Row = T;
    const VERSION: u32 = 0;
    fn new(value: T) -> Self {
        Self { value }
    }
    fn value(&self) -> &T {
        &self.value
    }
}

impl<T: Row> Item for New<T> {
    type Row = T;
    const VERSION: u32 = 1;
    fn new(value: T) -> Self {
        Self { value, priority: 0 }
    }
    fn value(&self) -> &T {
        &self.value
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct History<I> {
    commands: Vec<I>,
    results: Vec<I>,
}

impl<I> Default for History<I> {
    fn default() -> Self {
        Self { commands: Vec::new(), results: Vec::new() }
    }
}

impl<I: Item> Service for History<I> {
    type Command = I;
    type Output = ();
    const VERSION: u32 = I::VERSION;

    fn apply(&mut self, command: I) {
        let result = changed(self.results.last().map(I::value), command.value().clone());
        self.results.push(I::new(result));
        self.commands.push(command);
    }

    fn version(_: &I) -> u32 {
        0
    }
}

/// Runs a member, and answers its start and then each line of the input. Version 1 is held at 0.
pub fn run<T: Row>(arguments: &str) {
    let [version, dir, url, peers, backup] = arguments.split('\n').collect::<Vec<_>>()[..] else {
        panic!("five arguments: {arguments:?}")
    };
    let serve = if version == "0" { serve::<Old<T>> } else { serve::<New<T>> };
    answer(serve(dir, url, &Vec::from_iter(peers.split(',')), backup));
}

fn answer(outcome: Outcome) {
    println!("\n{ANSWER}{}", outcome.map_or_else(|error| format!("{error:?}"), |()| "ok".into()));
}

fn serve<I: Item>(dir: &str, url: &str, peers: &[&str], backup: &str) -> Outcome {
    let setup = Node::<History<I>>::at(dir, url)
        .max_version(0)
        .config(|config| config.comparison_interval(Duration::from_millis(200)))
        .raftnode(|setup| setup.founding_delay(Duration::ZERO));
    let start = if backup.is_empty() { setup.found(peers) } else { setup.restore(backup, peers) };
    let node = start.wait()?.with_timeout(TIMEOUT);
    answer(Ok(()));

    for line in std::io::stdin().lines() {
        let line = line?;
        answer(match line.split_once(' ').unwrap_or((&line, "")) {
            ("propose", number) => {
                node.propose(I::new(I::Row::command(number.parse()?))).wait().map_err(Into::into)
            }
            ("check", count) => check(&node, count.parse()?),
            ("compare", _) => compare(&node),
            ("snapshot", _) => snapshot(&node),
            ("backup", path) => node.backup(path).wait().map(drop).map_err(Into::into),
            _ => break,
        });
    }
    Ok(node.stop().wait()?)
}

/// A client must read what `count` commands give without any encoding.
fn check<I: Item>(node: &Node<History<I>>, count: usize) -> Outcome {
    let values = |items: &[I]| Vec::from_iter(items.iter().map(I::value).cloned());
    let found = node.read(|history| values(&history.results)).wait()?;
    let expected = I::Row::results(count, Some).expect("nothing fails");
    assert_eq!(found, expected, "a wrong value was served");
    Ok(())
}

/// Waits for three whole comparisons of the present states. A member that differs knows that after two.
fn compare<I: Item>(node: &Node<History<I>>) -> Outcome {
    let mut last = node.handle().read_index().wait()?;
    let begun = Instant::now();
    let mut whole = 0;
    while whole < 3 {
        assert!(begun.elapsed() < TIMEOUT, "the members do not compare their states");
        let comparison = node.handle().comparison();
        if comparison.index > last && comparison.answered.len() == 3 {
            last = comparison.index;
            whole += 1;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn snapshot<I: Item>(node: &Node<History<I>>) -> Outcome {
    node.read(|_| ()).wait()?;
    let written = node.handle().snapshot_now(TIMEOUT).wait();
    if let Some(fault) = node.handle().status().snapshot_fault {
        return Err(fault.into());
    }
    Ok(written.map(drop)?)
}
