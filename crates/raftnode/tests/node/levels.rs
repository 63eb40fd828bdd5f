//! Levels on real nodes: threads, a network in memory, and members of different versions.

use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::apply::{ApplyQueue, Step};
use oarlock_raftnode::bootstrap::{Boot, BootError, Standalone, boot};
use oarlock_raftnode::error::StartError;
use oarlock_raftnode::levels::{FLOOR, LIBRARY};
use oarlock_raftnode::membership::{Cluster, UncommittedTail};
use oarlock_raftnode::raft::eraftpb::{EntryType, HardState};
use oarlock_raftnode::storage::{LogBatch, LogStore, MemSnapshots, MemStore, convert};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::wire::Payload;
use oarlock_raftnode::{
    ApplyError, Committed, Config, Levels, NodeBuilder, NodeHandle, RestoreError, SnapshotId,
    SnapshotView, StateMachine,
};
use parking_lot::Mutex;

use crate::support::{self, WAIT_TIMEOUT, wait_for};

/// A state machine that reads up to a given level, and records its calls.
#[derive(Clone, Default)]
struct RecordingMachine {
    reads: u32,
    calls: Arc<Mutex<Vec<String>>>,
}

impl RecordingMachine {
    fn reading(reads: u32) -> Self {
        Self { reads, ..Self::default() }
    }

    fn note(&self, what: impl Into<String>) {
        self.calls.lock().push(what.into());
    }
}

impl StateMachine for RecordingMachine {
    type Output = ();

    fn max_level(&self) -> u32 {
        self.reads
    }

    fn level_changed(&mut self, level: u32) {
        self.note(format!("level {level}"));
    }

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.note(String::from_utf8(entry.data.to_vec())?);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        struct Empty;
        impl SnapshotView for Empty {
            fn write_to(&mut self, _: &mut dyn Write) -> std::io::Result<()> {
                Ok(())
            }
        }
        Ok(Box::new(Empty))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        std::io::copy(content, &mut std::io::sink())?;
        self.note("restored");
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// A member whose disk outlives its node.
struct Member {
    store: MemStore,
    snapshots: MemSnapshots,
    machine: RecordingMachine,
    node: Option<NodeHandle<()>>,
}

fn config() -> Config {
    support::config().election_ticks(20)
}

fn founders(names: &[&str]) -> Cluster {
    let list: Vec<_> = names.iter().map(|name| (*name, [format!("http://{name}:1")])).collect();
    Cluster::from_initial("levels", &list).expect("a valid list")
}

impl Member {
    fn new() -> Self {
        let (store, snapshots) = (MemStore::new(), MemSnapshots::new());
        Self { store, snapshots, machine: RecordingMachine::default(), node: None }
    }

    /// Starts a version whose machine reads up to this level.
    fn start(
        &mut self,
        reads: u32,
        config: Config,
        how: &Boot,
        network: &MemNetwork,
    ) -> Result<(), StartError> {
        let recovered = boot(&mut self.store, &self.snapshots, how).expect("it boots");
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let (log, snapshots) = (Box::new(self.store.clone()), Arc::new(self.snapshots.clone()));
        self.machine = RecordingMachine::reading(reads);
        let machine = self.machine.clone();
        let node =
            NodeBuilder::new(config, recovered, log, snapshots).start(machine, |handler| {
                transport.start(handler);
                Ok(transport)
            })?;
        self.node = Some(node);
        Ok(())
    }

    fn node(&self) -> &NodeHandle<()> {
        self.node.as_ref().expect("it runs")
    }

    fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            node.shutdown();
        }
    }

    fn calls(&self) -> Vec<String> {
        self.machine.calls.lock().clone()
    }
}

/// What an old program reads.
const OLD: Levels = Levels::new(FLOOR, 0);

/// Bootstraps a cluster, each member with a machine that reads up to its level.
fn bootstrap(cluster: &Cluster, reads: &[u32], network: &MemNetwork) -> Vec<Member> {
    let ids = cluster.members().map(|member| member.id);
    let start = |(id, reads): (u64, &u32)| {
        let mut member = Member::new();
        let how = Boot::New { id, cluster: cluster.clone() };
        let cap = if *reads == 0 { OLD } else { Levels::ALL }; // as an old program
        member.start(*reads, config().max_levels(cap), &how, network).expect("it starts");
        member
    };
    ids.zip(reads).map(start).collect()
}

