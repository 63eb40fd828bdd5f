//! Members that go back to older copies of their disks (M1, M20, O22).

use oarlock_core::bootstrap::{Boot, DirectoryVerdict, stored_verdict};
use oarlock_logstore::{LogStore, MemSnapshots};
use oarlock_membership::{Change, ChangeEntry, Levels};
use oarlock_sim::harness::{Loss, MemDisk, Member};
use oarlock_wire::history::stamp;
use oarlock_wire::{Hello, Window};
use raft::eraftpb::{Message, MessageType};

use crate::forward_checks::command_of;
use crate::members::ELECTION_TICKS;
use crate::support::member;
use crate::support::sim::{Sim, elected};

/// Members that share a settled history, and have "a".
fn with_history(count: u64) -> Sim {
    let mut sim = elected(count);
    assert!(sim.core(1).handle_level_upgrade(Levels::new(5, 0)));
    write(&mut sim, 1, "a");
    sim
}

/// Such members, and copies of their disks.
fn copied(count: u64) -> (Sim, Vec<MemDisk>) {
    let sim = with_history(count);
    let copies = sim.cluster.members.values().map(|member| copy(&member.host)).collect();
    (sim, copies)
}

/// Copies a disk without snapshots. Its member has to restart before it can write again.
fn copy(disk: &MemDisk) -> MemDisk {
    MemDisk { store: disk.store.crash(), snapshots: MemSnapshots::new() }
}

fn write(sim: &mut Sim, at: u64, letters: &str) {
    for letter in letters.chars() {
        sim.propose(at, &letter.to_string());
    }
    sim.settle();
    sim.run_heartbeats();
}

/// Starts a member on `disk`, and exchanges hellos with those that run.
fn start(sim: &mut Sim, id: u64, disk: MemDisk) {
    *sim.member(id) = Member { loss: Some(Loss::Older), is_intact: false, ..Member::new(disk) };
    sim.boot(id, &Boot::Restart);
    sim.work(id);
    for peer in sim.cluster.running().into_iter().filter(|peer| *peer != id) {
        greet(sim, id, peer, 0);
        greet(sim, peer, id, 0);
    }
}

fn greet(sim: &mut Sim, from: u64, to: u64, acknowledged: u64) {
    let core = sim.core(from);
    let (state, term, summary) = (core.history(), core.vitals().term, core.log_summary().cloned());
    let (history, is_settled, commit) = (state.history, state.is_settled, state.commit);
    let hello =
        Hello { term, acknowledged, commit, history, is_settled, summary, ..Hello::default() };
    sim.core(to).handle_hello(from, &hello);
}

fn restart(sim: &mut Sim, id: u64) {
    let disk = sim.member(id).host.clone();
    start(sim, id, disk);
}

/// Stops all members, and starts the first ones from `copies`. Member 1 leads them, in term 3.
fn revert(sim: &mut Sim, copies: &[MemDisk]) {
    for member in sim.cluster.members.values_mut() {
        member.crash(0);
    }
    for (id, disk) in (1..).zip(copies) {
        start(sim, id, copy(disk));
    }
    sim.elect(1);
    assert_eq!(sim.core(1).vitals().term, 3);
}

/// Lets six election timeouts pass.
fn run(sim: &mut Sim) {
    for _ in 0..60 {
        for id in sim.cluster.running() {
            sim.tick(id);
        }
        sim.settle();
    }
}

/// The members that have stored a verdict. The witness knows only one line of history, so its findings are dropped.
fn diverged(sim: &mut Sim) -> Vec<u64> {
    sim.cluster.witness.take_violations();
    let mut ids = Vec::new();
    for (id, member) in &sim.cluster.members {
        if let Some(verdict) = stored_verdict(&member.host.store.state().expect("in memory")) {
            assert!(
                matches!(verdict, DirectoryVerdict::Diverged { .. }),
                "M20: member {id} {verdict}"
            );
            ids.push(*id);
        }
    }
    ids
}

