//! Version 1 of the host's record and of its hello, byte for byte.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host::grouplog::{LogBatch, LogStore};
use oarlock_host::raftnode::membership::{Change, Cluster, Member};
use oarlock_host::raftnode::transport::{MemNetwork, PeerInfo, Refusal};
use oarlock_host::{Error, ManualHost};

use crate::support::{Lists, Sites, log_options};

/// The record of host 1 after its third start. It knows the fifth start of host 2, and is removing member 1 of group 9.
const RECORD: &[u8] = include_bytes!("../golden/record-1.bin");
/// The hello of host 2 in its sixth start, as previews 3 to 6 send it. It knows the third start of host 1.
const HELLO: &[u8] = include_bytes!("../golden/hello-1.bin");
/// Field 8, which every later release adds to its hello.
const READS_PROOFS: &[u8] = b"\x40\x01";

fn plant(sites: &Sites, record: Vec<u8>) {
    let mut store = log_options()
        .create(sites.path(1).join("log"))
        .expect("empty")
        .create_group(0, 1)
        .expect("new");
    store
        .append(&LogBatch { metadata: Some(record.into()), ..LogBatch::default() })
        .expect("no fault");
}

#[test]
fn version_1_of_record_hello_and_cluster_ids_is_understood() {
    let sites = Sites::new(2);
    plant(&sites, RECORD.to_vec());
    let connect = |identity| Arc::new(MemNetwork::new(1).endpoint(identity));
    let process =
        sites.builder(1).start_manual(sites.lists(1), Instant::now, connect).expect("it starts");
    assert_matches!(process.host().group(9), Err(Error::Removed { group: 9 }));

    let own = process.handler().hello(2);
    let nonce_field = 15..24;
    assert_eq!(own[..nonce_field.start], *b"\x08\x01\x12\x14\x09birth-01\x10\x04");
    assert_eq!(
        own[nonce_field.end..],
        *b"\x1a\x14\x09birth-02\x10\x05\x19nonce-05\x22\x10nonce-03nonce-02\x40\x01"
    );

    let mut peer = PeerInfo::new(2, 0);
    peer.hello = [HELLO, READS_PROOFS].concat().into();
    process.handler().admit(&peer).expect("it continues the start that is known");
    assert_eq!(
        process.host().create(7, [1, 2]).expect("it is bootstrapped").cluster().id(),
        0x8a19_fa0f_7c70_0461
    );
}

/// Host 1 after its third start, and what it answers to a hello of host 2.
fn greeted(sites: &Sites, record: &[u8], hello: &[u8]) -> (ManualHost<Lists>, Result<(), Refusal>) {
    plant(sites, record.to_vec());
    let connect = |identity| Arc::new(MemNetwork::new(1).endpoint(identity));
    let process =
        sites.builder(1).start_manual(sites.lists(1), Instant::now, connect).expect("it starts");

    let mut peer = PeerInfo::new(2, 0);
    peer.hello = hello.to_vec().into();
    let answer = process.handler().admit(&peer);
    (process, answer)
}

#[test]
fn a_host_without_proofs_is_refused_and_ends_no_host() {
    let sites = Sites::new(2);
    let (process, answer) = greeted(&sites, RECORD, HELLO);

    let refusal = answer.expect_err("it reads no proofs (H13)");
    let reason = refusal.to_string();
    assert!(reason.contains("4602a063") && reason.contains("stop all hosts"), "{reason}");

    // The refused host handles the refusal as this one does.
    process.handler().refused(2, &refusal);
    assert_matches!(process.host().wait_failure(Duration::ZERO), None);
    let mut upgraded = PeerInfo::new(2, 0);
    upgraded.hello = [HELLO, READS_PROOFS].concat().into();
    assert_eq!(process.handler().admit(&upgraded), Ok(()));
}

#[test]
fn a_lost_host_without_proofs_is_told_that_it_is_lost() {
    let sites = Sites::new(2);
    let lost_host_2 = b"\xa2\x01\x01\x02";
    let (_, answer) = greeted(&sites, &[RECORD, lost_host_2].concat(), HELLO);

    let reason = "host 2 was declared lost by a rescue: use a new host id (undisputed)";
    assert_eq!(answer, Err(Refusal::rejected(reason)));
}

#[test]
fn a_fork_interrupted_before_its_data_is_written_is_rolled_back() {
    let sites = Sites::new(1);
    let mut child = Cluster::new(5);
    child
        .apply(&Change::AddVoter(Member::new(1 << 32 | 1, ["http://1.host.invalid:1"])))
        .expect("it is new");
    let members = child.encode();
    let fork = [&[0x0a, members.len() as u8], &members[..], b"\x10\x04"].concat();
    let forks =
        [&[0x4a, fork.len() as u8 + 4, 0x08, 8, 0x12, fork.len() as u8], &fork[..]].concat();
    let reservation = b"\x52\x07\x08\x06\x10\x01\x1a\x01d";
    plant(&sites, [RECORD, &forks, reservation].concat());
    let host = sites.start(1);
    assert_eq!(host.groups(), [0; 0]);
    assert!(sites.lists(1).has_destroyed(8));
    assert!(sites.lists(1).take_accepted().is_empty(), "group 6 has no member here");
}

#[test]
fn an_added_host_is_read_from_the_record() {
    let sites = Sites::new(1);
    let added_host_2 = b"\x62\x0e\x08\x02\x12\x0a\x0a\x08http://h";
    plant(&sites, [RECORD, added_host_2].concat());
    let connect = |identity| Arc::new(MemNetwork::new(1).endpoint(identity));
    let process =
        sites.builder(1).start_manual(sites.lists(1), Instant::now, connect).expect("it starts");
    process.host().create(7, [1, 2]).expect("host 2 is known");
}

#[test]
fn a_record_of_a_later_version_is_refused() {
    let sites = Sites::new(1);
    let version_3 = b"\x08\x03";
    plant(&sites, [version_3, &RECORD[version_3.len()..]].concat());
    assert_matches!(sites.builder(1).start(sites.lists(1)), Err(Error::Foreign));
}
