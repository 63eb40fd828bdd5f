//! Stored verdicts (M19), and the proof of a rescue (M14).

use oarlock_admission::RunningMember;
use oarlock_core::bootstrap::{
    Boot, BootError, Metadata, Remedy, Standalone, Unwelcome, boot, record_verdict, stored_verdict,
};
use oarlock_logstore::{LogBatch, LogStore, MemSnapshots, MemStore};
use oarlock_membership::{Cluster, History, RescueProof, UncommittedTail};

fn founders(token: &str) -> (Cluster, [u64; 3]) {
    let listed = ["a", "b", "c"].map(|name| (name, [format!("http://{name}:1")]));
    let cluster = Cluster::from_initial(token, &listed).expect("valid founders");
    let ids = ["a", "b", "c"].map(|name| cluster.member_by_name(name).expect("listed").id);
    (cluster, ids)
}

#[test]
fn a_verdict_keeps_its_bytes_and_refuses_every_start_until_a_rescue() {
    check_lost_entries(include_str!("../../golden/metadata-verdict.hex").trim(), Remedy::Replace);
    let only_copy = include_str!("../../golden/metadata-verdict-only-copy.hex").trim();
    check_lost_entries(only_copy, Remedy::SaveAndReplace);
}

fn check_lost_entries(golden: &str, remedy: Remedy) {
    let byte = |at| u8::from_str_radix(&golden[at..at + 2], 16).expect("hexadecimal");
    let metadata = Some((0..golden.len()).step_by(2).map(byte).collect());
    let [mut stored, mut written, mut log] = [(); 3].map(|()| MemStore::new());
    stored.append(&LogBatch { metadata, ..LogBatch::default() }).expect("written");
    let verdict = stored_verdict(&stored.state().expect("readable")).expect("a verdict");
    assert!(
        verdict.to_string().contains("ends at 5, and it had acknowledged entry 9"),
        "{verdict}"
    );
    let metadata = Some(Metadata::new(1, 2, 3).encode());
    written.append(&LogBatch { metadata, ..LogBatch::default() }).expect("written");
    record_verdict(&mut written, verdict).expect("written");
    assert_eq!(format!("{:x}", written.state().expect("readable").metadata), golden, "M19");

    let ((cluster, [id, ..]), snapshots) = (founders("t"), MemSnapshots::new());
    boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("an empty log");
    record_verdict(&mut log, verdict).expect("written");
    for _ in 0..2 {
        log = log.crash();
        let error = boot(&mut log, &snapshots, &Boot::Restart).expect_err("M19");
        assert!(
            matches!(error, BootError::DirectoryVerdict { .. }) && error.remedy() == Some(remedy),
            "{error}"
        );
    }
    boot(&mut log, &snapshots, &Boot::Standalone(Standalone::new(UncommittedTail::Keep)))
        .expect("a rescue");
    boot(&mut log, &snapshots, &Boot::Restart).expect("the verdict is lifted");
}

#[test]
fn only_the_rescued_member_itself_proves_a_rescue_of_this_history() {
    let (cluster, [a, b, c]) = founders("t");
    let how = Boot::New { id: a, cluster: cluster.clone() };
    let recovered = boot(&mut MemStore::new(), &MemSnapshots::new(), &how).expect("an empty log");
    let ends = |is_settled, rescued, continued| {
        let mut own = recovered.history();
        (own.history, own.is_settled) = (Some(History::new(7, 4)), is_settled);
        let proof = RescueProof::after(None, rescued, Some(History::new(continued, 4)));
        let answers =
            [(b, cluster.clone()), (c, founders("other").0.with_rescue_proof(Some(proof)))];
        let checked = RunningMember::booted(&recovered)
            .updated(cluster.clone(), own, true)
            .check(&answers.into());
        matches!(checked, Err(Unwelcome::DirectoryVerdict { .. }))
    };

    assert!(ends(true, c, 7), "although it has a majority");
    assert!(!ends(true, c, 8), "M14: another history");
    assert!(!ends(true, b, 7), "M14: a copy of another member at that address");
    assert!(!ends(false, c, 7), "M14: its own id may still change");
}
