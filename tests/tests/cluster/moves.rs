//! Members come back at other addresses (M8).

use crate::util::{SOON, accepted, has_applied, joiner, put_eventually};
use oarlock_tests::{Cluster, Outcome, eventually, free_port, scenario};
use std::net::TcpListener;

/// Checks that nothing connects to `port` during `work`.
fn without_dials(port: u16, work: impl FnOnce() -> Outcome) -> Outcome {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    listener.set_nonblocking(true)?;
    work()?;
    assert!(listener.accept().is_err(), "M8: an outdated URL was dialled");
    Ok(())
}

#[test]
fn a_cluster_serves_between_the_updates_of_all_urls_and_the_restarts() {
    scenario("updated first", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 3, &["--log-level=debug"])?;
        let write_through_all = |cluster: &Cluster| {
            (0..3).try_for_each(|at| put_eventually(&cluster.client(at)?, "k", "v", SOON).map(drop))
        };

        // A member that has just started may not have connected both lanes to the other follower yet.
        for member in &cluster.members {
            let is_connected = || member.log_text().matches(" lane to member ").count() >= 4;
            eventually("both lanes to both peers", SOON, || is_connected().then_some(()))?;
        }
        write_through_all(&cluster)?;

        let old_port = cluster.members[0].flags.peer_port;
        for member in &mut cluster.members {
            member.flags.peer_port = free_port()?;
            let (client, url) = (member.client()?, member.flags.peer_url());
            let id = client.status()?.id;
            eventually("M8: an update", SOON, || client.member_update(id, &url).ok())?;
        }

        for at in 0..3 {
            write_through_all(&cluster)?;
            cluster.members[at].start()?;
        }
        write_through_all(&cluster)?;
        without_dials(old_port, || cluster.members[1].start())
    });
}

/// The first member's first URL may be that of the cluster from which it was cloned.
#[test]
fn a_replay_dials_no_url_that_the_log_replaces_or_removes_later() {
    scenario("replayed URLs", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &["--strict-reconfig-check=false"])?;
        let first = &mut cluster.members[0];
        let old_port = std::mem::replace(&mut first.flags.peer_port, free_port()?);
        first.start()?;
        let client = first.client()?;
        for _ in 0..50 {
            put_eventually(&client, "k", "before", SOON)?;
        }
        let id = client.status()?.id;
        client.member_update(id, &first.flags.peer_url())?;

        let mut second = joiner(scratch, &cluster, "second")?;
        without_dials(old_port, || {
            accepted("the addition", || client.member_add(&second.flags.peer_url(), false))?;
            second.start()?;
            second.start()?;

            put_eventually(&client, "k", "after", SOON)?;
            has_applied(&second.client()?, "k", "after")?;

            eventually("the removal", SOON, || {
                let _ = client.member_remove(id); // the answer may be lost with the member
                (second.client().ok()?.members().ok()?.len() == 1).then_some(())
            })?;
            put_eventually(&second.client()?, "k", "alone", SOON)?;

            second.kill();
            cluster.members[0].kill();
            without_dials(cluster.members[0].flags.peer_port, || second.start())
        })
    });
}

/// Each of the first two members gets the old address of the next one, as containers do.
#[test]
fn members_that_have_all_moved_are_told_how_to_find_each_other() {
    scenario("all-moved", |scratch| {
        let fast = ["--heartbeat-interval=50", "--election-timeout=500"];
        let mut cluster = Cluster::start_with(scratch, 3, &fast)?;
        put_eventually(&cluster.client(0)?, "k", "before", SOON)?;
        let id = |at| Ok(cluster.client(at)?.status()?.id);
        let ids = (0..3).map(id).collect::<Outcome<Vec<_>>>()?;
        let old = cluster.members[2].flags.peer_url();
        for member in &mut cluster.members {
            member.kill();
        }
        let mut port = free_port()?;
        for member in cluster.members.iter_mut().rev() {
            port = std::mem::replace(&mut member.flags.peer_port, port);
        }

        let last = &mut cluster.members[2];
        last.spawn()?;
        let update = format!("member update {:x} --peer-urls={}", ids[2], last.flags.peer_url());
        eventually("the URL in force, and how to change it", SOON, || {
            let said = [&format!("in force for this member is {old}"), &*update, "--moved-members"];
            said.iter().all(|text| last.log_text().contains(text)).then_some(())
        })?;

        let moved: Vec<_> =
            cluster.members.iter().map(|member| member.flags.as_initial()).collect();
        for member in &mut cluster.members {
            member
                .flags
                .extra
                .push(format!("--moved-members={},typo=http://127.0.0.1:1", moved.join(",")));
        }
        // The first member's data at the second one's new address.
        let own = cluster.members[1].flags.data_dir.clone();
        cluster.members[1].flags.data_dir = cluster.members[0].flags.data_dir.clone();
        cluster.members[2].spawn()?;
        assert_eq!(cluster.members[1].spawn()?.wait(SOON)?.code(), Some(78));
        cluster.members[1].flags.data_dir = own;

        cluster.start_all()?;
        let client = cluster.client(0)?;
        for (id, member) in ids.iter().zip(&cluster.members).rev() {
            let url = member.flags.peer_url();
            eventually("an update", SOON, || client.member_update(*id, &url).ok())?;
        }
        eventually("a warning of the unknown name alone", SOON, || {
            cluster.members[0]
                .log_text()
                .contains(r#"--moved-members: ["typo"] is not a"#)
                .then_some(())
        })?;
        // Each member has then synced a commit index beyond the updates.
        for at in (0..3).chain(0..3) {
            put_eventually(&cluster.client(at)?, "other", "v", SOON)?;
        }

        for member in &mut cluster.members {
            member.kill();
            member.flags.extra.pop();
        }
        cluster.start_all()?;
        let found = eventually("a read", SOON, || cluster.client(1).ok()?.get("k").ok())?;
        assert_eq!(found.expect("it was acknowledged").value, "before");
        Ok(())
    });
}