fn wait_for_levels(members: &[Member], levels: Levels) {
    wait_for(&format!("level {levels}"), || {
        members.iter().all(|member| member.node().levels() == levels).then_some(())
    });
}

/// L1, L8: the status names the member that holds the levels back, and the state machines learn of the level upgrade
/// between two entries.
#[test]
fn levels_are_upgraded_when_the_last_member_reads_them() {
    let network = MemNetwork::new(1);
    let mut members = bootstrap(&founders(&["a", "b", "c"]), &[1, 2, 0], &network);
    members[0].node().propose("before").wait().expect("applied");
    let id = members[2].node().id();
    let named = |held: &[oarlock_raftnode::error::HeldBack]| {
        held.iter().any(|held| held.id == id && held.reads == Some(OLD))
    };
    wait_for("the old member to be named", || {
        named(&members[0].node().level_status().held_back_by).then_some(())
    });
    let refused = members[0].node().wait_machine_level(1, WAIT_TIMEOUT).expect_err("one is old");
    assert!(named(&refused.held_back_by), "{refused}");
    wait_for_levels(&members, OLD);

    members[2].stop();
    members[2].start(3, config(), &Boot::Restart, &network).expect("it starts");
    wait_for_levels(&members, Levels { library: LIBRARY, machine: 1 });
    members[0].node().wait_machine_level(1, Duration::ZERO).expect("it is in force");
    members[0].node().propose("after").wait().expect("applied");
    assert_eq!(members[0].calls(), ["level 0", "before", "level 1", "after"], "in this order");
    assert_eq!(members[0].node().level_status().held_back_by, [], "as much as it reads itself");
}

/// L1: an operator caps the levels, so that a downgrade stays possible.
#[test]
fn one_member_with_a_cap_holds_the_levels_back() {
    let network = MemNetwork::new(2);
    let mut members = bootstrap(&founders(&["a", "b"]), &[2, 0], &network);
    members[1].stop();
    let capped = config().max_levels(Levels::new(FLOOR, 1));
    members[1].start(2, capped.clone(), &Boot::Restart, &network).expect("it starts");
    wait_for_levels(&members, Levels::new(FLOOR, 1));
    let status = members[1].node().level_status();
    assert_eq!(status.reads, Levels::new(FLOOR, 1), "what it says");
    members[1].stop();
    members[1].start(2, config(), &Boot::Restart, &network).expect("it starts");
    wait_for_levels(&members, Levels { library: LIBRARY, machine: 2 });
    members[1].stop();
    members[1].start(2, capped, &Boot::Restart, &network).expect("a cap that comes too late");
    members[1].node().propose("x").wait().expect("it takes part");
}

/// L4, L8: with a snapshot of the level, and with entries alone.
#[test]
fn a_version_that_does_not_read_the_level_does_not_start() {
    let network = MemNetwork::new(3);
    let mut members = bootstrap(&founders(&["a"]), &[2], &network);
    wait_for_levels(&members, Levels { library: LIBRARY, machine: 2 });
    members[0].stop();

    for snapshot in [false, true] {
        let config = config().snapshot_count(if snapshot { 1 } else { 1000 });
        let refused = members[0].start(1, config.clone(), &Boot::Restart, &network);
        let Err(StartError::Level { needed, reads }) = refused else {
            panic!("it started on what it cannot read")
        };
        assert_eq!(
            (needed.to_string(), reads.to_string()),
            (format!("{LIBRARY}.2"), format!("{LIBRARY}.1"))
        );

        members[0].start(2, config, &Boot::Restart, &network).expect("it reads it");
        members[0].node().propose("x").wait().expect("applied");
        if snapshot {
            let node = members[0].node();
            wait_for("a snapshot", || (node.status().snapshot_index > 0).then_some(()));
        }
        members[0].stop();
    }

    members[0].start(2, config(), &Boot::Restart, &network).expect("it reads it");
    let calls = members[0].calls();
    assert_eq!(calls[..2], ["level 2", "restored"], "the level comes before what is written in it");
}