/// Three members. The third is down and has "axxx", and the others were reverted and have "a" and `letters`.
fn parted(letters: &str) -> (Sim, Vec<MemDisk>) {
    let (mut sim, copies) = copied(3);
    revert(&mut sim, &copies);
    write(&mut sim, 1, "xxx");
    revert(&mut sim, &copies[..2]);
    write(&mut sim, 1, letters);
    (sim, copies)
}

#[test]
fn only_the_minority_ends_wherever_the_logs_have_parted() {
    for (count, old) in [(3, "x"), (5, "x23"), (3, "xxxxxxxx")] {
        for variant in 0..16 {
            let [old_elects, new_elects, compacts, all_restart] =
                [1, 2, 4, 8].map(|bit| variant & bit != 0);
            let (mut sim, copies) = copied(count);
            let majority = &copies[..=copies.len() / 2];

            for (disks, letters, elects) in
                [(&copies[..], old, old_elects), (majority, "123", new_elects)]
            {
                revert(&mut sim, disks);
                write(&mut sim, 1, letters);
                if elects {
                    sim.elect(2);
                }
                for id in sim.cluster.running().into_iter().filter(|_| compacts) {
                    sim.snapshot(id);
                }
            }

            let minority: Vec<_> = (count / 2 + 2..=count).collect();
            for id in (1..=count).rev().filter(|id| all_restart || minority.contains(id)) {
                restart(&mut sim, id);
            }
            sim.core(count).handle_campaign();
            sim.core(count).handle_read(1);
            run(&mut sim);

            let case = format!("M20: {count} members, {old}, variant {variant}");
            assert_eq!(diverged(&mut sim), minority, "{case}");
            assert_eq!(sim.reports(count).reads, [], "{case}");
            assert_eq!(sim.lines(1).concat(), "a123", "{case}");
        }
    }
}

/// Three members without a leader. The third has "axxx". The others were reverted to "a", and have not got its hello.
/// The copy of the first also has a `tail` that was never committed.
fn reverted_beside_survivor(tail: &str) -> Sim {
    let mut sim = with_history(3);
    sim.cut.push(1);
    for letter in tail.chars() {
        sim.propose(1, &letter.to_string());
    }
    sim.settle();
    let copies = [1, 2, 3].map(|id| copy(&sim.member(id).host));

    for member in sim.cluster.members.values_mut() {
        member.crash(0);
    }
    for (id, disk) in (2..).zip(&copies[1..]) {
        start(&mut sim, id, copy(disk));
    }
    sim.elect(2);
    write(&mut sim, 2, "xxx");

    sim.cut.clear();
    sim.member(2).crash(0);
    sim.member(3).crash(0);
    for (id, disk) in (1..).zip(&copies[..2]) {
        start(&mut sim, id, copy(disk));
    }
    sim.boot(3, &Boot::Restart);
    sim.work(3);
    sim
}

/// Lets time pass only for the two reverted members.
fn tick_copies(sim: &mut Sim, ticks: usize) {
    for _ in 0..ticks {
        sim.tick(1);
        sim.tick(2);
        sim.settle();
    }
}

#[test]
fn a_survivor_wins_the_election_although_a_reverted_majority_campaigns_first() {
    for tail in ["", "uncommitted"] {
        for informed in [&[1, 2][..], &[1], &[2]] {
            let case = format!("M1: tail {tail:?}, {informed:?} know of the committed entries");
            let mut sim = reverted_beside_survivor(tail);
            sim.core(1).handle_campaign(); // under way when the hello arrives
            for id in informed {
                greet(&mut sim, 3, *id, 0);
            }
            tick_copies(&mut sim, 3 * ELECTION_TICKS);
            assert_eq!(sim.leader(), None, "{case}");

            sim.core(3).handle_campaign();
            sim.settle();
            assert_eq!(sim.leader(), Some(3), "{case}: the survivor gets their votes at once");
            write(&mut sim, 3, "y");
            for id in 1..=3 {
                assert_eq!(sim.lines(id).concat(), "axxxy", "{case}");
            }
            assert_eq!(diverged(&mut sim), [0; 0], "{case}");
        }
    }
}

