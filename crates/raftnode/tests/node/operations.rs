//! An operator's tasks, each in one call, on nodes from `NodeSetup`.

use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};
use std::{assert_matches, fs};

use oarlock_raftnode::error::OperationError;
use oarlock_raftnode::storage::WalOptions;
use oarlock_raftnode::{
    BackupFile, NodeEnd, NodeHandle, NodeSetup, Pending, SavedBackup, SetupError, SnapshotView,
    StartMode,
};
use tempfile::TempDir;

use crate::support::{Journal, WAIT_TIMEOUT, config, wait_for};

/// The backup of a journal with the lines `one` and `two`.
const GOLDEN: &[u8] = include_bytes!("../golden/backup-1");

type Node = NodeHandle<usize>;

struct Sites {
    root: TempDir,
    urls: Vec<String>,
}

impl Sites {
    fn new(count: usize) -> Self {
        let url = |_| format!("http://127.0.0.1:{}", oarlock_ports::free_port().expect("a port"));
        Self { root: TempDir::new().expect("a directory"), urls: (0..count).map(url).collect() }
    }

    fn setup(&self, at: usize) -> NodeSetup {
        NodeSetup::new(self.root.path().join(at.to_string()), &self.urls[at]).config(config())
    }

    /// Starts member `at` with a list of the first `listed` URLs.
    fn start(&self, at: usize, listed: usize, mode: StartMode) -> Pending<Node, SetupError> {
        let peers = self.urls[..listed].to_vec();
        self.setup(at).spawn(move |setup| setup.start(&peers, mode, Journal::default()))
    }

    fn found(&self, count: usize, mode: StartMode) -> Vec<Node> {
        let starts: Vec<_> = (0..count).map(|at| self.start(at, count, mode)).collect();
        starts.into_iter().map(|start| start.wait().expect("it starts")).collect()
    }

    fn restore(&self, backup: &mut dyn SnapshotView, level: u32) -> Result<Node, SetupError> {
        self.setup(0).restore(&self.urls, level, backup, Journal::default())
    }
}

fn token(node: &Node) -> u64 {
    wait_for("a leader", || node.confirm_leadership().wait().ok())
}

fn clock() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

fn saved(bytes: &[u8], dir: &Path) -> std::io::Result<SavedBackup> {
    fs::write(dir.join("backup"), bytes)?;
    SavedBackup::open(dir.join("backup"))
}

#[test]
fn a_saved_backup_keeps_its_bytes_and_only_its_content_makes_the_cluster_id() {
    let old = Sites::new(3);
    let nodes = old.found(3, StartMode::Plain);
    for line in ["one", "two"] {
        nodes[0].propose(line).wait().expect("applied");
    }
    let path = old.root.path().join("backup");
    let index = nodes[2].save_backup(&path, WAIT_TIMEOUT).wait().expect("saved");
    assert!(index <= nodes[2].vitals().applied);
    assert_eq!(fs::read(&path).expect("a file"), GOLDEN);

    let inside = nodes[2].save_backup(old.root.path().join("2/backup"), WAIT_TIMEOUT).wait();
    assert_matches!(inside, Err(OperationError::Backup { .. }));

    let new = Sites::new(1);
    let node = new.restore(&mut SavedBackup::open(&path).expect("whole"), 0).expect("restored");
    assert_eq!(node.propose("three").wait().expect("applied").output, 3);
    let id = node.cluster().id();
    drop(node);

    fs::remove_dir_all(new.root.path().join("0")).expect("removed");
    let node = new.restore(&mut b"one\ntwo\n".to_vec(), 0).expect("restored");
    assert_eq!(node.cluster().id(), id);
}

#[test]
fn a_damaged_or_newer_backup_is_refused_before_anything_is_stored() {
    let sites = Sites::new(1);
    let dir = sites.root.path();
    for at in 0..GOLDEN.len() {
        let mut changed = GOLDEN.to_vec();
        changed[at] ^= 1;
        assert!(saved(&changed, dir).is_err(), "O63: a change of byte {at} is not noticed");
        assert!(saved(&GOLDEN[..at], dir).is_err(), "O63: a cut at byte {at} is not noticed");
    }

    let mut backup = saved(GOLDEN, dir).expect("whole");
    assert_matches!(sites.restore(&mut backup, 1), Err(SetupError::Level { .. }));
    fs::write(dir.join("backup"), &GOLDEN[..GOLDEN.len() - 1]).expect("written");
    sites.restore(&mut backup, 0).expect_err("it was cut after its check");

    sites.restore(&mut saved(GOLDEN, dir).expect("whole"), 0).expect("nothing was stored");
}

#[test]
fn a_backup_of_several_pieces_is_read_whole_wherever_its_checksum_lies() {
    let sites = Sites::new(1);
    let node = sites.start(0, 1, StartMode::Plain).wait().expect("it starts");
    let path = sites.root.path().join("backup");
    let mut expected = String::new();
    for line in std::iter::once("x".repeat((128 << 10) - 7)).chain(vec![String::new(); 8]) {
        expected += &format!("{line}\n");
        node.propose(line).wait().expect("applied");
        node.save_backup(&path, WAIT_TIMEOUT).wait().expect("saved");

        let mut content = Vec::new();
        SavedBackup::open(&path).expect("whole").write_to(&mut content).expect("read");
        assert!(content == expected.as_bytes(), "with {} bytes", expected.len());
    }
}

