//! Group commit (O35). The clock stands unless a test moves it, so whatever happens in between has not waited.

use std::assert_matches;
use std::time::Duration;

use oarlock_core::{Busy, Config, ProposeError};
use oarlock_membership::{Change, ChangeEntry, ProposalId};
use oarlock_sim::harness::Proposal;
use oarlock_wire::AttributeUpdate;

use crate::support::member;
use crate::support::sim::{Sim, elected};

const MICROSECOND: Duration = Duration::from_micros(1);
const MILLISECOND: Duration = Duration::from_millis(1);
const SYNC: Duration = Duration::from_micros(200);
/// Independent commands do not wait for such a sync.
const SLOW_SYNC: Duration = Duration::from_micros(900);

/// A cluster that member 1 leads, with group commit.
struct Leader {
    sim: Sim,
    now: Duration,
    proposed: usize,
}

impl Leader {
    fn of(mut sim: Sim) -> Self {
        sim.core(1).set_group_commit(true);
        Self { sim, now: Duration::ZERO, proposed: 0 }
    }

    fn new() -> Self {
        Self::of(elected(3))
    }

    /// Eight commands are appended, and the ninth waits: once for their sync, and once for their callers.
    fn holding() -> [Self; 2] {
        [false, true].map(|is_synced| {
            let mut leader = Self::new();
            assert_eq!(leader.propose(8), 8);
            if is_synced {
                leader.sync(SYNC);
            }
            assert_eq!(leader.propose(1), 0, "nothing is held");
            leader
        })
    }

    /// The number of entries that the leader appends because of `event`.
    fn appends(&mut self, event: impl FnOnce(&mut Sim)) -> u64 {
        let before = self.sim.core(1).log_bounds().1;
        event(&mut self.sim);
        self.sim.poll(1);
        self.sim.core(1).log_bounds().1 - before
    }

    /// Commands are numbered from 0.
    fn queue(&mut self, count: usize) -> Vec<ProposalId> {
        let numbers = self.proposed..self.proposed + count;
        self.proposed = numbers.end;
        self.sim.node_mut(1).propose(numbers.map(|n| Proposal::Command(n.to_string().into())))
    }

    fn propose(&mut self, count: usize) -> u64 {
        self.queue(count);
        self.appends(|_| {})
    }

    fn pass(&mut self, time: Duration) -> u64 {
        self.now += time;
        let now = self.now;
        self.appends(|sim| sim.core(1).set_time(now))
    }

    /// Ends the leader's sync after this `time`.
    fn sync(&mut self, time: Duration) -> u64 {
        self.now += time;
        self.sim.core(1).set_time(self.now);
        self.appends(|sim| assert!(sim.persist(1)))
    }

    /// Returns the number of batches for which group commit is suspended, and leaves a batch that is being synced.
    fn count_suspension(&mut self) -> usize {
        let mut batches = 0;
        while self.sim.core(1).hold().is_none() {
            assert_eq!(self.propose(1), 1, "a command waits during a suspension");
            self.sync(SLOW_SYNC);
            self.sim.settle();
            assert_eq!(self.propose(8), 8);
            batches += 1;
        }
        batches
    }

    /// Callers have not come back, and the next batch is being synced.
    fn with_independent_commands() -> Self {
        let mut leader = Self::new();
        leader.propose(8);
        leader.sync(SYNC);
        leader.sim.settle();
        assert_eq!([leader.propose(2), leader.pass(2 * SYNC)], [0, 2]);
        leader
    }

    /// Whether both followers know all that the leader has committed, once all messages are delivered.
    fn has_told_commit(&mut self) -> bool {
        self.sim.settle();
        let commit = self.sim.core(1).vitals().commit;
        [2, 3].iter().all(|id| self.sim.core(*id).vitals().commit == commit)
    }

    fn assert_applied_in_order(&mut self) {
        self.sim.settle();
        self.pass(5 * MILLISECOND); // for the last commit notice
        self.sim.settle();
        let expected: Vec<_> = (0..self.proposed).map(|n| n.to_string()).collect();
        for id in 1..=3 {
            assert_eq!(self.sim.lines(id), expected, "member {id}");
        }
    }
}

