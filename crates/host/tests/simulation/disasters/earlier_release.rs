//! The test sends the notes of a host that has no proofs, as hosts up to preview 6 do (H13).

use std::io::Read;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use oarlock_host::Awaited;
use oarlock_host::raftnode::transport::{FrameFault, Handler, Lane, PeerInfo, Refusal};
use parking_lot::Mutex;
use prost::Message;

use super::last_copies::{
    CHILD, assert_child_serves, awaited, delete, silence, skipped_by_host_3, with_key,
};
use super::site::Site;

const LEAVING_DELETED: u32 = 5;
const GONE: u32 = 6;
const NEEDED: u32 = 7;
const NOT_NEEDED: u32 = 8;

/// A row between two founders, as `src/peers/row.rs` defines it.
#[derive(Message)]
struct Row {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(message, optional, tag = "15")]
    note: Option<Note>,
}

#[derive(Message)]
struct Note {
    #[prost(uint32, tag = "1")]
    subject: u32,
    #[prost(fixed64, tag = "2")]
    cluster: u64,
}

/// Lets host 1 receive a note about group 1 from host 2.
fn send_note(site: &Site, cluster: u64, subject: u32) {
    let row = Row { group: 1, note: Some(Note { subject, cluster }) };
    let bundle = row.encode_length_delimited_to_vec().into();
    site.processes[&1].handler().receive(2, Lane::Message, bundle, Vec::new()).expect("a bundle");
}

/// Makes a host's hello deny that it reads proofs, and records the subjects of the notes that the host receives.
struct Listener {
    host: Arc<dyn Handler>,
    subjects: Mutex<Vec<u32>>,
}

impl Handler for Listener {
    fn hello(&self, peer: u64) -> Bytes {
        let reads_no_proofs = b"\x40\x00";
        [&self.host.hello(peer)[..], reads_no_proofs].concat().into()
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        self.host.admit(peer)
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        let mut rest = head.clone();
        while !rest.is_empty() {
            let row = Row::decode_length_delimited(&mut rest).expect("a row");
            self.subjects.lock().extend(row.note.map(|note| note.subject));
        }
        self.host.receive(from, lane, head, payloads)
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }
}

/// Restarts host 2 behind a listener.
fn listen(site: &mut Site) -> Arc<Listener> {
    site.start(2);
    let listener =
        Arc::new(Listener { host: site.processes[&2].handler(), subjects: Mutex::default() });
    let identity = site.identities[&2].clone();
    site.network.attach(identity, false, listener.clone(), Arc::new(Instant::now));
    site.steps(40);
    listener
}

/// What host 1 answers when the member on host 2 is about to leave.
fn answer(site: &mut Site, listener: &Listener, cluster: u64) -> u32 {
    listener.subjects.lock().clear();
    send_note(site, cluster, LEAVING_DELETED);
    site.steps(3);
    let mut subjects = std::mem::take(&mut *listener.subjects.lock()).into_iter();
    subjects.find(|subject| (GONE..=NOT_NEEDED).contains(subject)).expect("an answer")
}

fn cluster_id(site: &Site) -> u64 {
    site.node(1, 1).expect("it runs").cluster().id()
}

#[test]
fn a_removed_member_stays_while_a_host_of_an_earlier_release_needs_it() {
    let mut site = with_key(3, 3);
    let cluster = cluster_id(&site);
    site.stop(2);
    site.host(1).remove(1).expect("it exists");
    send_note(&site, cluster, NEEDED);
    site.steps(200);
    assert_eq!(awaited(&site, 1), [Awaited::EarlierRelease { hosts: vec![2] }], "(H13)");
    send_note(&site, cluster, NOT_NEEDED);
    site.until("it has left", |it| it.host(1).status().removals == 0);
}

#[test]
fn a_peer_of_an_earlier_release_is_needed_until_the_read_index_arrives() {
    let mut site = with_key(3, 3);
    let (cluster, listener) = (cluster_id(&site), listen(&mut site));
    site.stalled.insert(1);
    site.command(3, 1, &[7]);
    site.host(1).remove(1).expect("it exists");
    site.steps(40);
    assert_eq!(answer(&mut site, &listener, cluster), NEEDED, "(H13)");
    site.stalled.clear();
    site.until("it has left", |it| it.host(1).status().removals == 0);
    assert_eq!(answer(&mut site, &listener, cluster), GONE);
}

#[test]
fn a_parent_keeps_its_majority_for_a_silent_voter_of_an_earlier_release() {
    let mut site = with_key(3, 3);
    listen(&mut site);
    let mut site = skipped_by_host_3(site);
    site.start(1); // it remembers the release of host 2
    silence(&mut site, 1, CHILD);
    site.steps(40);
    delete(&mut site, 1);
    site.steps(200);
    let [for_voter, for_child] = [2, 1].map(|host| [Awaited::EarlierRelease { hosts: vec![host] }]);
    assert_eq!([awaited(&site, 1), awaited(&site, 3)], [for_voter, for_child], "(H13)");
    site.host(1).restart(CHILD).expect("it has stopped");
    assert_child_serves(&mut site, 3);
    site.until("both have left", |it| {
        [1, 3].iter().all(|host| it.host(*host).status().removals == 0)
    });
}
