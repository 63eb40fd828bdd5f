//! All members come back at other addresses (M8).

use crate::util::{SOON, put_eventually};
use oarlock_tests::{Cluster, eventually, free_port, scenario};

/// Each of the first two members gets the old address of the next one, as containers do.
#[test]
fn members_that_have_all_moved_are_told_how_to_find_each_other() {
    scenario("all-moved", |scratch| {
        let fast = ["--heartbeat-interval=50", "--election-timeout=500"];
        let mut cluster = Cluster::start_with(scratch, 3, &fast)?;
        put_eventually(&cluster.client(0)?, "k", "before", SOON)?;
        let id = |at| Ok(cluster.client(at)?.status()?.id);
        let ids = (0..3).map(id).collect::<oarlock_tests::Outcome<Vec<_>>>()?;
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
                .contains(r#"--moved-members: ["typo"] is no"#)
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