#[test]
fn raw_bytes_that_the_machine_refuses_name_the_directory_to_move_aside() {
    let sites = Sites::new(1);
    let path = sites.root.path().join("raw");
    fs::write(&path, b"no text: \xff").expect("written");
    let refused = sites.restore(&mut BackupFile::new(path), 0).expect_err("it is no text");
    assert!(refused.to_string().contains("move that directory aside"), "{refused}");
}

#[test]
fn a_restore_and_a_rescue_go_on_from_the_clock() {
    let before = clock();
    let restored = Sites::new(1);
    let node = restored.restore(&mut b"one\n".to_vec(), 0).expect("restored");
    assert!(token(&node) > before, "V11: the term of a restore");

    let sites = Sites::new(3);
    let nodes = sites.found(3, StartMode::Plain);
    nodes[0].propose("one").wait().expect("applied");
    drop(nodes);
    let rescued = sites.start(0, 3, StartMode::Rescue).wait().expect("rescued");
    assert!(token(&rescued) > before, "V11: the term of a rescue");
    assert_eq!(rescued.propose("two").wait().expect("applied").output, 2);
}

/// Its directory may be a copy from before later terms, or from before its cluster grew.
#[test]
fn the_rescue_of_a_sole_voter_goes_on_from_the_clock_too() {
    let before = clock();
    let sites = Sites::new(1);
    let node = sites.start(0, 1, StartMode::Plain).wait().expect("it starts");
    node.propose("one").wait().expect("applied");
    assert!(token(&node) < before);
    drop(node);

    let rescued = sites.start(0, 1, StartMode::Rescue).wait().expect("it starts");
    assert!(token(&rescued) > before, "V11: the term of a sole voter's rescue");
    assert_eq!(rescued.propose("two").wait().expect("applied").output, 2);
}

#[test]
fn a_start_that_is_dropped_runs_to_its_end_and_stops_its_node() {
    let sites = Sites::new(1);
    let (go, may_go) = mpsc::channel::<()>();
    let (started, has_started) = mpsc::channel();
    let peers = sites.urls.clone();
    drop(sites.setup(0).spawn(move |setup| {
        let _ = may_go.recv();
        let node = setup.start(&peers, StartMode::Plain, Journal::default())?;
        started.send(node.until_end()).expect("the test waits");
        Ok(node)
    }));
    drop(go);

    let end = has_started.recv_timeout(WAIT_TIMEOUT).expect("it starts");
    assert_matches!(end.wait_timeout(WAIT_TIMEOUT), Ok(Ok(NodeEnd::Stopped)));
    WalOptions::new(sites.root.path().join("0")).open_or_create().expect("its log is free");

    let panicked = sites.setup(0).spawn::<()>(|_| panic!("asked to panic")).wait();
    assert_matches!(panicked, Err(SetupError::Panicked));
}

#[test]
fn members_are_invited_and_removed_by_their_urls_but_no_majority_is_given_up() {
    let sites = Sites::new(4);
    let mut nodes = sites.found(3, StartMode::Plain);
    for node in &nodes {
        node.invite(&sites.urls[3], WAIT_TIMEOUT).wait().expect("each call has the same goal");
    }
    assert_eq!(nodes[2].cluster().members().len(), 4);
    nodes[0].invite("no URL", WAIT_TIMEOUT).wait().expect_err("malformed");

    let fourth = sites.start(3, 4, StartMode::Plain).wait().expect("it joins");
    wait_for("it votes", || fourth.ready(WAIT_TIMEOUT).wait().ok());
    fourth.remove(&sites.urls[3], WAIT_TIMEOUT).wait().expect("it removes itself");
    assert_matches!(fourth.until_end().wait(), Ok(NodeEnd::Removed));
    let again = nodes[0].remove(&sites.urls[3], WAIT_TIMEOUT).wait();
    assert_matches!(again, Err(OperationError::NoMember { .. }));

    let down = nodes.pop().expect("three").id();
    let is_lost =
        || nodes[0].status().links.iter().all(|it| it.id != down || it.connected_ms.is_none());
    oarlock_ports::wait_until("the loss is noticed", is_lost);
    let unsafe_removal = nodes[0].remove(&sites.urls[1], WAIT_TIMEOUT).wait();
    assert_matches!(unsafe_removal, Err(OperationError::Majority(_)));

    drop(nodes.pop());
    assert_matches!(nodes[0].ready(WAIT_TIMEOUT).wait(), Err(OperationError::Read(_)));
}

#[test]
fn an_invited_member_that_cannot_replace_itself_is_told_of_the_lists() {
    let sites = Sites::new(4);
    let nodes = sites.found(3, StartMode::Replace);
    nodes[0].invite(&sites.urls[3], WAIT_TIMEOUT).wait().expect("invited");
    let fourth = sites.start(3, 4, StartMode::Replace).wait().expect("it joins");
    wait_for("it votes", || fourth.ready(WAIT_TIMEOUT).wait().ok());
    drop(fourth);
    fs::remove_dir_all(sites.root.path().join("3")).expect("removed");

    let setup = sites.setup(3).join_timeout(Duration::from_secs(2));
    let refused = setup.start(&sites.urls, StartMode::Replace, Journal::default());
    assert!(refused.expect_err("no list has it").to_string().contains("list"));
}
