//! V4: a snapshot holds the state of its entry, even if `Clone` shares a part of the state.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use oarlock_service::raftnode::error::WaitError;
use oarlock_service::{Node, Service};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use crate::support::{BOUND, Sites, started, wait_for};

/// Runs when a clone is serialized, with the number of that pass. So commands arrive at known points of a snapshot.
type Hook = Arc<Mutex<Option<Box<dyn FnMut(u32) + Send>>>>;

/// The first field of a state, which calls the hook.
#[derive(Default)]
struct Probe {
    hook: Hook,
    /// `None` unless this is a clone.
    passes: Option<Mutex<u32>>,
}

impl Clone for Probe {
    fn clone(&self) -> Self {
        Self { hook: Arc::clone(&self.hook), passes: Some(Mutex::new(0)) }
    }
}

impl Serialize for Probe {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if let Some(passes) = &self.passes
            && let Some(hook) = &mut *self.hook.lock().expect("no panic")
        {
            let mut passes = passes.lock().expect("no panic");
            *passes += 1;
            hook(*passes);
        }
        to.serialize_unit()
    }
}

impl<'de> Deserialize<'de> for Probe {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        <()>::deserialize(from).map(|()| Self::default())
    }
}

trait Part: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn step(&mut self);
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State<P>(Probe, P);

impl<P: Part> Service for State<P> {
    type Command = ();
    type Output = ();
    fn apply(&mut self, (): ()) {
        self.1.step();
    }
}

fn snapshot_under_load<P: Part>(
    node: &Node<State<P>>,
    passes: &'static [u32],
) -> Result<(), WaitError> {
    under_load(node, passes, || node.handle().snapshot_now(BOUND).wait().map(drop))
}

/// Makes a call, and applies one command before each of these passes over a clone.
fn under_load<P: Part, T>(
    node: &Node<State<P>>,
    passes: &'static [u32],
    call: impl FnOnce() -> T,
) -> T {
    let hook = node.read(|state| Arc::clone(&state.0.hook)).wait().expect("it is confirmed");
    let proposer = node.clone();
    *hook.lock().expect("no panic") = Some(Box::new(move |pass| {
        if passes.contains(&pass) {
            proposer.propose(()).wait().expect("it is applied");
        }
    }));
    let result = call();
    *hook.lock().expect("no panic") = None;
    result
}

/// Each command moves the first number to the end.
#[derive(Clone, Serialize, Deserialize)]
struct Turns(Arc<Mutex<Vec<u8>>>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(vec![1, 2])))
    }
}

impl Part for Turns {
    fn step(&mut self) {
        self.0.lock().expect("no panic").rotate_left(1);
    }
}

/// Each command changes the middle of a long text.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Text(Arc<Mutex<String>>);

impl Part for Text {
    fn step(&mut self) {
        let mut text = self.0.lock().expect("no panic");
        let middle = if text.contains('a') { 'b' } else { 'a' };
        *text = format!("{0}{middle}{0}", "-".repeat(10_000));
    }
}

fn assert_discarded_once<P: Part>(passes: &'static [u32]) {
    let sites = Sites::new(1);
    let node = sites.found::<State<P>>(1).remove(0);
    node.propose(()).wait().expect("it is applied");
    assert_eq!(snapshot_under_load(&node, passes), Err(WaitError::SnapshotFailed), "V4");
    wait_for("a later snapshot", || snapshot_under_load(&node, passes).ok());
    assert_eq!(node.handle().status().snapshot_fault, None);

    let text = |state: &State<P>| serde_json::to_string(state).expect("it encodes");
    let expected = node.read(text).wait().expect("it is confirmed");
    drop(node);
    let restarted = sites.found::<State<P>>(1).remove(0);
    assert_eq!(restarted.read(text).wait().ok(), Some(expected), "V4");
}

#[test]
fn a_snapshot_of_a_shared_state_is_discarded_and_later_ones_are_right() {
    assert_discarded_once::<Turns>(&[1]);
    assert_discarded_once::<Turns>(&[2, 3]); // it differs only while it is encoded
    assert_discarded_once::<Text>(&[2]);
}

#[test]
fn a_discarded_backup_is_taken_again() {
    let sites = Sites::new(1);
    let node = sites.found::<State<Turns>>(1).remove(0);
    let path = sites.root.path().join("backup");
    under_load(&node, &[1], || node.backup(&path).wait()).expect("the second attempt succeeds");

    let other = Sites::new(1);
    let restored = started(other.at::<State<Turns>>(0).restore(&path, &other.urls));
    let turns = restored.read(|state| state.1.0.lock().expect("no panic").clone()).wait();
    assert_eq!(turns.ok(), Some(vec![2, 1]), "V4: the command of the first attempt is in it once");
}

/// Values whose clones or decoded copies differ in ways that do not matter.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Healthy {
    map: HashMap<u32, f64>,
    reordered: Reordered,
    text: Option<Arc<str>>,
    #[serde(skip)]
    steps: Arc<Mutex<u32>>,
}

/// Each clone and each pass has another order.
#[derive(Default, Serialize, Deserialize)]
#[serde(into = "Listed", from = "Listed")]
struct Reordered(HashSet<u32>);

#[derive(Serialize, Deserialize)]
struct Listed {
    numbers: Vec<u32>,
}

impl Clone for Reordered {
    fn clone(&self) -> Self {
        Self(self.0.iter().copied().collect())
    }
}

impl From<Reordered> for Listed {
    fn from(set: Reordered) -> Self {
        Self { numbers: set.0.into_iter().collect() }
    }
}

impl From<Listed> for Reordered {
    fn from(list: Listed) -> Self {
        Self(list.numbers.into_iter().collect())
    }
}

impl Part for Healthy {
    fn step(&mut self) {
        let next = self.map.len() as u32;
        self.map.extend((next..next + 30).zip([f64::NAN, -0.0, 0.1].into_iter().cycle()));
        self.reordered.0.extend(next..next + 30);
        self.text = Some("x".repeat(100 + self.map.len()).into());
        *self.steps.lock().expect("no panic") += 1;
    }
}

#[test]
fn a_healthy_state_is_encoded_while_commands_go_on() {
    let sites = Sites::new(1);
    let node = sites.found::<State<Healthy>>(1).remove(0);
    for _ in 0..2 {
        node.propose(()).wait().expect("it is applied");
        snapshot_under_load(&node, &[1, 2]).expect("it is written");
    }
    assert_eq!(node.read(|state| state.1.map.len()).wait().ok(), Some(6 * 30));
}
