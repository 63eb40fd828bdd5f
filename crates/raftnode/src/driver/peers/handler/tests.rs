use oarlock_core::bootstrap::{Boot, boot};
use oarlock_core::driver::SecretState;
use oarlock_core::{Config, NoObserver};
use oarlock_logstore::{MemSnapshots, MemStore};
use oarlock_membership::{Change, Levels, Member};
use oarlock_wire::Secret;
use oarlock_wire::levels::{FLOOR, LIBRARY, LevelGate, LevelUpgrades};

use super::*;
use crate::driver::state::NodeOptions;

/// The handler of a leader of three.
fn handler() -> (PeerHandler, u64) {
    let list = [("a", ["http://h1:1"]), ("b", ["http://h2:1"]), ("c", ["http://h3:1"])];
    let cluster = Cluster::from_initial("t", &list).expect("valid");
    let [id, peer] = ["a", "b"].map(|name| cluster.member_by_name(name).expect("listed").id);
    let mut log = MemStore::new();
    let snapshots = MemSnapshots::new();
    let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("it boots");

    let snapshots = Arc::new(snapshots);
    let observer = Arc::new(NoObserver);
    let gate = LevelGate::new(Levels::ZERO, LevelUpgrades::default());
    let options = NodeOptions::default();
    let shared =
        NodeState::new(Config::new(), &recovered, snapshots, observer, gate, options, None)
            .expect("no directory is marked");
    (PeerHandler::new(Arc::new(shared)), peer)
}

fn current_hello() -> Hello {
    Hello { library_level: LIBRARY, ..Hello::default() }
}

#[test]
fn a_peer_below_the_floor_is_refused_with_the_ways_out() {
    let (handler, peer) = handler();
    let greet = |library_level| {
        let mut info = PeerInfo::new(peer, 1);
        info.hello = Hello { library_level, ..Hello::default() }.encode();
        handler.admit(&info)
    };

    let refused = greet(FLOOR - 1).expect_err("L10").to_string();
    assert!(refused.contains("up to level 6.0, and none runs below 7.0"), "{refused}");
    assert!(refused.contains("through that commit, or stop all members"), "{refused}");
    greet(FLOOR).expect("it reads the floor");
}

/// Whether the handler takes a message, a batch and a snapshot of `peer` for what they are: garbage.
fn reads_what_arrives(handler: &PeerHandler, peer: u64) -> [bool; 3] {
    let garbage = || Bytes::from_static(b"\xff");
    let single = handler.receive(peer, Lane::Append, garbage(), Vec::new());
    let batch = handler.receive_many(peer, Lane::Append, vec![(garbage(), Vec::new())]);
    let snapshot = handler.receive_snapshot(peer, garbage(), 0, &mut std::io::empty());

    let errors = [format!("{single:?}"), format!("{batch:?}"), format!("{snapshot:?}")];
    errors.map(|error| !error.contains("was not admitted"))
}

#[test]
fn only_a_peer_that_was_admitted_last_is_heard() {
    let (handler, peer) = handler();
    let greet = |id, hello: Hello| {
        let mut info = PeerInfo::new(id, 1);
        info.hello = hello.encode();
        handler.admit(&info)
    };
    assert_eq!(reads_what_arrives(&handler, peer), [false; 3], "M1: before any handshake");

    greet(peer ^ 1, current_hello()).expect("another peer");
    greet(peer, Hello::default()).expect_err("an empty hello");
    assert_eq!(reads_what_arrives(&handler, peer), [false; 3], "M1: before its own handshake");

    greet(peer, Hello { directory_id: 1, ..current_hello() }).expect("its first directory");
    assert_eq!(reads_what_arrives(&handler, peer), [true; 3]);

    handler.shared.publish(|published| published.directory_ids = BTreeMap::from([(peer, 1)]));
    greet(peer, Hello { directory_id: 2, ..current_hello() }).expect_err("it was wiped");
    assert_eq!(reads_what_arrives(&handler, peer), [false; 3], "M1: after a refusal");
}