#[test]
fn callers_that_come_back_one_by_one_share_one_append() {
    let mut leader = Leader::new();
    assert_eq!([1, 3, 4].map(|count| leader.propose(count)), [1, 0, 0]);
    for returning in [1, 8, 8] {
        assert!(leader.sim.core(1).awaits_own_write(), "the end of the sync would go unnoticed");
        assert_eq!(leader.sync(SYNC), 0);
        leader.sim.settle();
        let appended: Vec<_> = (0..returning).map(|_| leader.propose(1)).collect();
        assert_eq!(appended.last(), Some(&8), "the callers are split: {appended:?}");
    }
    leader.assert_applied_in_order();
}

#[test]
fn a_lone_caller_never_waits() {
    let mut leader = Leader::new();
    for _ in 0..3 {
        // Neither the node's own entries nor the callers of other members are company.
        let update = AttributeUpdate::PeerUrls { member: 3, peer_urls: vec!["http://m:3".into()] };
        leader.sim.node_mut(1).propose([Proposal::Attributes(update)]);
        leader.sim.propose(2, "forwarded");
        for (from, to, packet) in std::mem::take(&mut leader.sim.net) {
            leader.sim.deliver(from, to, packet);
        }

        assert_eq!(leader.propose(1), 1, "a lone caller waits");
        assert_eq!(leader.sim.core(1).hold(), None, "a lone caller waits");
        leader.sync(SYNC);
        leader.sim.settle();
    }
}

#[test]
fn heartbeats_reads_and_acknowledgements_pass_held_commands() {
    for mut leader in Leader::holding() {
        let last = leader.sim.core(1).log_bounds().1;
        let appended = leader.appends(|sim| {
            sim.net.retain(|(from, ..)| *from == 1);
            let sent = sim.net.len();
            sim.tick(1);
            assert_eq!(sim.net.len(), sent + 2, "a heartbeat for each follower");

            sim.core(1).handle_read(7);
            sim.poll(1);
            for _ in 0..4 {
                sim.deliver_all();
                sim.work(2);
                sim.work(3);
            }
        });
        assert_eq!(appended, 0);
        assert_matches!(leader.sim.reports(1).reads[..], [(7, _)]);
        assert_eq!(leader.sim.core(2).vitals().commit, last);
    }
}

#[test]
fn other_proposals_never_wait_and_take_held_commands_along() {
    let events: [fn(&mut Sim); 3] = [
        |sim| _ = sim.change(1, ChangeEntry::new(Change::AddLearner(member(4)))),
        |sim| {
            let peer_urls = vec!["http://m:3".into()];
            let update = AttributeUpdate::PeerUrls { member: 3, peer_urls };
            sim.node_mut(1).propose([Proposal::Attributes(update)]);
        },
        |sim| {
            sim.propose(2, "forwarded");
            sim.deliver_all();
        },
    ];
    for (case, event) in events.into_iter().enumerate() {
        for mut leader in Leader::holding() {
            assert_eq!(leader.appends(event), 2, "case {case} is held back");
        }
    }
}

#[test]
fn a_transfer_and_its_votes_never_wait_and_follow_the_held_commands() {
    for mut leader in Leader::holding() {
        let appended = leader.appends(|sim| sim.core(1).handle_transfer(2).expect("it begins"));
        assert_eq!(appended, 1, "the transfer overtakes a command");
        leader.assert_applied_in_order();
        assert_eq!(leader.sim.leader(), Some(2));
    }
}

#[test]
fn a_deposed_leader_forwards_its_held_commands() {
    let [_, mut leader] = Leader::holding();
    leader.sim.settle();
    leader.sim.cut.push(1);
    leader.sim.elect(2);
    leader.sim.cut.clear();
    leader.sim.tick(2);
    leader.assert_applied_in_order();
}

