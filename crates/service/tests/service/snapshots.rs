//! Snapshots neither hold up commands, nor replace the log with what cannot be read.

use std::process::Command;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use oarlock_service::raftnode::error::WaitError;
use oarlock_service::{Node, NodeEvent, Service};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::support::{BOUND, Sites, Tally, event, fails, started, total, wait_for};

/// Encoding a [`Slow`] waits while a test holds this lock.
static GATE: RwLock<()> = RwLock::new(());
static IS_ENCODING: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Default, Deserialize)]
struct Slow(u64);

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        IS_ENCODING.store(true, Ordering::Relaxed);
        let _open = GATE.read();
        to.serialize_u64(self.0)
    }
}

impl Service for Slow {
    type Command = ();
    type Output = u64;
    const CLONE_IS_SHALLOW: bool = true;
    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[test]
fn commands_go_on_while_a_snapshot_is_encoded() {
    let sites = Sites::new(1);
    let node = sites.found::<Slow>(1).remove(0);
    node.propose(()).wait().expect("it is applied");
    let closed = GATE.write();
    let snapshot = node.handle().snapshot_now(BOUND);
    wait_for("the encoding", || IS_ENCODING.load(Ordering::Relaxed).then_some(()));
    assert_eq!(node.propose(()).wait().ok(), Some(2));
    drop(closed);
    snapshot.wait().expect("it is written");
    drop(node);
    assert_eq!(sites.found::<Slow>(1)[0].read(|slow| slow.0).wait().ok(), Some(2));
}

/// serde leaves the empty list out, and then misses it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Unreadable {
    sum: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    list: Vec<u8>,
}

