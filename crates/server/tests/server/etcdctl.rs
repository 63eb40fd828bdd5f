//! The server with the distribution's `etcdctl`: commands that users of etcd type, and the output that they expect.

use std::{
    fs::{self, File},
    io::Write,
    path::PathBuf,
    process::{Child, ChildStdin, Command, Stdio},
    time::Duration,
};

use oarlock_tests::{
    Cluster, Failure, Flags, Member, Outcome, Scratch, etcdctl, eventually, require, scenario,
};

mod beside_etcd;
mod leases;
mod users;

const BOUND: Duration = Duration::from_secs(20);

/// `etcdctl` against one endpoint or several.
struct Ctl {
    program: PathBuf,
    endpoints: String,
}

impl Ctl {
    fn run(&self, args: &[&str]) -> Outcome<String> {
        etcdctl(&self.program, &self.endpoints, args)
    }

    #[track_caller]
    fn prints(&self, args: &[&str], expected: &str) {
        let printed = self.run(args).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(printed, expected, "{args:?}");
    }

    #[track_caller]
    fn fails(&self, args: &[&str], expected: &str) {
        let failure =
            self.run(args).err().unwrap_or_else(|| panic!("{args:?} succeeds")).to_string();
        assert!(failure.contains(expected), "{args:?}: {expected} is not in\n{failure}");
    }
}

/// An `etcdctl` that goes on until it is dropped.
struct Running {
    process: Child,
    input: ChildStdin,
    output: PathBuf,
}

impl Running {
    fn start(scratch: &Scratch, ctl: &Ctl, args: &[&str]) -> Outcome<Self> {
        let output = scratch.path().join(format!("{}.out", args.join("-").replace('/', "-")));
        let mut process = Command::new(&ctl.program)
            .env_clear()
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &ctl.endpoints])
            .args(args)
            .stdin(Stdio::piped())
            .stdout(File::create(&output)?)
            .spawn()?;
        let input = process.stdin.take().expect("it was asked for");
        Ok(Self { process, input, output })
    }

    /// Types a line, and waits until the program has printed exactly this since its start.
    fn types(&mut self, line: &str, expected: &str) -> Outcome {
        writeln!(self.input, "{line}")?;
        self.has_printed(expected)
    }

    fn has_printed(&self, expected: &str) -> Outcome {
        let printed = || fs::read_to_string(&self.output).unwrap_or_default();
        eventually(&format!("the output {expected:?}"), BOUND, || {
            (printed() == expected).then_some(())
        })
        .map_err(|failure| Failure::new(format!("{failure}, not {:?}", printed())))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn one(scratch: &Scratch, program: PathBuf) -> Outcome<(Member, Ctl)> {
    let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
    member.start()?;
    let ctl = Ctl { program, endpoints: member.flags.client_url() };
    Ok((member, ctl))
}

/// Waits until a new cluster is upgraded to the level that keeps history.
fn keeps_history(member: &Member) -> Outcome {
    let upgraded = || member.metric("oarlock_machine_level").is_ok_and(|level| level >= 1.0);
    eventually("machine level 1", BOUND, || upgraded().then_some(()))
}

#[test]
fn etcdctl_reads_and_writes_keys() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl keys", |scratch| {
        let (_member, ctl) = one(scratch, program)?;

        ctl.prints(&["put", "foo", "bar"], "OK\n");
        ctl.prints(&["get", "foo"], "foo\nbar\n");
        ctl.prints(&["put", "--prev-kv", "foo", "baz"], "OK\nfoo\nbar\n");

        for (key, value) in [("foo1", "1"), ("foo2", "2"), ("goo", "3")] {
            ctl.prints(&["put", key, value], "OK\n");
        }
        ctl.prints(&["get", "--prefix", "foo"], "foo\nbaz\nfoo1\n1\nfoo2\n2\n");
        ctl.prints(&["get", "foo", "foo2"], "foo\nbaz\nfoo1\n1\n");
        ctl.prints(&["get", "--from-key", "--keys-only", "foo2"], "foo2\n\ngoo\n\n");
        ctl.prints(
            &["get", "--prefix", "--limit=1", "--order=DESCEND", "--sort-by=KEY", "foo"],
            "foo2\n2\n",
        );
        ctl.prints(&["get", "--prefix", "--print-value-only", "--consistency=s", "goo"], "3\n");
        let json = ctl.run(&["get", "foo", "-w", "json"])?;
        assert!(json.contains(r#""create_revision":2,"mod_revision":3,"version":2"#), "{json}");

        ctl.fails(
            &["get", "foo", "--rev=99"],
            "etcdserver: mvcc: required revision is a future revision",
        );
        ctl.fails(&["put", "--ignore-value", "none"], "etcdserver: key not found");
        ctl.fails(&["put", "--lease=1", "k", "v"], "etcdserver: requested lease not found");
        ctl.fails(&["put", "", "v"], "etcdserver: key is not provided");

        ctl.prints(&["del", "--prev-kv", "foo"], "1\nfoo\nbaz\n");
        ctl.prints(&["del", "--prefix", "foo"], "2\n");
        ctl.prints(&["get", "foo"], "");
        Ok(())
    });
}