/// L7: members that join the rescued one must be able to read its log.
#[test]
fn a_rescue_keeps_the_levels_of_its_log() {
    let network = MemNetwork::new(7);
    let mut members = bootstrap(&founders(&["a", "b"]), &[2, 2], &network);
    let levels = Levels { library: LIBRARY, machine: 2 };
    wait_for_levels(&members, levels);
    for member in members.iter_mut() {
        member.stop();
    }
    let alone = Standalone::new(UncommittedTail::Keep);
    let survivor = &mut members[0];
    let recovered = boot(&mut survivor.store, &survivor.snapshots, &Boot::Standalone(alone));
    let recovered = recovered.expect("it can be rescued");
    assert_eq!(recovered.levels(), levels, "the levels of the entries that it keeps");
}

/// L6: founders at different levels refuse each other.
#[test]
fn founders_begin_at_their_level_and_refuse_others() {
    let network = MemNetwork::new(4);
    let plain = founders(&["a", "b", "c"]);
    let at = |machine| plain.clone().bootstrapped_at(Levels { library: 1, machine });
    let ids: Vec<u64> = plain.members().map(|member| member.id).collect();
    let mut members: Vec<Member> = (0..3).map(|_| Member::new()).collect();
    for (place, machine) in [(0, 1), (1, 1), (2, 2)] {
        let how = Boot::New { id: ids[place], cluster: at(machine) };
        members[place].start(2, config(), &how, &network).expect("it starts");
    }
    members[0].node().propose("x").wait().expect("two of three agree");
    let calls = members[0].calls();
    assert_eq!(calls[..2], ["level 0", "level 1"], "from the bootstrap entries on");
    let refused = wait_for("the third to be refused", || {
        // The third member may query the others, and end, before any of them dials it.
        let end = members[2].node().end().map(|end| end.to_string());
        let links = members.iter().flat_map(|member| member.node().status().links);
        end.or_else(|| links.filter_map(|link| link.refused).map(|refused| refused.reason).next())
    });
    assert!(refused.contains("cluster"), "{refused}");
    assert_eq!(
        members[2].node().vitals().commit,
        4,
        "what it bootstrapped alone: three members, a level"
    );

    let mut wrong = Member::new();
    let how = Boot::New {
        id: ids[0],
        cluster: plain.bootstrapped_at(Levels { library: 99, machine: 0 }),
    };
    let refused = boot(&mut wrong.store, &wrong.snapshots, &how);
    assert!(matches!(refused, Err(BootError::Founders(_))), "{refused:?}");
}

/// Members that are not connected yet do not hold back the level at which the cluster is bootstrapped.
#[test]
fn a_level_that_is_in_the_log_is_waited_for() {
    let cluster = founders(&["a", "b"]).bootstrapped_at(Levels::new(1, 1));
    let id = cluster.members().next().expect("listed").id;
    let (mut store, snapshots) = (MemStore::new(), MemSnapshots::new());
    let recovered = boot(&mut store, &snapshots, &Boot::New { id, cluster }).expect("it boots");
    let transport = Arc::new(MemNetwork::new(6).endpoint(recovered.identity()));
    let builder = NodeBuilder::new(config(), recovered, Box::new(store), Arc::new(snapshots));
    let (node, mut queue) =
        builder.machine_level(1).start_handoff::<(), _>(0, |_| Ok(transport)).expect("it starts");

    wait_for("the founders to be applied, and the level not yet", || {
        let mut apply = queue.recv_timeout(Duration::from_millis(5)).expect("it runs");
        while let Some(step) = apply.step() {
            if matches!(step, Step::Members(cluster) if cluster.members().len() == 2) {
                wait_for("the founders", || node.cluster().members().nth(1).map(drop));
                let late = node.wait_machine_level(1, Duration::ZERO).expect_err("not applied");
                assert_eq!(late.held_back_by, []);
                return Some(());
            }
        }
        apply.done();
        None
    });
}

/// L4, for a log that a newer version of this library wrote.
#[test]
fn a_log_of_a_later_library_level_is_refused_and_both_levels_are_named() {
    let mut member = Member::new();
    let cluster = founders(&["a"]);
    let id = cluster.members().next().expect("one").id;
    boot(&mut member.store, &member.snapshots, &Boot::New { id, cluster }).expect("it boots");
    let data = Payload::Levels(Levels { library: 77, machine: 0 }).encode();
    let entries = [convert::entry(2, 1, EntryType::EntryNormal, data)];
    let hard_state = Some(HardState { term: 1, commit: 1, ..HardState::default() });
    let batch = LogBatch { entries: &entries, hard_state, ..LogBatch::default() };
    member.store.append(&batch).expect("it continues the log");
    let refused = boot(&mut member.store, &member.snapshots, &Boot::Restart).expect_err("newer");
    assert!(
        matches!(refused, BootError::Level { index: 2, needed: 77, reads: LIBRARY }),
        "{refused:?}"
    );
}

