use std::time::{Duration, Instant};

use crate::group::{found, leader_first, restart_from_snapshots};
use crate::process::{Process, eventually};
use crate::{HOUR_MS, LOCKS};

fn until_free(member: &Process, lock: &str) {
    eventually("expiry", || member.ok(&format!("holder {lock}")).is_null().then_some(()));
}

#[test]
fn tokens_rise_across_kills_expiry_and_restarts() {
    let mut members = found(LOCKS, ["a", "b", "c"]);
    let acquire = format!("acquire door {HOUR_MS}");
    let [leader, second, third] = leader_first(&mut members);
    let (mut holder, mut rival) = (leader.session(), leader.session());
    let request = holder(&acquire);
    let old = leader.ok(&request).as_u64().unwrap();
    leader.kill();
    assert_eq!(second.ok(&request), old);
    third.refuses(&rival(&acquire), "held");

    let renewed = Instant::now();
    assert_eq!(second.ok(&holder(&format!("renew door {old} 500"))), old);
    until_free(third, "door");
    assert!(renewed.elapsed() >= Duration::from_millis(500));
    let new = third.ok(&rival(&acquire)).as_u64().unwrap();
    assert!(new > old);
    second.refuses(&holder(&format!("renew door {old} 500")), "does not hold");
    second.refuses(&holder(&format!("release door {old}")), "does not hold");
    third.ok(&rival(&format!("release door {new}")));

    leader.start(&[]);
    restart_from_snapshots(&mut members);
    assert!(members[0].ok(&holder(&acquire)).as_u64().unwrap() > new);
}

#[test]
fn paused_leader_does_not_cut_short_the_time_that_its_successor_grants() {
    const TTL: Duration = Duration::from_secs(3);
    let mut members = found(LOCKS, ["a", "b", "c"]);
    let [old, second, third] = leader_first(&mut members);
    let mut request = old.session();
    let acquired = Instant::now();
    let kept = old.ok(&request(&format!("acquire kept {}", TTL.as_millis())));
    old.ok(&request(&format!("renew kept {kept} {HOUR_MS}")));
    old.ok(&request(&format!("acquire door {}", TTL.as_millis())));
    old.ok(&request("acquire marker 1"));
    until_free(old, "marker"); // so the leader has begun to time `door`
    let timed = Instant::now();
    old.signal("STOP");

    let mut before_election = acquired;
    eventually("a successor", || {
        let now = Instant::now();
        if second.leads() || third.leads() {
            return Some(());
        }
        before_election = now;
        None
    });
    std::thread::sleep(TTL.saturating_sub(timed.elapsed()));
    old.signal("CONT"); // by this member's clock, `door` is overdue
    until_free(second, "door");
    assert!(before_election.elapsed() >= TTL);
    eventually("LeadershipLost", || old.log().contains("stopped timing leases").then_some(()));
    assert_eq!(old.ok("holder kept"), kept);
}
