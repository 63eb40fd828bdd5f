use std::time::{Duration, Instant};

use serde_json::json;

use crate::group::{found, leader_first, restart_from_snapshots};
use crate::process::{Process, eventually};
use crate::{HOUR_MS, JOBS};

#[test]
fn repeated_requests_take_effect_once_across_kills_and_snapshots() {
    let mut members = found(JOBS, ["a", "b", "c"]);
    let requests = [
        ("submit first", json!({"job": 1})),
        ("submit second", json!({"job": 2})),
        (&format!("claim {HOUR_MS}"), json!({"claim": 1, "job": 1, "payload": "first"})),
        ("complete 1", json!({"job": 1})),
    ]
    .map(|(command, answer)| (members[0].session()(command), answer));
    let check = |member: &Process| {
        for (request, answer) in &requests {
            assert_eq!(member.ok(request), *answer);
        }
    };

    let [leader, second, third] = leader_first(&mut members);
    check(leader);
    let in_flight = leader.session()("submit third");
    let _unread = [&*leader, &*third].map(|member| member.send(format!("{in_flight}\n")));
    leader.kill();
    assert_eq!(second.ok(&in_flight), json!({"job": 3}));
    check(second);

    leader.start(&[]);
    restart_from_snapshots(&mut members);
    for member in &members {
        check(member);
        assert_eq!(member.ok("count"), json!({"waiting": 2, "claimed": 0, "completed": 1}));
    }
}

#[test]
fn only_the_next_leader_requeues_a_claim() {
    const TTL: Duration = Duration::from_secs(1);
    let mut members = found(JOBS, ["a", "b", "c"]);
    let [leader, second, third] = leader_first(&mut members);
    let mut request = leader.session();
    leader.ok(&request("submit work"));
    let claimed = Instant::now();
    leader.ok(&request(&format!("claim {}", TTL.as_millis())));
    leader.kill();

    eventually("the requeue", || (second.ok("count")["waiting"] == 1).then_some(()));
    assert!(claimed.elapsed() >= TTL);
    let again = third.ok(&request(&format!("claim {HOUR_MS}")));
    assert_eq!(again, json!({"claim": 2, "job": 1, "payload": "work"}));
    third.refuses(&request("complete 1"), "not in force");
    third.ok(&request("complete 2"));
    assert!(third.ok(&request("claim 1")).is_null());

    let logs = members.each_ref().map(|member| member.log());
    let mut requeues = 0;
    for log in &logs {
        for (_, term) in log.lines().filter_map(|line| line.split_once("ended leases [1]")) {
            let began = format!("timing leases{term}\n");
            assert!(log.contains(&began));
            assert_eq!(logs.concat().matches(&began).count(), 1, "one member for each term");
            requeues += 1;
        }
    }
    assert_eq!(requeues, 1);
}
