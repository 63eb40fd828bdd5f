//! What a leader keeps for a member that restores or lags (O39).

use oarlock_core::Role;

use crate::members::{ELECTION_TICKS, pass_ticks};
use crate::support::sim::{Packet, Sim, elected};

/// Member 1 leads with own data, and has begun to send a copy to member 3, which is cut off again.
fn sending_a_copy() -> Sim {
    let mut sim = elected(3);
    sim.cut.push(3);
    sim.propose(1, "missed");
    sim.settle();
    sim.core(1).handle_bare_head_ready(1);
    sim.snapshot(1);
    sim.core(1).handle_compact(u64::MAX).expect("compacted");
    sim.cut.clear();
    sim.tick(1);
    let sent = (0..10).any(|_| {
        sim.deliver_and_write();
        sim.net.iter().any(|(.., packet)| matches!(packet, Packet::Snapshot(..)))
    });
    assert!(sent);
    sim.net.clear();
    sim.cut.push(3);
    sim
}

#[test]
fn a_copy_stays_for_a_member_that_accepted_it_and_needs_it_again() {
    let mut sim = sending_a_copy();
    sim.core(1).handle_snapshot_sent(3, true); // and the member crashes before its mark is durable
    sim.core(1).handle_snapshot_sent(3, false);
    assert_eq!(sim.core(1).withdraw_unneeded_content(), None);
}

/// After a power cut, own data can be ahead of the commit index. Without the follower that needs a snapshot of that
/// data, a new leader may have no majority (O37).
#[test]
fn own_data_commits_the_entries_of_earlier_terms_that_it_holds() {
    let mut sim = elected(3);
    let index = sim.core(1).vitals().commit + 1;
    sim.propose(1, "committed");
    sim.deliver_and_write();
    sim.deliver_and_write();
    assert_eq!(sim.core(1).vitals().commit, index);

    sim.cut = vec![1];
    let leader = (0..1000).find_map(|_| {
        sim.tick(2);
        sim.tick(3);
        sim.deliver_and_write();
        [2, 3].into_iter().find(|id| sim.core(*id).vitals().role == Role::Leader)
    });
    let leader = leader.expect("an election");
    assert!(sim.core(leader).vitals().commit < index, "it has heard of the commit");

    sim.core(leader).commit_state_applied(index);
    sim.poll(leader);
    assert_eq!(sim.core(leader).vitals().commit, index, "a snapshot waits for a commit (O37)");
}

/// Own data that is not this cluster's can claim any index (O37).
#[test]
fn own_data_commits_no_entry_of_the_leaders_term_and_none_beyond_its_log() {
    for ahead in [1, 2] {
        let mut sim = sending_a_copy();
        let commit = sim.core(1).vitals().commit;
        sim.cut = vec![2, 3];
        sim.propose(1, "on no majority");
        sim.deliver_and_write();
        sim.core(1).commit_state_applied(commit + ahead);
        sim.deliver_and_write();
        assert_eq!(sim.core(1).vitals().commit, commit, "O37: it is on no majority");
    }
}

#[test]
fn a_copy_outlasts_a_short_outage_of_its_receiver() {
    let mut sim = sending_a_copy();
    sim.core(1).handle_snapshot_sent(3, false);
    let timeouts = (1..100).find(|_| {
        pass_ticks(&mut sim, ELECTION_TICKS);
        sim.core(1).handle_unreachable(3);
        sim.core(1).withdraw_unneeded_content().is_some()
    });
    // The leader waits for `COPY_WAITS_TIMEOUTS`, 60, after it has noticed that the member is inactive.
    assert!(matches!(timeouts, Some(60..=63)), "withdrawn after {timeouts:?} election timeouts");
}

#[test]
fn with_own_data_the_log_is_kept_for_a_follower_that_lags() {
    let mut sim = elected(3);
    let held = sim.core(3).durable_index();
    sim.cut.push(3);
    sim.propose(1, "missed");
    sim.settle();
    sim.core(1).handle_bare_head_ready(held + 1);
    assert_eq!(sim.core(1).kept_for_restores(|_| true), Some(held));
    pass_ticks(&mut sim, 3 * ELECTION_TICKS);
    assert_eq!(sim.core(1).kept_for_restores(|_| true), Some(held + 1), "the follower is gone");
}