#[test]
fn a_survivor_that_never_campaigns_only_delays_the_election() {
    let mut sim = reverted_beside_survivor("");
    sim.cut.push(3);
    for _ in 0..8 {
        greet(&mut sim, 3, 1, 0);
        greet(&mut sim, 3, 2, 0);
        tick_copies(&mut sim, ELECTION_TICKS);
    }
    assert!(sim.leader().is_some(), "M1: the wait has no end");
    assert_eq!(diverged(&mut sim), [0; 0], "M20: the survivor has met nobody since");
}

#[test]
fn a_commit_beyond_the_log_of_the_leader_is_proof() {
    for later in ["", "123456"] {
        let (mut sim, _) = parted("");
        restart(&mut sim, 3);
        write(&mut sim, 1, later);
        assert_eq!(diverged(&mut sim), [3], "M20");
    }
}

#[test]
fn a_leader_appends_no_forward_of_a_member_that_has_diverged() {
    let (mut sim, _) = parted("123");
    restart(&mut sim, 3);
    let (forward, bounds) = (command_of(&sim, 3), sim.core(1).log_bounds());
    sim.core(1).handle_forward(3, forward);
    sim.work(1);
    assert_eq!(sim.core(1).log_bounds(), bounds, "M20");
    sim.run_heartbeats();
    assert_eq!(diverged(&mut sim), [3]);
}

#[test]
fn without_a_majority_neither_side_stores_a_verdict() {
    let (mut sim, _) = parted("123");
    sim.member(2).crash(0);
    restart(&mut sim, 3);
    run(&mut sim);
    assert_eq!((diverged(&mut sim), sim.leader()), (vec![], None), "M20");
    run(&mut sim);
    assert_eq!(sim.core(1).poll_disputed_peer(), Some(3));
    restart(&mut sim, 2);
    run(&mut sim);
    assert_eq!(diverged(&mut sim), [3]);
}

#[test]
fn a_late_heartbeat_does_not_end_a_member_that_is_back_with_other_data() {
    let (mut sim, copies) = parted("123");
    restart(&mut sim, 3);
    sim.member(3).crash(0);
    sim.run_heartbeats();
    sim.tick(1);
    start(&mut sim, 3, copy(&copies[2]));
    run(&mut sim);
    assert_eq!(diverged(&mut sim), [0; 0], "M20");
    assert_eq!(sim.lines(3).concat(), "a123");
}

#[test]
fn a_paused_leader_does_not_end_the_majority_that_serves() {
    let (mut sim, copies) = copied(3);
    revert(&mut sim, &copies);
    sim.elect(3);
    write(&mut sim, 3, "xxxxxx");
    let paused = sim.cluster.members.remove(&3).expect("a member");
    revert(&mut sim, &copies[..2]);
    write(&mut sim, 1, "1");
    sim.cluster.members.insert(3, paused);
    for (id, acknowledged) in sim.core(3).matched_peers() {
        greet(&mut sim, 3, id, acknowledged);
        greet(&mut sim, id, 3, 0);
    }
    run(&mut sim);
    assert_eq!(diverged(&mut sim), [3], "M20");
}