/// Field 20 of a hello, byte for byte.
#[test]
fn a_hello_with_another_limit_of_learners_is_refused_by_name() {
    let (handler, peer) = handler();
    let greet = |hello: &'static [u8]| {
        let mut info = PeerInfo::new(peer, 1);
        info.hello = [&current_hello().encode()[..], hello].concat().into();
        handler.admit(&info)
    };
    let four_learners = b"\xa0\x01\x04";
    let one_learner = b"\xa0\x01\x01";

    let refused = greet(four_learners).expect_err("L12").to_string();
    assert!(refused.contains("max_learners is 4 on the refused member, and 1"), "{refused}");
    greet(one_learner).expect("the same limit");
    assert_eq!(Hello::decode(handler.hello(peer)).expect("a hello").max_learners, Some(1));
}

#[test]
fn a_node_without_a_history_id_hears_of_a_hello_that_shows_no_loss() {
    for is_settled in [false, true] {
        let (handler, peer) = handler();
        handler.shared.publish(|published| published.history.is_settled = is_settled);
        handler.compare_logs(peer, &Hello::default());
        assert_eq!(handler.shared.inbox.has_reports(), !is_settled, "M19");
    }
}

/// Each of the peer's connections sends the end of its log at the time when it was dialled.
#[test]
fn a_log_that_has_grown_since_its_hello_is_no_older_copy() {
    let (handler, peer) = handler();
    let acknowledged = |index| {
        handler.shared.publish(|published| published.matched = [(peer, index)].into());
    };
    let greet = |start_nonce, last_index| {
        let mut info = PeerInfo::new(peer, 1);
        info.hello = Hello { last_index, start_nonce, ..current_hello() }.encode();
        handler.admit(&info)
    };
    acknowledged(100);
    greet(1, 100).expect("it holds everything");
    acknowledged(110);
    greet(1, 100).expect("the same start, dialled before it acknowledged more");
    let older = greet(2, 100).expect_err("it started from an older copy");
    assert!(older.to_string().contains("it had acknowledged 110"), "{older}");
    greet(2, 100).expect_err("it does not get better by asking again");
    greet(2, 110).expect("but whoever holds it all is welcome");
}
/// A partitioned leader remembers entries that the member acknowledged, and that a later leader has replaced. If
/// the two remaining members refused each other for that, neither could ever lead.
#[test]
fn what_a_later_leader_has_replaced_is_not_missed() {
    let (handler, peer) = handler();
    handler.shared.publish(|published| {
        (published.matched, published.matched_term) = ([(peer, 100)].into(), 4);
        published.vitals.commit = 90;
    });
    let greet = |start_nonce, term, last_index| {
        let mut info = PeerInfo::new(peer, 1);
        info.hello = Hello { term, last_index, start_nonce, ..current_hello() }.encode();
        handler.admit(&info)
    };
    greet(1, 4, 95).expect_err("in the same term no other leader has replaced anything");
    greet(2, 5, 89).expect_err("what is committed is never replaced");
    greet(3, 5, 95).expect("it has followed another leader since");
}

const SECRET: Secret = Secret::new(0x1122_3344_5566_7788, 0x0102_0304_0506_0708);
const WRONG: Secret = Secret::new(1, 2);

fn handler_with(secret: SecretState) -> (PeerHandler, u64) {
    let (handler, peer) = handler();
    handler.shared.publish(|published| published.secret = secret);
    (handler, peer)
}

/// A peer that has dialled without a certificate.
fn anonymous(id: u64, hello: &Hello) -> PeerInfo {
    let mut info = PeerInfo::new(id, 1);
    info.hello = hello.encode();
    info.urls = vec!["http://outsider:1".into()];
    info.is_anonymous = true;
    info
}

fn showing(secret: Option<Secret>) -> Hello {
    Hello { secret, ..current_hello() }
}

fn shown_to(handler: &PeerHandler, peer: u64) -> Option<Secret> {
    Hello::decode(handler.hello(peer)).expect("a hello").secret
}

#[test]
fn an_anonymous_peer_without_the_secret_is_refused_and_leaves_no_trace() {
    let (handler, peer) = handler_with(SecretState::Committed(SECRET));
    for secret in [None, Some(WRONG)] {
        let refused = handler.admit(&anonymous(peer, &showing(secret)));
        assert_eq!(refused, Err(Refusal::NoSecret), "M27");
    }

    let old = Hello { library_level: FLOOR, ..Hello::default() };
    let refused = handler.admit(&anonymous(peer, &old)).expect_err("M27").to_string();
    assert!(refused.contains("at level 8.0, the member reads up to 7.0"), "L2: {refused}");

    assert!(handler.unlisted.lock().is_empty(), "M27: its URLs are dialled");
    assert_eq!(handler.shared.gate.lock().reads(peer), None, "M27: its levels are recorded");
    assert!(!handler.shared.inbox.has_reports(), "M27: its log is compared");
    assert_eq!(reads_what_arrives(&handler, peer), [false; 3]);
}

