//! Streams that outlast a change of users. In etcd, a watch goes on for ever once it is created.

use super::{client::Stream, *};

fn create(key: &str, id: i64) -> Value {
    json!({"create_request": {"key": key, "watch_id": id}})
}

/// Opens a stream with a watch of `key`, whose id is 1.
fn watch(client: &Client, key: &str) -> Stream {
    let mut stream = client.open("Watch", &create(key, 1));
    let answer = stream.next().expect("an answer");
    assert!(answer["created"] == true && answer["canceled"] != true, "{answer}");
    stream
}

#[track_caller]
fn assert_event(stream: &mut Stream, key: &str) {
    let answer = stream.next().expect("an event");
    assert_eq!(answer["events"][0]["kv"]["key"], key, "{answer}");
}

#[track_caller]
fn assert_canceled(stream: &mut Stream, reason: &str) {
    let answer = stream.next().expect("the end of the watch");
    let seen = ["watch_id", "canceled", "cancel_reason", "events"].map(|field| &answer[field]);
    assert_eq!(seen, [&json!(1), &json!(true), &json!(reason), &Value::Null], "{answer}");
}

#[test]
fn a_watch_ends_with_its_right() {
    scenario("a watch without its right", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;

        for (number, via) in Via::ALL.into_iter().cycle().take(6).enumerate() {
            let name = &format!("user{number}");
            let user = root.add_user(name, &[("READ", "k", "")])?;
            let mut stream = watch(&user.via(via), "k");
            root.put("k").map_err(Failure::new)?;
            assert_event(&mut stream, "k");

            match number {
                0 => root.must("RoleRevokePermission", json!({"role": name, "key": "k"})),
                1 => root.must("RoleGrantPermission", permission(name, ("WRITE", "k", ""))),
                2 => root.must("UserRevokeRole", json!({"name": name, "role": name})),
                3 => root.must("RoleDelete", json!({"role": name})),
                _ => root.must("UserDelete", json!({"name": name})),
            }?;
            // The end needs no event to wake the stream, and comes before any.
            if number % 2 == 0 {
                root.put("k").map_err(Failure::new)?;
            }
            assert_canceled(&mut stream, DENIED);
        }
        Ok(())
    });
}

#[test]
fn an_ended_watch_gets_no_event_and_leaves_the_others_of_its_stream() {
    scenario("one watch of two", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("READ", "a", ""), ("READ", "b", "")])?;
        let mut stream = watch(&user, "a");
        stream.send(&create("b", 2));
        assert_eq!(stream.next().map_err(Failure::new)?["created"], true);
        root.must("RoleRevokePermission", json!({"role": "ann", "key": "a"}))?;
        assert_canceled(&mut stream, DENIED);

        root.must("RoleGrantPermission", permission("ann", ("READ", "a", "")))?;
        for key in ["a", "b", "a", "b"] {
            root.put(key).map_err(Failure::new)?;
            if key == "b" {
                assert_event(&mut stream, "b");
            }
        }
        Ok(())
    });
}

/// The writes follow the revocation at once, on a member that applies both in one go.
#[test]
fn a_watch_on_a_follower_sees_nothing_that_was_written_after_its_right_ended() {
    scenario("a watch that lags", |scratch| {
        let (mut cluster, root, follower) = followers::three(scratch, &[])?;
        root.add_user("ann", &[("READ", "k", "")])?;
        let user = Client::of(&cluster.members[follower])?.login("ann")?;
        let mut stream = watch(&user, "k");
        cluster.members[follower].process()?.signal("STOP")?;
        root.must("RoleRevokePermission", json!({"role": "ann", "key": "k"}))?;
        (0..20).try_for_each(|_| root.put("k")).map_err(Failure::new)?;
        cluster.members[follower].process()?.signal("CONT")?;
        assert_canceled(&mut stream, DENIED);
        Ok(())
    });
}

#[test]
fn a_watch_without_credentials_ends_when_users_are_enabled() {
    scenario("a watch from before", |scratch| {
        let member = start(scratch, &[])?;
        let mut stream = watch(&Client::of(&member)?, "k");
        enable(&member)?.put("k").map_err(Failure::new)?;
        assert_canceled(&mut stream, NO_USER);
        Ok(())
    });
}

#[test]
fn a_watch_outlives_its_token_and_password() {
    scenario("a watch and its token", |scratch| {
        let member = start(scratch, &["--auth-token-ttl=2"])?;
        let user = enable(&member)?.add_user("ann", &[("READ", "k", "")])?;
        let mut stream = watch(&user, "k");
        tokens::await_expiry(&user, Duration::from_secs(2))?;
        let root = user.login("root")?;
        root.must("UserChangePassword", json!({"name": "ann", "password": "new"}))?;
        root.put("k").map_err(Failure::new)?;
        assert_event(&mut stream, "k");
        root.must("UserDelete", json!({"name": "ann"}))?;
        assert_canceled(&mut stream, DENIED);
        Ok(())
    });
}

#[test]
fn an_observer_of_an_election_ends_with_its_right() {
    scenario("an observer", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("READ", "e/", "e0")])?;
        root.must("LeaseGrant", json!({"ID": 1, "TTL": 600}))?;
        let leader = root.must("Campaign", json!({"name": "e", "lease": 1, "value": "public"}))?;
        let mut stream = user.open("Observe", &json!({"name": "e"}));
        assert_eq!(stream.next().map_err(Failure::new)?["kv"]["value"], "public");
        root.must("RoleDelete", json!({"role": "ann"}))?;
        root.must("Proclaim", json!({"leader": leader["leader"], "value": "secret"}))?;
        let answer = stream.next();
        assert!(answer.as_ref().is_err_and(|it| it.ends_with("permission denied")), "{answer:?}");
        Ok(())
    });
}
