use serde_json::json;

use crate::CLUSTER;
use crate::group::{found, leader_first, listed, ok_on_any};
use crate::process::{Process, eventually};

#[test]
fn one_member_grows_to_three_that_survive_their_leader() {
    let [a] = found(CLUSTER, ["a"]);
    let [b, c] = ["b", "c"].map(|name| {
        let mut new = Process::new(CLUSTER, name);
        a.ok(&format!("member add-voter {}", new.url));
        let mut waiting = a.send(format!("member until-voter {}\n", new.url));
        // Neither the absent member nor the waiting request holds up the runtime's only thread.
        a.ok(&format!("put added {name}"));
        assert_eq!(listed(&a, &new)["voter"], false);
        new.start(&["--join", &a.url]);
        let reply = waiting.reply();
        assert!(reply["ok"].as_array().unwrap().iter().all(|member| member["voter"] == true));
        new
    });
    let mut members = [a, b, c];
    let [leader, second, third] = leader_first(&mut members);
    let id = u64::from_str_radix(listed(leader, leader)["id"].as_str().unwrap(), 16).unwrap();
    let mut events = second.send("node events\n");
    events.until_event(&format!("PeerSeen {{ id: {id} }}"));
    leader.kill();
    events.until_event(&format!("PeerLost {{ id: {id} }}"));
    assert_eq!(second.ok("get added"), "c");
    assert_ne!(second.ok("node leader"), format!("{id:x}"));
    let unsafe_change = second.send(format!("member demote {}\n", third.name)).reply();
    assert!(unsafe_change["retry"].to_string().contains("no majority"), "{unsafe_change}");
    third.ok("put after kill");
    leader.start(&[]);
    assert_eq!(leader.ok("get after"), "kill");
}

#[test]
fn next_leader_promotes_a_member_that_a_killed_leader_added() {
    let mut members = found(CLUSTER, ["a", "b", "c"]);
    let [leader, second, _] = leader_first(&mut members);
    let mut new = Process::new(CLUSTER, "d");
    leader.ok(&format!("member add-voter {}", new.url));
    leader.kill();
    assert_eq!(listed(second, &new)["voter"], false);
    new.start(&["--join", &second.url]);
    new.ok(&format!("member until-voter {}", new.url));
    assert_eq!(listed(second, &new)["voter"], true);
}

#[test]
fn leader_is_demoted_and_removed_only_with_the_expected_members() {
    let mut members = found(CLUSTER, ["a", "b", "c"]);
    let [old, second, third] = leader_first(&mut members);
    let name = old.name;
    old.ok(&format!("member demote {name}"));
    assert!(!old.leads());
    assert_eq!(listed(second, old)["voter"], false);
    second.refuses(&format!("member demote {name}"), "learner already");

    second.refuses(&format!("member remove {name} expecting a,b,c -"), "expect");
    assert_eq!(listed(second, old)["name"], name);
    second.ok(&format!("member remove {name} expecting {},{} {name}", second.name, third.name));
    assert!(old.exit_status().success());
    assert!(listed(third, old).is_null());
}

#[test]
fn preferred_member_takes_over_and_keeps_its_profile() {
    let mut members = found(CLUSTER, ["a", "b", "c"]);
    let [old, other, preferred] = leader_first(&mut members);
    let mut events = preferred.send("node events\n");
    other.ok("node profile 5");
    preferred.ok("node profile 9 zone=north rack=2");
    assert_eq!(listed(old, preferred)["priority"], 9);
    eventually("the transfer", || {
        ok_on_any(&[old, other, preferred], "node transfer-to-preferred");
        preferred.leads().then_some(())
    });
    events.until_event("LeadershipGained");

    preferred.signal("TERM");
    assert!(preferred.exit_status().success());
    assert!(preferred.log().contains("handing leadership over"));
    preferred.start(&[]);
    assert_eq!(listed(preferred, preferred)["labels"], json!({"zone": "north", "rack": "2"}));
}

#[test]
fn plain_learner_catches_up_and_votes_only_when_promoted() {
    let [a] = found(CLUSTER, ["a"]);
    let mut b = Process::new(CLUSTER, "b");
    let mut events = a.send("node events\n");
    events.until_event("LeadershipGained");
    a.ok(&format!("member add-learner {}", b.url));
    events.until_event(&b.url);
    a.ok("put key value");
    let commit = a.status("commit");
    b.start(&["--join", &a.url]);
    assert!(a.ok(&format!("member until-caught-up {}", b.url)).as_u64().unwrap() >= commit);
    assert!(b.status("last_index") >= commit);
    assert_eq!(b.ok("get key"), "value");
    assert_eq!(b.attempt("member until-caught-up a"), None, "only the leader knows");
    assert_eq!(listed(&a, &b)["voter"], false);
    a.ok(&format!("member promote {}", b.url));
    assert_eq!(listed(&a, &b)["voter"], true);
}