#[test]
fn refused_outsiders_leave_room_for_the_echo_of_a_member() {
    let (handler, peer) = handler();
    for outsider in 1..1000 {
        handler.admit(&anonymous(outsider, &Hello::default())).expect_err("it reads no level");
    }

    handler.admit(&anonymous(peer, &showing(Some(SECRET)))).expect("a member");
    assert_eq!(shown_to(&handler, peer), Some(SECRET), "M27");
}

#[test]
fn the_secret_or_a_certificate_admits_a_peer_and_an_outsider_does_not_end_that() {
    let (handler, peer) = handler_with(SecretState::Committed(SECRET));
    let mut verified = anonymous(peer ^ 1, &showing(None));
    verified.is_anonymous = false;
    handler.admit(&verified).expect("M27: a CA vouches for it");
    handler.admit(&anonymous(peer, &showing(Some(SECRET)))).expect("M27: it has the secret");

    handler.admit(&anonymous(peer, &showing(None))).expect_err("another process with its id");
    assert_eq!(reads_what_arrives(&handler, peer), [true; 3], "M27");
}

#[test]
fn a_removed_member_is_told_so_without_the_secret() {
    let (handler, peer) = handler_with(SecretState::Committed(SECRET));
    handler.shared.publish(|published| published.removed = [peer].into());
    assert_eq!(handler.admit(&anonymous(peer, &showing(None))), Err(Refusal::Removed), "M27");
}

#[test]
fn a_start_that_was_admitted_before_the_upgrade_needs_no_secret() {
    let (handler, peer) = handler();
    let start = |start_nonce| anonymous(peer, &Hello { start_nonce, ..current_hello() });
    handler.admit(&start(5)).expect("nothing is demanded yet");

    handler.shared.publish(|published| published.secret = SecretState::Committed(SECRET));
    assert_eq!(handler.admit(&start(5)), Ok(()), "M27");
    assert_eq!(handler.admit(&start(6)), Err(Refusal::NoSecret), "M27: another start");
}

#[test]
fn a_member_echoes_a_secret_only_to_its_sender_and_does_not_demand_it() {
    let (handler, peer) = handler_with(SecretState::Open { tentative: Some(WRONG) });
    handler.admit(&anonymous(peer, &showing(Some(SECRET)))).expect("nothing is demanded");

    assert_eq!(shown_to(&handler, peer), Some(SECRET), "M27: the echo");
    assert_eq!(shown_to(&handler, peer ^ 1), Some(WRONG), "M27: that of its own log");
    handler.admit(&anonymous(peer ^ 1, &showing(None))).expect("M27: an echo is not demanded");
}

#[test]
fn a_joiner_admits_only_a_secret_that_fits_the_digest() {
    let digest = SecretState::Committed(SECRET).digest().expect("a digest");
    let (handler, peer) = handler_with(SecretState::Joining { tentative: None, digest });
    for secret in [None, Some(WRONG)] {
        let refused = handler.admit(&anonymous(peer, &showing(secret)));
        assert_eq!(refused, Err(Refusal::NoSecret), "M27");
    }
    assert_eq!(shown_to(&handler, peer), None);

    handler.admit(&anonymous(peer, &showing(Some(SECRET)))).expect("it fits");
    assert_eq!(shown_to(&handler, peer), Some(SECRET));
}

#[test]
fn only_a_sole_voter_that_leads_compares_its_log_with_that_of_an_outsider() {
    let (handler, peer) = handler_with(SecretState::Committed(SECRET));
    let id = handler.shared.id;
    let mut alone = Cluster::new(1);
    alone.apply(&Change::AddVoter(Member::new(id, ["http://h1:1"]))).expect("it is new");
    handler.shared.publish(|published| published.cluster = Arc::new(alone));

    for (leader, is_compared) in [(0, false), (id, true)] {
        handler.shared.publish(|published| published.vitals.leader = leader);
        handler.admit(&anonymous(peer, &showing(Some(WRONG)))).expect_err("another secret");
        assert_eq!(handler.shared.inbox.has_reports(), is_compared, "M27: leader {leader}");
    }
}