#[test]
fn the_wait_for_callers_is_bounded_by_the_time_of_a_sync() {
    for (sync, wait) in [(200, 400), (5000, 1000), (16_000, 2000)] {
        let mut leader = Leader::new();
        leader.propose(8);
        leader.sync(sync * MICROSECOND);
        assert_eq!([leader.propose(1), leader.pass((wait - 1) * MICROSECOND)], [0, 0]);
        assert_eq!(leader.pass(MICROSECOND), 1, "the wait goes on after a sync of {sync} us");
    }
}

#[test]
fn callers_share_very_slow_syncs_and_wait_at_most_20_ms_more() {
    let sync = 1000 * MILLISECOND;
    let mut leader = Leader::new();
    leader.propose(8);
    leader.pass(sync); // so far, the disk may hang
    leader.sync(Duration::ZERO);

    assert_eq!([leader.propose(1), leader.propose(7), leader.pass(sync)], [1, 0, 0]);
    assert_eq!([leader.sync(Duration::ZERO), leader.pass(19 * MILLISECOND)], [0, 0]);
    assert_eq!(leader.pass(MILLISECOND), 7);
}

/// O12: the followers commit without the leader's disk.
#[test]
fn a_disk_that_hangs_holds_commands_back_only_briefly() {
    let [mut leader, _] = Leader::holding();
    assert_eq!(leader.sim.core(1).hold().map(|hold| hold.until), Some(20 * MILLISECOND));
    assert_eq!(leader.pass(20 * MILLISECOND), 1, "a command waits for a disk that hangs");
    assert_eq!([leader.propose(1), leader.propose(2)], [1, 2]);
    leader.assert_applied_in_order();
}

#[test]
fn waits_in_vain_suspend_group_commit_for_longer_each_time() {
    let mut leader = Leader::new();
    leader.propose(8);
    let wait_for = |leader: &mut Leader, returning| {
        leader.sync(SLOW_SYNC);
        leader.propose(returning);
        leader.pass(MILLISECOND);
        leader.count_suspension()
    };
    let suspensions = [6; 5].map(|returning| wait_for(&mut leader, returning));
    assert_eq!(suspensions, [3, 15, 63, 255, 255], "the suspensions");

    for _ in 0..40 {
        assert_eq!(wait_for(&mut leader, 8), 0);
    }
    assert_eq!(wait_for(&mut leader, 7), 0, "one straggler in eight");
    assert_eq!(wait_for(&mut leader, 1), 3, "old failures still count");
    leader.assert_applied_in_order();
}

#[test]
fn independent_commands_wait_for_a_short_sync_and_its_commit() {
    let mut leader = Leader::with_independent_commands();
    assert_eq!([leader.propose(1), leader.sync(SYNC), leader.propose(1)], [0, 0, 0]);
    assert_eq!(leader.appends(Sim::settle), 2, "the commit ends the wait");
    leader.assert_applied_in_order();
}

#[test]
fn the_wait_for_a_commit_is_bounded_and_is_suspended_for_distant_followers() {
    let mut leader = Leader::with_independent_commands();
    let waits = [(); 9].map(|()| {
        let mut appended = leader.propose(1) + leader.sync(SYNC);
        let mut waited = 0;
        while appended == 0 {
            appended = leader.pass(100 * MICROSECOND);
            waited += 100;
        }
        waited
    });
    // The fourth batch waits for its callers once more.
    assert_eq!(waits, [300, 300, 300, 400, 300, 0, 0, 0, 300], "the waits in microseconds");
    leader.assert_applied_in_order();
}

#[test]
fn commands_that_go_on_arriving_during_the_next_sync_were_gathered_by_chance() {
    let mut leader = Leader::new();
    assert_eq!([leader.propose(4), leader.sync(SYNC), leader.propose(4)], [4, 0, 4]);
    assert_eq!([leader.propose(1), leader.sync(SYNC)], [0, 0]);
    assert_eq!(leader.appends(Sim::settle), 1, "it waits for callers that are not away");
}