/// L8, for an apply loop of the user's own: the level is that of the current step.
#[test]
fn a_loop_of_ones_own_sees_the_level_of_each_step() {
    fn pull(queue: &mut ApplyQueue<()>, seen: &mut Vec<(String, u32)>) {
        let mut apply = queue.recv_timeout(Duration::from_millis(5)).expect("it runs");
        while let Some(step) = apply.step() {
            let what = match &step {
                Step::Command(command) => String::from_utf8_lossy(&command.data).into_owned(),
                Step::Snapshot { .. } => "snapshot".into(),
                Step::Members(_) => continue,
            };
            seen.push((what, apply.machine_level()));
        }
        apply.done();
    }

    let network = MemNetwork::new(5);
    let (mut store, snapshots) = (MemStore::new(), MemSnapshots::new());
    let cluster = founders(&["a"]);
    let id = cluster.members().next().expect("one").id;
    let recovered = boot(&mut store, &snapshots, &Boot::New { id, cluster }).expect("it boots");
    let transport = Arc::new(network.endpoint(recovered.identity()));

    // No time passes by itself, so the test says when the levels are upgraded.
    let config = config().heartbeat_interval(Duration::ZERO);
    let (node, mut queue) =
        NodeBuilder::new(config, recovered, Box::new(store), Arc::new(snapshots))
            .machine_level(4)
            .start_handoff::<(), _>(0, |handler| {
                transport.start(handler);
                Ok(transport)
            })
            .expect("it starts");

    let mut seen = Vec::new();
    let _old = node.propose("old");
    wait_for("the first command", || {
        pull(&mut queue, &mut seen);
        node.campaign(); // has an effect once the bootstrap entry is applied
        (seen.len() == 1).then_some(())
    });

    wait_for("the level upgrade", || {
        node.advance_ticks(1);
        pull(&mut queue, &mut seen);
        (queue.machine_level() == 4).then_some(())
    });

    let _new = node.propose("new");
    wait_for("the second command", || {
        pull(&mut queue, &mut seen);
        (seen.len() == 2).then_some(())
    });

    assert_eq!(seen, [("old".to_owned(), 0), ("new".to_owned(), 4)]);
    drop(queue);
    let _ = node.shutdown();
}

/// Starts a founder that allows all levels, and a joiner with this configuration that it has added as a future voter.
fn joined_with(joiner_config: Config, network: &MemNetwork) -> (Member, Member) {
    let cluster = founders(&["a"]);
    let id = cluster.members().next().expect("one").id;
    let (mut founder, mut joiner) = (Member::new(), Member::new());
    let all = config();
    founder.start(0, all, &Boot::New { id, cluster }, network).expect("it starts");
    let member = oarlock_raftnode::membership::Member::joining(["http://127.0.0.1:99"], 1);
    let id = member.id;
    let cluster = Cluster::clone(&founder.node().add_voter(member).wait().expect("added"));
    assert_ne!(cluster.levels(), Levels::ZERO);
    joiner.start(0, joiner_config, &Boot::Join { id, cluster }, network).expect("it starts");
    (founder, joiner)
}

#[test]
fn a_joiner_without_a_cap_starts_at_the_levels_of_its_cluster() {
    let (founder, joiner) = joined_with(config(), &MemNetwork::new(1));
    joiner.node().until_voter(joiner.node().id(), WAIT_TIMEOUT).wait().expect("it becomes a voter");
    assert_eq!(joiner.node().level_status().reads, founder.node().levels());
}

#[test]
fn a_joiner_that_is_capped_below_its_cluster_is_refused_with_advice_on_both_sides() {
    let (founder, joiner) =
        joined_with(config().max_levels(Levels::new(FLOOR, 0)), &MemNetwork::new(1));
    for member in [&founder, &joiner] {
        let links = || member.node().status().links.into_iter();
        let refused = wait_for("a refusal", || links().find_map(|link| link.refused));
        assert!(refused.reason.contains("Config::max_levels"), "{refused:?}");
    }
}
