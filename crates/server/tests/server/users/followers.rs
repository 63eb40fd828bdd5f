//! Users in a cluster of three: calls that a follower passes on, and a follower that was away.

use super::*;

/// Starts three members with users enabled. Returns them with root at the leader, and the position of a follower.
pub(super) fn three(scratch: &Scratch, extra: &[&str]) -> Outcome<(Cluster, Client, usize)> {
    let cluster = Cluster::start_with(scratch, 3, &[&[CHEAP_HASHES], extra].concat())?;
    cluster.members.iter().try_for_each(await_level)?;
    let leader = cluster.leader(BOUND)?;
    let root = enable(&cluster.members[leader])?;
    Ok((cluster, root, (leader + 1) % 3))
}

/// Asserts that `method` is refused on each path to all but `allowed`, whose answers are returned.
fn only_for(allowed: &Client, other: &Client, method: &str, request: &Value) -> [Answer; 3] {
    let impostor = other.with_token(Some("AAAAAAAAAAAAAAAA.1"));
    Via::ALL.map(|via| {
        let callers = [(&other.with_token(None), NO_USER), (&impostor, BAD_TOKEN), (other, DENIED)];
        for (caller, refusal) in callers {
            assert_refused(caller.via(via).call(method, request.clone()), refusal);
        }
        allowed.via(via).call(method, request.clone())
    })
}

#[test]
fn a_follower_passes_on_only_the_renewals_of_those_who_may_write_the_keys() {
    scenario("renewals on a follower", |scratch| {
        let (cluster, root, follower) = three(scratch, &[])?;
        let follower = &cluster.members[follower];
        // The tokens are from the leader.
        let writer = root.add_user("writer", &[("WRITE", "k", "")])?.at(follower)?;
        let reader = root.add_user("reader", &[("READ", "k", "")])?.at(follower)?;
        let lease = json!({"ID": 1});
        root.must("LeaseGrant", json!({"ID": 1, "TTL": 600}))?;
        root.must("Put", json!({"key": "k", "lease": 1}))?;
        for allowed in [&writer, &root.at(follower)?] {
            for answer in only_for(allowed, &reader, "LeaseKeepAlive", &lease) {
                assert_eq!(answer.map_err(Failure::new)?["TTL"], 600);
            }
        }
        for answer in only_for(&reader, &writer, "LeaseTimeToLive", &json!({"ID": 1, "keys": true}))
        {
            assert_eq!(answer.map_err(Failure::new)?["keys"], json!(["k"]));
        }

        // Each renewal of a stream is judged anew.
        let mut stream = writer.open("LeaseKeepAlive", &lease);
        stream.next().map_err(Failure::new)?;
        root.at(follower)?.must("Put", json!({"key": "other", "lease": 1}))?;
        stream.send(&lease);
        assert_refused(stream.next(), DENIED);
        Ok(())
    });
}

/// Mended in etcd 3.6.6.
#[test]
fn a_follower_promotes_a_learner_for_root() {
    scenario("a promotion on a follower", |scratch| {
        let (cluster, root, follower) = three(scratch, &[])?;
        let user = root.add_user("ann", &[("READWRITE", "\0", "\0")])?;
        let mut flags = Flags::new(scratch.path(), "m4")?;
        let add = json!({"peerURLs": [flags.peer_url()], "isLearner": true});
        let added = eventually("a learner", BOUND, || root.call("MemberAdd", add.clone()).ok())?;
        let first = &cluster.members[0].flags;
        flags.initial_cluster = format!("{},{}", first.initial_cluster, flags.as_initial());
        (flags.initial_cluster_state, flags.extra) = ("existing", first.extra.clone());
        let mut learner = Member::new(scratch, flags)?;
        learner.start()?;

        let follower = &cluster.members[follower];
        let (root, user) = (root.at(follower)?, user.at(follower)?);
        let promote = json!({"ID": added["member"]["ID"]});
        let has_learner = || {
            let members = root.must("MemberList", json!({"linearizable": true}))?;
            Outcome::Ok(model::list(&members, "members").iter().any(|it| it["isLearner"] == true))
        };
        for answer in only_for(&user, &user, "MemberPromote", &promote) {
            assert_refused(answer, DENIED);
        }
        assert!(has_learner()?);
        eventually("the promotion", BOUND, || root.call("MemberPromote", promote.clone()).ok())?;
        assert!(!has_learner()?);
        Ok(())
    });
}

/// Mended in etcd 3.5.5 and 3.5.6.
#[test]
fn a_follower_takes_users_and_rights_from_a_snapshot() {
    scenario("users in a snapshot", |scratch| {
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
        let (mut cluster, root, away) = three(scratch, &flags)?;
        root.add_user("ann", &[("READWRITE", "old", "")])?;
        root.add_user("gone", &[("READWRITE", "old", "")])?;
        Client::of(&cluster.members[away])?.login("ann")?.put("old").map_err(Failure::new)?;
        cluster.members[away].kill();
        root.must("RoleRevokePermission", json!({"role": "ann", "key": "old"}))?;
        root.must("RoleGrantPermission", permission("ann", ("READWRITE", "new", "")))?;
        root.must("UserDelete", json!({"name": "gone"}))?;
        (0..200).try_for_each(|_| root.put("filler")).map_err(Failure::new)?;

        // The second start reads the snapshot from the member's own disk.
        for installed in [true, false] {
            let member = &mut cluster.members[away];
            member.start()?;
            assert!(!installed || member.metric("oarlock_snapshots_installed_total")? > 0.0);
            let anybody = Client::of(member)?;
            assert_refused(anybody.has("old"), NO_USER);
            let gone = json!({"name": "gone", "password": password("gone")});
            assert_refused(anybody.call("Authenticate", gone), BAD_LOGIN);
            let user = anybody.login("ann")?;
            assert_refused(user.put("old"), DENIED);
            assert_refused(user.has("old"), DENIED);
            assert_eq!((user.put("new"), user.has("new")), (Ok(()), Ok(true)));
        }
        Ok(())
    });
}