#[test]
fn only_the_commit_of_a_burst_waits_for_the_next_append_and_at_most_5_ms() {
    let mut leader = Leader::new();
    leader.propose(1);
    assert!(leader.has_told_commit(), "an isolated write waits");

    leader.pass(4 * MILLISECOND);
    leader.propose(1);
    assert!(!leader.has_told_commit(), "a burst gets a notice for each write");
    assert_eq!(leader.sim.core(1).commit_notice_due(), Some(9 * MILLISECOND));
    leader.pass(5 * MILLISECOND);
    assert!(leader.has_told_commit(), "the notice waits too long");

    leader.propose(1);
    assert!(leader.has_told_commit(), "an isolated write waits");
}

#[test]
fn a_commit_that_a_follower_awaits_is_told_at_once_also_in_a_burst() {
    let events: [fn(&mut Sim); 4] = [
        |sim| _ = sim.propose(2, "forwarded"),
        |sim| {
            sim.core(2).handle_read(7);
            sim.poll(2);
        },
        |sim| _ = sim.change(1, ChangeEntry::new(Change::AddLearner(member(4)))),
        |sim| {
            sim.core(1).set_group_commit(false); // as for a stop
            sim.poll(1);
        },
    ];
    for (case, event) in events.into_iter().enumerate() {
        let mut leader = Leader::new();
        for _ in 0..2 {
            leader.propose(1);
            leader.sim.settle();
        }
        assert!(!leader.has_told_commit());
        event(&mut leader.sim);
        assert!(leader.has_told_commit(), "case {case} waits");
    }
}

#[test]
fn a_command_whose_caller_never_comes_back_is_waited_for_only_once() {
    let mut leader = Leader::new();
    leader.propose(16);
    leader.sync(SYNC);
    assert_eq!([leader.propose(15), leader.pass(2 * SYNC)], [0, 15]);

    // One independent command arrives during each sync.
    for _ in 0..8 {
        assert_eq!([leader.propose(1), leader.sync(SYNC)], [0, 0]);
        assert_eq!(leader.propose(15), 16, "the wait lasts to its end");
    }
}

#[test]
fn more_bytes_are_held_for_a_slow_disk() {
    let large = "x".repeat(1 << 20);
    let mut leader = Leader::new();
    leader.propose(8);
    leader.sync(10 * MILLISECOND);
    let appended = [(); 3].map(|()| leader.appends(|sim| _ = sim.propose(1, &large)));
    assert_eq!(appended, [0, 0, 3]);
}

#[test]
fn a_full_batch_is_not_held() {
    let [mut leader, _] = Leader::holding();
    assert_eq!([leader.propose(1022), leader.propose(1)], [0, 1024]);

    for mut leader in Leader::holding() {
        assert_eq!(leader.appends(|sim| _ = sim.propose(1, &"x".repeat(256 << 10))), 2);
    }
}

#[test]
fn a_held_command_that_is_cancelled_certainly_has_no_effect() {
    for mut leader in Leader::holding() {
        let late = leader.queue(1);
        leader.sim.poll(1);
        assert_eq!(leader.sim.core(1).cancel(&late), late);
        leader.proposed -= 1;
        leader.pass(20 * MILLISECOND);
        leader.assert_applied_in_order();
    }
}

#[test]
fn held_commands_take_no_room_from_others_and_the_limits_stay() {
    let mut sim = Sim::new_with(3, 1, |config: Config| config.max_waiting_proposals(4));
    sim.elect(1);
    let mut leader = Leader::of(sim);
    assert_eq!([4; 3].map(|count| leader.propose(count)), [4, 0, 0]);
    assert_eq!(leader.sim.reports(1).refused, [], "held commands count towards the limit");

    leader.sim.core(1).set_backpressure(Some(Busy::Unsynced));
    leader.sim.core(1).poll_effects().expect("it reads nothing");
    leader.sim.poll(1);
    let refused = leader.sim.reports(1).refused.iter();
    assert_eq!(
        refused.filter(|(_, error)| *error == ProposeError::Busy(Busy::Unsynced)).count(),
        8
    );
}
