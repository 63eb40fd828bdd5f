//! A joiner keeps the digest of its cluster's secret (M27).

use oarlock_core::bootstrap::{Boot, boot};
use oarlock_core::driver::SecretState;
use oarlock_logstore::{LogStore, MemSnapshots, MemStore};
use oarlock_membership::Cluster;

use crate::bootstrap::place::founders;

const DIGEST: [u8; 32] = [7; 32];

#[test]
fn the_digest_keeps_its_bytes_in_a_report_and_outlasts_a_restart() {
    let report = founders(2).with_secret_digest(Some(DIGEST)).encode();
    assert!(report.ends_with(&[&b"\xaa\x01\x20"[..], &DIGEST].concat()), "field 21");

    let cluster = Cluster::decode(&report).expect("a report");
    let mut log = MemStore::new();
    let snapshots = MemSnapshots::new();
    let joining = SecretState::Joining { tentative: None, digest: DIGEST };
    let id = cluster.members().next().expect("a member").id;
    for how in [Boot::Join { id, cluster }, Boot::Restart, Boot::Restart] {
        let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
        assert_eq!(recovered.secret(), joining, "M27: {how:?}");

        let metadata = log.state().expect("readable").metadata;
        assert!(metadata.ends_with(&[&b"\xb2\x01\x20"[..], &DIGEST].concat()), "field 22");
    }
}
