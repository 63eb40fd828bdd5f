//! Leases, locks and elections, as `etcdctl` shows them. What it prints here it also prints with etcd 3.4.

use super::{beside_etcd::normalized, *};

/// Grants a lease, and returns its id as etcdctl prints it.
fn grant(ctl: &Ctl, ttl: &str) -> Outcome<String> {
    let printed = ctl.run(&["lease", "grant", ttl])?;
    let id = printed.split(' ').nth(1).unwrap_or_default().to_owned();
    assert_eq!(printed, format!("lease {id} granted with TTL({}s)\n", ttl.replace('1', "2")));
    Ok(id)
}

#[test]
fn etcdctl_grants_keeps_and_revokes_leases() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl lease", |scratch| {
        let (_member, ctl) = one(scratch, program)?;
        let id = grant(&ctl, "60")?; // waits for the level, which a new cluster reaches in a moment
        for key in ["b", "a"] {
            ctl.prints(&["put", &format!("--lease={id}"), key, "v"], "OK\n");
        }
        let left = |args: &[&str]| ctl.run(args).map(|printed| normalized(&printed));
        let expected = "lease ID granted with TTL(60s), remaining(5_)";
        assert_eq!(left(&["lease", "timetolive", &id])?, format!("{expected}\n"));
        let with_keys = format!("{expected}, attached keys([a b])\n");
        assert_eq!(left(&["lease", "timetolive", &id, "--keys"])?, with_keys);
        ctl.prints(&["lease", "list"], &format!("found 1 leases\n{id}\n"));
        let kept = format!("lease {id} keepalived with TTL(60)\n");
        ctl.prints(&["lease", "keep-alive", "--once", &id], &kept);
        ctl.prints(&["lease", "revoke", &id], &format!("lease {id} revoked\n"));
        ctl.prints(&["get", "--prefix", ""], "");
        let unknown = "etcdserver: requested lease not found";
        ctl.fails(&["lease", "revoke", &id], unknown);
        ctl.fails(&["lease", "keep-alive", "--once", &id], unknown);
        ctl.prints(&["lease", "timetolive", &id], &format!("lease {id} already expired\n"));

        let short = grant(&ctl, "1")?; // the shortest is of 2 s
        ctl.prints(&["put", &format!("--lease={short}"), "k", "v"], "OK\n");
        let mut kept = Running::start(scratch, &ctl, &["lease", "keep-alive", &short])?;
        std::thread::sleep(Duration::from_secs(4));
        ctl.prints(&["get", "k"], "k\nv\n");
        kept.process.kill()?;
        eventually("the key ends with its lease", BOUND, || {
            ctl.run(&["get", "k"]).is_ok_and(|found| found.is_empty()).then_some(())
        })
    });
}

/// The commands work through any member, and locks outlive the leader.
#[test]
fn etcdctl_locks_and_elects() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl lock", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let leader = cluster.leader(BOUND)?;
        let through = |member: usize| Ctl {
            program: program.clone(),
            endpoints: cluster.members[member].flags.client_url(),
        };
        let (one, other) = (through((leader + 1) % 3), through((leader + 2) % 3));
        let mut holder = Running::start(scratch, &one, &["lock", "l"])?;
        let keys = |ctl: &Ctl| ctl.run(&["get", "--prefix", "--keys-only", "l/"]);
        let key = eventually("the lock", BOUND, || keys(&one).ok().filter(|it| !it.is_empty()))?;
        let key = key.trim();
        holder.has_printed(&format!("{key}\n\n"))?; // with its value, which is empty

        let mut waiter = Command::new(&other.program)
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &other.endpoints, "lock", "l", "printenv", "ETCD_LOCK_KEY"])
            .stdout(Stdio::piped())
            .spawn()?;
        eventually("a waiter", BOUND, || {
            keys(&other).is_ok_and(|keys| keys.matches("l/").count() == 2).then_some(())
        })?;
        cluster.members[leader].kill();
        std::thread::sleep(Duration::from_secs(12)); // longer than the lease of `etcdctl lock`
        assert!(waiter.try_wait()?.is_none(), "two hold the lock");
        holder.process.kill()?;
        let output = waiter.wait_with_output()?; // the holder's lease ends after 10 s
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(printed.starts_with("l/") && !printed.contains(key), "{printed}");

        let elected = Running::start(scratch, &one, &["elect", "e", "value"])?;
        let observer = Running::start(scratch, &other, &["elect", "-l", "e"])?;
        let printed = || fs::read_to_string(&elected.output).unwrap_or_default();
        let leader = eventually("a leader", BOUND, || {
            let printed = printed();
            printed.ends_with("\nvalue\n").then_some(printed)
        })?;
        observer.has_printed(&leader)
    });
}