#[test]
fn etcdctl_runs_transactions() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl txn", |scratch| {
        let (_member, ctl) = one(scratch, program)?;
        ctl.prints(&["put", "k", "1"], "OK\n");

        let script = scratch.path().join("txn");
        std::fs::write(&script, "value(\"k\") = \"1\"\n\nput k 2\nget k\n\nput k 3\n\n")?;
        let txn = || -> Outcome<String> {
            let output = std::process::Command::new(&ctl.program)
                .env("ETCDCTL_API", "3")
                .args(["--endpoints", &ctl.endpoints, "txn"])
                .stdin(std::fs::File::open(&script)?)
                .output()?;
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        };

        let first = txn()?;
        assert!(first.starts_with("SUCCESS\n") && first.contains("k\n2\n"), "{first}");
        assert!(txn()?.starts_with("FAILURE\n"));
        ctl.prints(&["get", "--print-value-only", "k"], "3\n");
        Ok(())
    });
}

#[test]
fn etcdctl_reads_the_past_and_compacts_it() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl history", |scratch| {
        let (member, ctl) = one(scratch, program)?;
        keeps_history(&member)?;
        for value in ["0", "1", "2", "3"] {
            ctl.prints(&["put", "k", value], "OK\n"); // revisions 2 to 5
        }

        ctl.prints(&["get", "k", "--rev=3", "--print-value-only"], "1\n");
        ctl.prints(&["compaction", "--physical", "4"], "compacted revision 4\n");
        ctl.prints(&["get", "k", "--rev=4", "--print-value-only"], "2\n");
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        ctl.fails(&["get", "k", "--rev=3"], compacted);
        ctl.fails(&["compaction", "4"], compacted);

        let hashes = ctl.run(&["endpoint", "hashkv"])?;
        assert!(hashes.starts_with(&ctl.endpoints), "{hashes}");
        ctl.prints(
            &["defrag"],
            &format!("Finished defragmenting etcd member[{}]\n", ctl.endpoints),
        );
        ctl.prints(&["alarm", "list"], "");
        Ok(())
    });
}

#[test]
fn etcdctl_watches_keys_that_are_typed() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl watch", |scratch| {
        let (member, ctl) = one(scratch, program)?;
        keeps_history(&member)?;
        for value in ["1", "2"] {
            ctl.prints(&["put", "k", value], "OK\n"); // revisions 2 and 3
        }
        ctl.prints(&["del", "k"], "1\n");
        let mut watch = Running::start(scratch, &ctl, &["watch", "-i"])?;
        let past = "PUT\nk\n1\nPUT\nk\n1\nk\n2\nDELETE\nk\n2\nk\n\n";
        watch.types("watch k --rev=2 --prev-kv", past)?;
        let progress = format!("{past}progress notify: 4\n");
        watch.types("progress", &progress)?;
        ctl.prints(&["put", "k", "3"], "OK\n");
        watch.has_printed(&format!("{progress}PUT\nk\n3\n"))?;

        ctl.run(&["compaction", "4"])?;
        let compacted =
            "watch was canceled (etcdserver: mvcc: required revision has been compacted)";
        ctl.fails(&["watch", "k", "--rev=2"], compacted);
        Ok(())
    });
}

/// Two watches on one stream go on at another member, each after what it got last.
#[test]
fn etcdctl_watches_on_when_its_member_is_killed() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl watch, failover", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        cluster.members.iter().try_for_each(keeps_history)?;
        let ctl = Ctl { program, endpoints: cluster.endpoints() };
        let mut watch = Running::start(scratch, &ctl, &["watch", "-i"])?;
        watch.types("watch k --rev=1", "")?;
        watch.types("watch l --prefix --rev=1", "")?;

        let mut expected = String::new();
        for round in 0..3 {
            for value in 0..5 {
                let (key, value) = (["k", "l/1", "m"][value % 3], format!("{round}{value}"));
                cluster.client((round + 1) % 3)?.put(key, &value)?;
                if key != "m" {
                    expected += &format!("PUT\n{key}\n{value}\n");
                    watch.has_printed(&expected)?;
                }
            }

            cluster.members[round].kill();
            cluster.members[round].start()?;
        }
        Ok(())
    });
}