#[test]
fn a_copy_of_a_sole_voter_gives_way_to_the_cluster_that_it_has_grown_into() {
    for is_remembered in [false, true] {
        let (mut sim, mut old) = (elected(1), None);
        assert!(sim.core(1).handle_level_upgrade(Levels::new(5, 0)));
        write(&mut sim, 1, "a");

        for id in [2, 3] {
            sim.change(1, ChangeEntry::new(Change::AddLearner(member(id))));
            sim.settle();
            sim.join(id, 1);
            run(&mut sim);
            if id == 2 {
                old = Some(copy(&sim.member(1).host));
                sim.crash(1, 0);
                run(&mut sim);
            }
            sim.change(1, ChangeEntry::new(Change::Promote(id)));
            run(&mut sim);
        }

        sim.elect(2);
        write(&mut sim, 2, "123456");
        let acknowledged = sim.core(2).vitals().commit;

        let real = [2, 3].map(|id| (id, sim.cluster.members.remove(&id).expect("a member")));
        start(&mut sim, 1, old.expect("a copy"));
        run(&mut sim);
        write(&mut sim, 1, "x");

        sim.cluster.members.extend(real);
        if is_remembered {
            greet(&mut sim, 2, 1, acknowledged);
        } else {
            sim.member(3).crash(0);
            sim.member(2).crash(0);
            restart(&mut sim, 2);
            run(&mut sim);
            assert_eq!(diverged(&mut sim), [1], "M20: one later member is enough");
            restart(&mut sim, 3);
        }

        run(&mut sim);
        assert_eq!(diverged(&mut sim), [1], "M20: remembered: {is_remembered}");
    }
}

#[test]
fn a_diverged_log_does_not_count_as_one_that_is_only_too_short() {
    let (mut sim, _) = parted("123456");
    restart(&mut sim, 3);
    let acknowledged = sim.core(1).vitals().commit;
    greet(&mut sim, 1, 3, acknowledged);
    sim.work(3);
    assert_eq!(diverged(&mut sim), [3], "M20");
}

/// The sole voter of an earlier release goes on leading beside its grown cluster.
#[test]
fn the_rejection_by_a_sole_voter_ends_no_voter() {
    for (is_sole_voter, ended) in [(true, &[][..]), (false, &[3])] {
        let (mut sim, _) = parted("123456");
        restart(&mut sim, 3);
        let core = sim.core(3);
        let (index, log_term) = (core.log_summary().expect("a summary").id, is_sole_voter.into());
        let mut rejection = Message {
            from: 1,
            to: 3,
            term: 3,
            reject: true,
            index,
            log_term,
            ..Message::default()
        };

        rejection.set_msg_type(MessageType::MsgHeartbeat);
        stamp(&mut rejection, core.history().history);
        core.handle_message(1, rejection).expect_err("the logs have diverged");
        sim.work(3);
        assert_eq!(diverged(&mut sim), ended, "M20");
    }
}

#[test]
fn a_deposed_leader_whose_entries_were_replaced_has_not_diverged() {
    let (mut sim, copies) = copied(3);
    revert(&mut sim, &copies);
    sim.cut.push(1);
    write(&mut sim, 1, "x");
    run(&mut sim);
    write(&mut sim, 2, "123");
    sim.cut.clear();
    run(&mut sim);
    for id in [2, 3] {
        greet(&mut sim, 1, id, 0);
    }
    run(&mut sim);
    assert_eq!(diverged(&mut sim), [0; 0], "M20");
    assert_eq!(sim.lines(1), sim.lines(2));
}

#[test]
fn an_older_copy_raises_its_count_of_starts_and_writes() {
    for (starts, compacts) in [(1, false), (3, false), (3, true)] {
        let (mut sim, copies) = copied(3);
        sim.crash(1, 0);
        sim.crash(2, 0);
        for _ in 0..starts {
            sim.crash(3, 0);
        }
        sim.elect(1);
        sim.node_mut(3).begin_sequence_at(1000 * Window::SPAN); // the clock goes back afterwards
        write(&mut sim, 3, "bcd");
        sim.member(3).crash(0);
        sim.elect(2);
        if compacts {
            sim.snapshot(2);
        }
        start(&mut sim, 3, copy(&copies[2]));
        run(&mut sim);
        write(&mut sim, 3, "e");

        assert_eq!(sim.lines(1).concat(), "abcde", "O22");
        sim.crash(3, 0);
        assert_eq!(sim.node(3).incarnation, starts + 3, "O22: the count is durable");
    }
}
