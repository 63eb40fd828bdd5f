//! A sole founder on `NodeBuilder` listens before its first election (M9).

use std::assert_matches;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, Unwelcome, boot_or_restart, bootstrap_from_backup};
use oarlock_raftnode::error::{NodeError, StartError};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Handler, MemNetwork, PeerInfo, Refusal};
use oarlock_raftnode::wire::Hello;
use oarlock_raftnode::{NodeBuilder, NodeHandle};

use crate::support::{Journal, WAIT_TIMEOUT, config, founders, wait_for};

const HOUR: Duration = Duration::from_hours(1);

/// The disk of member 1.
#[derive(Default)]
struct Disk {
    log: MemStore,
    snapshots: MemSnapshots,
    dir: Option<PathBuf>,
}

struct Founder {
    node: NodeHandle<usize>,
    handler: Arc<dyn Handler>,
}

impl Disk {
    fn start(&mut self, founders_count: u64, delay: Duration) -> Founder {
        self.try_start(founders_count, delay).expect("it starts")
    }

    fn try_start(&mut self, founders_count: u64, delay: Duration) -> Result<Founder, StartError> {
        let first = Boot::New { id: 1, cluster: founders(founders_count) };
        let recovered = boot_or_restart(&mut self.log, &self.snapshots, &first).expect("it boots");
        let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));

        let config = config().election_ticks(5).founding_delay(delay);
        let (log, snapshots) = (Box::new(self.log.clone()), Arc::new(self.snapshots.clone()));
        let mut handler = None;
        let mut builder = NodeBuilder::new(config, recovered, log, snapshots);
        if let Some(dir) = &self.dir {
            builder = builder.data_dir(dir);
        }
        let node = builder.start(Journal::default(), |given| {
            handler = Some(given);
            Ok(transport)
        })?;
        Ok(Founder { node, handler: handler.expect("it has connected") })
    }
}

impl Founder {
    /// Asks for an election in every way, and checks that there is none.
    fn check_that_it_listens(&self, when: &str) {
        wait_for("its first entry", || (self.node.vitals().applied > 0).then_some(()));
        self.node.campaign();
        self.node.advance_ticks(100);

        let status = self.node.request_status().wait().expect("it runs");
        assert_eq!((status.term, status.leader), (1, 0), "M9: {when}");
        assert_eq!(self.handler.members(), None, "M9: {when}");
    }

    fn own_peer(&self) -> PeerInfo {
        PeerInfo::new(2, self.node.cluster().id())
    }

    fn objection(&self) -> Unwelcome {
        let end = self.node.until_end().wait_timeout(WAIT_TIMEOUT).expect("M9: it goes on");
        match end.expect("it ends").error() {
            Some(NodeError::Unwelcome(reason)) => reason.clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_sole_founder_that_is_dialled_answers_nothing_and_listens_again_at_its_next_start() {
    let mut disk = Disk::default();
    let founder = disk.start(1, HOUR);
    let write = founder.node.propose("new");
    let read = founder.node.read_index();
    founder.check_that_it_listens("at its first start");

    assert_eq!(founder.handler.admit(&founder.own_peer()), Err(Refusal::Busy));
    assert_eq!(founder.objection(), Unwelcome::AlreadyBootstrapped { id: 1 });
    assert_matches!((write.wait(), read.wait()), (Err(_), Err(_)));

    // Its cluster has replaced it meanwhile, and expects the successor here.
    let founder = disk.start(1, HOUR);
    founder.check_that_it_listens("after a refusal");
    founder.handler.misdirected(&founder.own_peer(), 7);
    assert_matches!(founder.objection(), Unwelcome::Dialled { expected: 7, .. });
}

#[test]
fn a_sole_founder_listens_at_each_start_until_its_log_shows_an_election() {
    let mut disk = Disk::default();
    let killed = disk.start(1, HOUR);
    killed.check_that_it_listens("at its first start");

    let mut disk = Disk { log: disk.log.crash(), ..Disk::default() };
    disk.start(1, HOUR).check_that_it_listens("after a kill");

    let (delay, begun) = (Duration::from_millis(300), Instant::now());
    let founder = disk.start(1, delay);
    founder.node.propose("first").wait().expect("a proposal waits for the election");
    assert!(begun.elapsed() >= delay, "M9: it has answered after {:?}", begun.elapsed());
    founder.node.shutdown();

    let founder = disk.start(1, HOUR);
    founder.node.propose("second").wait().expect("its log shows an election");
    founder.node.snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
    founder.node.shutdown();

    disk.start(1, HOUR).node.propose("third").wait().expect("its snapshot shows an election");
}

#[test]
fn a_founder_of_several_admits_the_others_at_once() {
    let founder = Disk::default().start(3, HOUR);
    let mut peer = founder.own_peer();
    peer.hello =
        Hello { library_level: oarlock_raftnode::levels::LIBRARY, ..Default::default() }.encode();
    assert_eq!(founder.handler.admit(&peer), Ok(()));
}

#[test]
fn a_member_that_was_restored_alone_yields_only_to_an_earlier_restore() {
    let mut disk = Disk::default();
    let mut backup = Vec::from("one line\n");
    bootstrap_from_backup(&mut disk.log, &disk.snapshots, 1, &founders(1), &mut backup)
        .expect("restored");
    let founder = disk.start(1, HOUR);

    let of_the_lost_cluster = PeerInfo::new(2, founders(1).id());
    founder.handler.misdirected(&of_the_lost_cluster, 1);
    founder.check_that_it_listens("beside the cluster that it replaces");

    assert_eq!(founder.handler.admit(&founder.own_peer()), Err(Refusal::Busy));
    assert_eq!(founder.objection(), Unwelcome::AlreadyBootstrapped { id: 1 });
}

#[test]
fn a_joiner_that_starts_before_its_addition_does_not_end_the_founder() {
    let founder = Disk::default().start(1, HOUR);
    let mut joiner = founder.own_peer();
    joiner.hello = Hello { directory_id: 7, reads_questions: true, ..Hello::default() }.encode();

    assert_eq!(founder.handler.admit(&joiner), Err(Refusal::Busy));
    founder.check_that_it_listens("beside a joiner");
}

#[test]
fn a_founder_whose_earlier_directory_a_peer_remembers_does_not_start_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut disk = Disk { dir: Some(dir.path().into()), ..Disk::default() };
    let founder = disk.start(1, HOUR);
    let mut peer = founder.own_peer();
    peer.hello =
        Hello { directory_id: 7, last_index: 9, receiver_directory_id: 8, ..Hello::default() }
            .encode();

    assert_eq!(founder.handler.admit(&peer), Err(Refusal::Busy));
    assert_eq!(founder.objection(), Unwelcome::AlreadyBootstrapped { id: 1 });
    assert_matches!(disk.try_start(1, HOUR).err(), Some(StartError::Duplicate { .. }), "M9");
}