#[test]
fn etcdctl_mirrors_keys_to_another_cluster() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl make-mirror", |scratch| {
        let (from, ctl) = one(scratch, program.clone())?;
        let mut to = Member::new(scratch, Flags::new(scratch.path(), "m2")?)?;
        to.start()?;
        let copy = Ctl { program, endpoints: to.flags.client_url() };
        keeps_history(&from)?;

        let pairs = |ctl: &Ctl| ctl.run(&["get", "--prefix", ""]);
        for number in 0..30 {
            ctl.run(&["put", &format!("k{number:02}"), "v"])?;
        }
        let all = pairs(&ctl)?;

        let _mirror = Running::start(scratch, &ctl, &["make-mirror", &copy.endpoints])?;
        let same = |expected: &str| {
            eventually("the same keys in both clusters", BOUND, || {
                (pairs(&copy).ok()? == expected).then_some(())
            })
        };
        same(&all)?;

        ctl.prints(&["del", "k00", "k29"], "29\n");
        ctl.prints(&["put", "new", "v"], "OK\n");
        same("k29\nv\nnew\nv\n")
    });
}

/// `etcdctl check datascale` writes 10,000 keys, and reads the server's memory from its metrics.
#[test]
fn etcdctl_checks_how_much_data_the_server_bears() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl check datascale", |scratch| {
        let (member, ctl) = one(scratch, program)?;
        let checked = ctl.run(&["check", "datascale", "--load=s"])?;
        assert!(checked.contains("PASS: Approximate system memory used"), "{checked}");
        ctl.prints(&["get", "--prefix", "", "--limit=1"], "");
        let [size, in_use, quota] = [
            "etcd_mvcc_db_total_size_in_bytes",
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "etcd_server_quota_backend_bytes",
        ]
        .map(|name| member.metric(name).expect("served"));
        assert!(size < quota / 10.0 && in_use <= size, "{size}, {in_use}, {quota}");
        Ok(())
    });
}

/// What etcd's documentation tells operators to do when the quota is used up.
#[test]
fn etcdctl_makes_room_and_clears_the_alarm() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl alarm", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = ["--quota-backend-bytes=20000", "--auto-compaction-retention=0"]
            .map(String::from)
            .to_vec();
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let ctl = Ctl { program, endpoints: member.flags.client_url() };
        keeps_history(&member)?;

        let (client, value) = (member.client()?, "v".repeat(1000));
        let puts = (0..30).take_while(|_| client.put("k", &value).is_ok()).count();
        assert!((10..20).contains(&puts), "{puts} values of 1000 bytes in 20000");
        let alarm = ctl.run(&["alarm", "list"])?;
        assert!(alarm.contains(" alarm:NOSPACE"), "{alarm}");

        let latest = (1 + puts).to_string();
        ctl.run(&["compaction", "--physical", &latest])?;
        ctl.run(&["defrag"])?;
        let refused = "etcdserver: mvcc: database space exceeded";
        ctl.fails(&["put", "k", "v"], refused);

        assert_eq!(ctl.run(&["alarm", "disarm"])?, alarm);
        ctl.prints(&["put", "k", "v"], "OK\n");
        ctl.prints(&["alarm", "list"], "");
        Ok(())
    });
}

#[test]
fn etcdctl_sees_the_cluster_and_moves_its_leader() {
    let Some(program) = require("etcdctl") else { return };
    scenario("etcdctl cluster", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let ctl = Ctl { program: program.clone(), endpoints: cluster.endpoints() };
        eventually("every member has published its name", BOUND, || {
            let list = ctl.run(&["member", "list"]).ok()?;
            let started = |name| list.contains(&format!(", started, {name}, http://127.0.0.1:"));
            ["m1", "m2", "m3"].into_iter().all(started).then_some(())
        })?;
        let table = ctl.run(&["member", "list", "-w", "table"])?;
        assert!(table.contains("IS LEARNER"), "{table}");
        let status = ctl.run(&["endpoint", "status", "--cluster", "-w", "table"])?;
        assert_eq!(status.matches("http://127.0.0.1:").count(), 3, "{status}");
        assert_eq!(status.matches(" true |").count(), 1, "one leader, in\n{status}");
        let health = ctl.run(&["endpoint", "health", "--cluster"]);
        assert!(health.is_ok(), "{health:?}");

        let leader = cluster.leader(BOUND)?;
        let target = (leader + 1) % 3;
        let id = cluster.client(target)?.status()?.id;
        let at_leader = Ctl { program, endpoints: cluster.members[leader].flags.client_url() };
        let moved = at_leader.run(&["move-leader", &format!("{id:x}")])?;
        assert!(moved.starts_with("Leadership transferred from "), "{moved}");
        assert_eq!(cluster.leader(BOUND)?, target);
        at_leader.fails(&["move-leader", &format!("{id:x}")], "no leader endpoint given");

        // The leader is killed. Writes continue, and the member catches up when it returns.
        cluster.members[target].kill();
        eventually("writes go on", BOUND, || ctl.run(&["put", "k", "v"]).ok())?;
        cluster.members[target].start()?;
        assert_eq!(cluster.client(target)?.get("k")?.expect("caught up").value, "v");
        Ok(())
    });
}
