//! A member of preview 1 is refused, whichever side dials. Its greeting lacks the fields 13 and 14 (C5).

use std::net::TcpListener;

use bytes::Bytes;
use oarlock_transport::{QUERY_MEMBERS, Refusal, SnapshotSendError, TcpOptions, Transport};
use prost::Message;

use crate::common::content::begin_snapshot;
use crate::common::raw::{ANSWER, Greeting, REFUSAL, Raw, WELCOME, code, purpose};
use crate::common::{BOUND, CLUSTER, Event, Recorder, tcp_member};

fn preview_1(purpose: u32, from: u64, to: u64) -> Greeting {
    Greeting { purpose, cluster: CLUSTER, from, to, ..Greeting::default() }
}

#[track_caller]
fn assert_names_both_ways(reason: &str) {
    assert!(reason.contains("4602a063") && reason.contains("stop all members"), "{reason}");
}

/// The owner has neither judged the old peer, nor been given a refusal that could stop it.
#[track_caller]
fn assert_owner_is_undisturbed(owner: &Recorder) {
    let events = owner.events();
    assert!(events.iter().all(|event| *event == Event::Unreachable(2)), "{events:?}");
}

#[test]
fn a_dialler_of_preview_1_is_refused_and_admitted_after_its_upgrade() {
    let (one, owner) = tcp_member(1, TcpOptions::new());
    let address = one.local_addrs()[0];

    for purpose in [purpose::MESSAGE, purpose::APPEND, purpose::SNAPSHOT] {
        let refusal = Raw::greet(address, &preview_1(purpose, 2, 1)).refusal();
        assert_eq!(refusal.code, code::PROTOCOL, "{refusal:?}");
        assert_names_both_ways(&refusal.reason);
    }
    assert_owner_is_undisturbed(&owner);

    let upgraded = Greeting { resumes_snapshots: true, ..preview_1(purpose::MESSAGE, 2, 1) };
    let (kind, head) = Raw::greet(address, &upgraded).next_answer();
    assert_eq!(kind, WELCOME);
    let welcome = Greeting::decode(&head[..]).expect("a greeting");
    assert!(welcome.resumes_snapshots, "{welcome:?}");
}

#[test]
fn an_acceptor_of_preview_1_gets_neither_a_lane_nor_a_snapshot() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let (one, owner) = tcp_member(1, TcpOptions::new().handshake_timeout(BOUND));
    one.add_peer(2, &[url]).expect("a good url");

    for purpose in [purpose::MESSAGE, purpose::APPEND] {
        let (kind, head) = Raw::accept(&listener, &preview_1(purpose, 2, 1)).next();
        assert_eq!(kind, REFUSAL, "expected a refusal");
        assert_names_both_ways(&Refusal::decode(&head).to_string());
    }

    let snapshot = begin_snapshot(&one, 5, &b"five."[..]);
    let _raw = Raw::accept(&listener, &preview_1(purpose::SNAPSHOT, 2, 1));
    match snapshot.get() {
        Err(SnapshotSendError::Refused(Refusal::Protocol { reason })) => {
            assert_names_both_ways(&reason);
        }
        other => panic!("{other:?}"),
    }
    assert_owner_is_undisturbed(&owner);
}

/// The greeting of a query has these fields in no release.
#[test]
fn a_query_is_answered_without_the_abilities_of_a_member() {
    let (one, owner) = tcp_member(1, TcpOptions::new());
    *owner.members.lock() = Some(Bytes::from_static(b"1 and 2"));
    let query =
        Greeting { purpose: purpose::QUERY, query: QUERY_MEMBERS.into(), ..Greeting::default() };

    let answer = Raw::greet(one.local_addrs()[0], &query).next_answer();
    assert_eq!(answer, (ANSWER, b"1 and 2".to_vec()));
}