impl Service for Unreadable {
    type Command = u64;
    type Output = ();
    fn apply(&mut self, step: u64) {
        self.sum += step;
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn a_state_that_does_not_decode_gets_no_snapshot_and_keeps_its_log() {
    let sites = Sites::new(1);
    let node = sites.found::<Unreadable>(1).remove(0);
    node.propose(7).wait().expect("it is applied");
    assert_eq!(node.handle().snapshot_now(BOUND).wait(), Err(WaitError::SnapshotFailed), "V4");
    fails(node.backup(sites.root.path().join("backup")).wait(), "missing field `list`");
    drop(node);
    assert_eq!(sites.found::<Unreadable>(1)[0].read(|state| state.sum).wait().ok(), Some(7));
}

#[test]
fn a_joiner_gets_the_state_by_a_snapshot() {
    let sites = Sites::new(2);
    let a = sites.found::<Tally>(1).remove(0);
    let calls: Vec<_> = (0..100).map(|number| a.propose(number)).collect();
    for call in calls {
        _ = call.wait().expect("it is applied");
    }
    a.handle().compact_log(a.handle().vitals().commit, BOUND).wait().expect("it is compacted");
    a.invite(&sites.urls[1]).wait().expect("it is invited");
    let b = started(sites.at(1).join(&sites.urls));
    assert_eq!(total(&b), 100);
    assert_eq!(b.propose(0).wait().ok(), Some(101));
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(untagged)]
enum Holder {
    #[default]
    Nobody,
    Narrow(u8),
    /// A small number comes back as `Narrow`.
    Wide(u64),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Door {
    holder: Holder,
    /// Beyond what is checked in memory.
    padding: String,
}

impl Service for Door {
    type Command = u64;
    type Output = ();
    fn apply(&mut self, holder: u64) {
        (self.holder, self.padding) = (Holder::Wide(holder), "x".repeat(5 << 20));
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn a_state_that_a_snapshot_changes_keeps_its_log_until_it_is_mended() {
    let sites = Sites::new(1);
    let node = sites.found::<Door>(1).remove(0);
    node.propose(1).wait().expect("it is applied");
    assert_eq!(node.handle().snapshot_now(BOUND).wait(), Err(WaitError::SnapshotFailed), "V4");
    let fault = node.handle().status().snapshot_fault.expect("V4: it is reported");
    assert!(fault.contains("the field `holder` comes back"), "{fault}");
    event(&node, |event| *event == NodeEvent::SnapshotFault { reason: fault.clone() });
    node.propose(1000).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    assert_eq!(node.handle().status().snapshot_fault, None);
    drop(node);
    let door = sites.found::<Door>(1)[0]
        .read(|door| (matches!(door.holder, Holder::Wide(1000)), door.padding.len()))
        .wait();
    assert_eq!(door.ok(), Some((true, 5 << 20)));
}

/// A door whose state stays small, however long its commands are.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Gate {
    holder: Holder,
}

impl Service for Gate {
    type Command = String;
    type Output = ();
    fn apply(&mut self, _: String) {
        self.holder = Holder::Wide(1);
    }
}

#[test]
fn a_changed_value_is_stored_only_by_the_call_that_accepts_it() {
    let (sites, other) = (Sites::new(1), Sites::new(1));
    let backup = sites.root.path().join("backup");
    let is_kept =
        |node: &Node<Gate>| node.read(|gate| matches!(gate.holder, Holder::Wide(1))).wait().ok();

    let node = sites.found::<Gate>(1).remove(0);
    node.propose(String::new()).wait().expect("it is applied");
    fails(node.backup(&backup).wait(), "the field `holder`");
    assert!(!backup.exists(), "V4");

    node.backup_accepting_change(&backup).wait().expect("it is written");
    assert_eq!(is_kept(&started(other.at(0).restore(&backup, &other.urls))), Some(false));
    fails(node.backup(&backup).wait(), "`Node::backup_accepting_change`");
    assert_eq!(node.handle().snapshot_now(BOUND).wait(), Err(WaitError::SnapshotFailed), "V4");
    drop(node);

    // The guide's rescue goes on without the backup.
    fails(sites.at::<Gate>(0).backup(&backup).wait(), "copy the directory");
    let node = started(sites.at::<Gate>(0).rescue());
    assert_eq!(is_kept(&node), Some(true), "V4");

    node.snapshot_accepting_change().wait().expect("it is written");
    node.propose(String::new()).wait().expect("it is applied");
    assert_eq!(
        node.handle().snapshot_now(BOUND).wait(),
        Err(WaitError::SnapshotFailed),
        "V4: only once"
    );
}

/// Runs itself again in a namespace whose temporary directory is a small file system.
#[test]
fn the_accepting_snapshot_frees_a_disk_that_the_log_has_filled() {
    const INSIDE: &str = "OARLOCK_ON_SMALL_DISK";
    if std::env::var_os(INSIDE).is_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let mounted = |then: &str| {
            let mut command = Command::new("unshare");
            let script = format!("mount -t tmpfs -o size=400m small \"$TMPDIR\" && {then}");
            command.args(["-rm", "sh", "-c", &script]).env("TMPDIR", dir.path()).env(INSIDE, "1");
            let test = std::thread::current().name().map(str::to_owned);
            command.arg(std::env::current_exe().expect("its path")).args(test).output()
        };
        let can_mount = mounted("true").is_ok_and(|output| output.status.success());
        let Some(()) = oarlock_ports::require_that(can_mount, "a mount namespace") else { return };

        let output = mounted(r#"exec "$0" --exact "$1""#).expect("it runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        return assert!(printed.contains("1 passed"), "{printed}");
    }

    let sites = Sites::new(1);
    let node = sites.found::<Gate>(1).remove(0);
    let put = || node.with_timeout(Duration::from_secs(2)).propose("x".repeat(4 << 20)).wait();
    wait_for("a full disk", || put().err().filter(|_| node.handle().status().disk_full));
    fails(node.ready().wait(), "its disk is full");

    node.snapshot_accepting_change().wait().expect("it fits");
    wait_for("V4: room for commands", || put().ok());
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Job {
    result: Option<serde_json::Value>,
}

impl Service for Job {
    type Command = serde_json::Value;
    type Output = ();
    fn apply(&mut self, result: serde_json::Value) {
        self.result.get_or_insert(result);
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn a_null_in_an_option_survives_snapshots_and_backups() {
    let (sites, other) = (Sites::new(1), Sites::new(1));
    let (finished, backup) = (Job { result: Some(().into()) }, sites.root.path().join("backup"));
    let node = sites.found::<Job>(1).remove(0);
    node.propose(().into()).wait().expect("it is applied");
    node.backup(&backup).wait().expect("V4: a backup");
    node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(node);
    let restored = started(other.at::<Job>(0).restore(&backup, &other.urls));
    for node in [sites.found::<Job>(1).remove(0), restored] {
        assert_eq!(node.read(Job::clone).wait().expect("it is confirmed"), finished, "V4");
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Indexed {
    numbers: Vec<u64>,
    #[serde(skip)]
    sum: u64,
}

impl Service for Indexed {
    type Command = u64;
    type Output = u64;
    fn apply(&mut self, number: u64) -> u64 {
        self.numbers.push(number);
        self.sum += number;
        self.sum
    }
    fn after_load(&mut self) {
        self.sum = self.numbers.iter().sum();
    }
}

#[test]
fn what_serde_skips_is_rebuilt_after_loading() {
    let sites = Sites::new(1);
    let node = sites.found::<Indexed>(1).remove(0);
    node.propose(7).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(node);
    assert_eq!(sites.found::<Indexed>(1)[0].propose(1).wait().ok(), Some(8));
}

/// Its snapshots show `is_odd`, which a start does not read, but rebuilds.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Derived {
    number: u64,
    #[serde(skip_deserializing)]
    is_odd: bool,
}

impl Service for Derived {
    type Command = u64;
    type Output = ();
    fn apply(&mut self, number: u64) {
        self.number = number;
        self.after_load();
    }
    fn after_load(&mut self) {
        self.is_odd = self.number % 2 == 1;
    }
}

#[test]
fn a_value_that_a_load_rebuilds_has_not_changed() {
    let sites = Sites::new(1);
    let node = sites.found::<Derived>(1).remove(0);
    node.propose(1).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect("V4: a snapshot");
    assert_eq!(node.handle().status().snapshot_fault, None);
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Number {
    Float(f64),
    /// It comes back as a `Float`, which has another hash.
    Whole(i64),
}

/// The check of a snapshot of [`Numbers`] waits while a test holds this lock.
static CHECK_GATE: RwLock<()> = RwLock::new(());
static IS_CHECKING: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Default, Serialize)]
struct Numbers(Vec<Number>);

impl<'de> Deserialize<'de> for Numbers {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if std::thread::current().name() == Some("oarlock-encode") {
            IS_CHECKING.store(true, Ordering::Relaxed);
            drop(CHECK_GATE.read());
        }
        Vec::deserialize(from).map(Self)
    }
}

impl Service for Numbers {
    type Command = bool;
    type Output = ();
    fn apply(&mut self, is_whole: bool) {
        self.0.push(if is_whole { Number::Whole(5) } else { Number::Float(0.5) });
    }
}

/// V4: no replay could reach a hash from after the snapshot's entry, whether the snapshot was written by then or not.
#[test]
fn a_member_starts_again_after_it_has_accepted_a_changed_value() {
    let sites = Sites::new(1);
    let node = started(crate::replays::setup::<Numbers>(&sites, 0).found(&sites.urls));
    let compare_twice = || {
        for _ in 0..2 {
            let before = node.handle().comparison().index;
            node.propose(false).wait().expect("it is applied");
            wait_for("a comparison", || (node.handle().comparison().index > before).then_some(()));
        }
    };
    node.propose(true).wait().expect("it is applied");

    let closed = CHECK_GATE.write();
    let snapshot = node.snapshot_accepting_change();
    wait_for("the check", || IS_CHECKING.load(Ordering::Relaxed).then_some(()));
    compare_twice();
    drop(closed);
    snapshot.wait().expect("it is written");
    compare_twice();

    drop(node);
    let node = sites.found::<Numbers>(1).remove(0);
    assert_eq!(node.read(|numbers| numbers.0.len()).wait().ok(), Some(5));
}
