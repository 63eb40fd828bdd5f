//! Three real servers serve etcd's API, and lose nothing to `kill -9`. The programs of the READMEs run.

mod readmes;

use oarlock_tests::{Cluster, scenario, short_crash_loop};

#[test]
fn reads_and_conditional_writes_agree_on_every_member() {
    scenario("agree", |scratch| {
        let cluster = Cluster::start(scratch, 3)?;
        let clients = [cluster.client(0)?, cluster.client(1)?, cluster.client(2)?];
        let revision = clients[0].put("k", "first")?;
        for client in &clients {
            let found = client.get("k")?.expect("linearizable: it was acknowledged");
            assert_eq!((found.value.as_str(), found.mod_revision), ("first", revision));
        }
        assert!(clients[1].put_if("k", revision, "second")?);
        assert!(!clients[2].put_if("k", revision, "third")?, "somebody wrote since");
        assert_eq!(clients[0].get("k")?.expect("there").value, "second");
        assert!(clients[2].delete("k")?);
        assert_eq!(clients[0].get("k")?, None);
        Ok(())
    });
}

#[test]
fn kill_9_of_one_or_all_of_three_loses_nothing() {
    scenario("crash-3", |scratch| short_crash_loop(scratch, 3, 4));
}
