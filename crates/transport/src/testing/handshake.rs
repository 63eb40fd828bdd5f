//! Checks that a transport asks `hello` and `admit`, and obeys the answers.

use std::io;

use super::member::{
    CLUSTER, Member, RECEIVER, SENDER, UNKNOWN_MEMBER, connected_pair, hello, pair,
};
use super::{Check, TransportFixture};
use crate::{PeerError, Refusal};

pub(super) fn checks<F: TransportFixture>() -> Vec<Check<F>> {
    vec![
        Check::new("invalid peers are refused", invalid_peers_are_refused),
        Check::new("an added peer is connected", an_added_peer_is_connected),
        Check::new("both sides see identity and hello", both_sides_see_identity_and_hello),
        Check::new(
            "a refused member is told and not heard",
            a_refused_member_is_told_and_not_heard,
        ),
        Check::new("a refused acceptor is sent nothing", a_refused_acceptor_is_sent_nothing),
        Check::new("snapshots need a handshake", snapshots_need_a_handshake),
        Check::new("another cluster is not heard", another_cluster_is_not_heard),
        Check::new("a restart needs a new handshake", a_restart_needs_a_new_handshake),
        Check::new("a removal needs a new handshake", a_removal_needs_a_new_handshake),
    ]
}

/// Checks that `member` was asked to admit `peer`, with the peer's present hello.
#[track_caller]
fn assert_introduced(member: &Member, peer: &Member) {
    let identity = &peer.identity;
    let hello = hello(identity.id, member.identity.id, peer.state().hello_version);
    let introduced = member.state().introduced.clone();
    let Some(info) = introduced.iter().find(|info| info.hello == hello) else {
        panic!("`admit` was not called with the present hello {hello:?}, but with {introduced:?}");
    };
    assert_eq!(
        (info.id, info.cluster, info.incarnation, &info.urls),
        (identity.id, identity.cluster, identity.incarnation, &identity.urls),
        "`admit` must get the peer's identity"
    );
}

fn invalid_peers_are_refused<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = pair(fixture);
    let (transport, urls) = (&sender.transport, &receiver.urls);
    assert_eq!(transport.add_peer(0, urls), Err(PeerError::ZeroId));
    assert_eq!(transport.add_peer(SENDER, urls), Err(PeerError::OwnId { id: SENDER }));
    assert_eq!(
        transport.update_peer(UNKNOWN_MEMBER, urls),
        Err(PeerError::Unknown { id: UNKNOWN_MEMBER })
    );
    transport.remove_peer(UNKNOWN_MEMBER);
    transport.stop();
    assert_eq!(transport.add_peer(RECEIVER, urls), Err(PeerError::Stopped));
}

fn an_added_peer_is_connected<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = pair(fixture);
    let active_since = || sender.transport.active_since(RECEIVER);
    assert_eq!(active_since(), None, "`active_since` of an unknown peer");
    sender.add(&receiver);
    sender.wait_for("`active_since`, without any envelope", || active_since().is_some());
    let since = active_since();
    sender.deliver(&receiver, "first");
    assert_eq!(active_since(), since, "`active_since` changed without an interruption");
}

fn both_sides_see_identity_and_hello<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    assert_introduced(&receiver, &sender);
    assert_introduced(&sender, &receiver);
}

fn a_refused_member_is_told_and_not_heard<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = pair(fixture);
    receiver.state().refuses_peers = Some(Refusal::UnknownMember);
    sender.add(&receiver);
    sender.assert_not_heard(&receiver, "although the receiver's `admit` refused");
    let refusal = (RECEIVER, Refusal::UnknownMember);
    sender.wait_for("a call of `refused`", || sender.state().refused_by.contains(&refusal));
    receiver.state().refuses_peers = None;
    sender.deliver(&receiver, "after the refusals");
}

fn a_refused_acceptor_is_sent_nothing<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = pair(fixture);
    sender.state().refuses_peers = Some(Refusal::rejected("it has lost its disk"));
    sender.add(&receiver);
    sender.wait_for("a call of the sender's `admit`", || !sender.state().introduced.is_empty());
    sender.assert_not_heard(&receiver, "although the sender's `admit` refused");
}

fn snapshots_need_a_handshake<F: TransportFixture>(fixture: &mut F) {
    for refusing in [RECEIVER, SENDER] {
        let (sender, receiver) = pair(fixture);
        let refusing = if refusing == SENDER { &sender } else { &receiver };
        refusing.state().refuses_peers = Some(Refusal::UnknownMember);
        sender.add(&receiver);
        let result = sender.send_snapshot(RECEIVER, 0, io::empty()).wait();
        let is_delivered = result.is_ok() || receiver.state().snapshots_begun > 0;
        assert!(!is_delivered, "a snapshot was delivered although `admit` refused");
    }
}

fn another_cluster_is_not_heard<F: TransportFixture>(fixture: &mut F) {
    let sender = Member::start(fixture, SENDER, CLUSTER);
    let receiver = Member::start(fixture, RECEIVER, CLUSTER + 1);
    sender.add(&receiver);
    sender.assert_not_heard(&receiver, "to another cluster");
    assert_eq!(receiver.state().introduced, [], "`admit` was asked about another cluster");
}

fn a_restart_needs_a_new_handshake<F: TransportFixture>(fixture: &mut F) {
    let (mut sender, mut receiver) = connected_pair(fixture);
    for (version, restarts, head) in
        [(1, RECEIVER, "to the new receiver"), (2, SENDER, "from the new sender")]
    {
        let (restarted, running) =
            if restarts == SENDER { (&mut sender, &receiver) } else { (&mut receiver, &sender) };
        restarted.transport.stop();
        running.state().hello_version = version;
        running.state().introduced.clear();
        *restarted = Member::start(fixture, restarts, CLUSTER);
        sender.add(&receiver);
        sender.deliver(&receiver, head);
        assert_introduced(&receiver, &sender);
        assert_introduced(&sender, &receiver);
    }
}

fn a_removal_needs_a_new_handshake<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    receiver.add(&sender);
    receiver.deliver(&sender, "back");
    receiver.state().refuses_peers = Some(Refusal::Removed);
    receiver.transport.remove_peer(SENDER);
    sender.assert_not_heard(&receiver, "from a removed peer");
    receiver.assert_not_heard(&sender, "to a removed peer");
    sender.wait_for("a call of `refused` on the removed member", || {
        sender.send_on_both_lanes(RECEIVER, "again");
        sender.state().refused_by.contains(&(RECEIVER, Refusal::Removed))
    });
}
