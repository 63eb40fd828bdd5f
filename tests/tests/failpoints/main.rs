//! A real server dies at each failpoint of `oarlock-raftnode`, alone, as the leader and as a follower of three, while
//! clients write; and where an error can be injected, it ends with that error.
//!
//! Each run proves that the point was reached: nothing but a point makes the server abort, and an injected error is on
//! the last line of its log. Then it starts again; the cluster takes writes, everything that was acknowledged is read
//! back, and all members have the same state at the same index.
//!
//! Every fourth point is tried in one of these places. `OARLOCK_FULL` tries every point, and `OARLOCK_LONG` also every
//! place.
//!
//! The node's own tests use the same list of points on simulated machines, which lose unsynced writes. Here only the
//! instant of the crash is artificial.
#![expect(clippy::print_stderr, reason = "how the runs went is shown with their result")]

mod life;
use life::{Cause, FailpointCluster};

#[path = "../../../crates/raftnode/tests/failpoints/points.rs"]
mod points;
use points::{Failure, Place};

use oarlock_tests::{Cluster, Failure as Problem, Outcome, Scratch, failpoint_binary, scenario};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Runs three clusters at once, since they mostly wait for elections and for servers to start.
#[test]
fn nothing_is_lost_wherever_the_server_dies() {
    scenario("failpoints", |scratch: &Scratch| {
        let binary = failpoint_binary()?;
        let outcomes = thread::scope(|scope| {
            let places = [Place::Alone, Place::Leader, Place::Follower];
            let threads = places.map(|place| {
                let binary = &binary;
                scope.spawn(move || try_all(scratch, binary, place))
            });
            threads.map(|thread| thread.join().map_err(|_| Problem::new("a thread panicked"))?)
        });
        for (runs, acked) in outcomes.into_iter().collect::<Outcome<Vec<_>>>()? {
            assert!(runs > 0 && acked > 0, "{runs} runs, {acked} acknowledged");
        }
        Ok(())
    });
}

/// In a cluster of one the node thread writes, and so hangs with the disk. A request still ends in time (O29).
#[test]
fn a_request_ends_although_a_lone_members_disk_hangs() {
    scenario("hanging-disk", |scratch: &Scratch| {
        let flags = ["--heartbeat-interval", "10", "--election-timeout", "100"];
        let mut cluster = Cluster::prepare(scratch.path(), 1, &flags, &failpoint_binary()?)?;
        cluster.start_all()?;
        let client = cluster.members[0].impatient_client(Duration::from_secs(30))?;
        client.put("before", "v")?;
        life::set_point(cluster.members[0].process()?, "raftBeforeSave=sleep(60000)")?;
        let begin = Instant::now();
        let error = client.put("k", "v").expect_err("nobody can know");
        assert_eq!(error.message(), "etcdserver: request timed out", "after {:?}", begin.elapsed());
        // Later requests are refused, and do not wait for their deadline.
        let error = client.put("k", "v").expect_err("nothing is taken");
        assert_eq!(error.message(), "etcdserver: too many requests");
        Ok(())
    });
}

/// Tries the failpoints of `place` in one cluster. Returns the numbers of runs and of acknowledged writes.
fn try_all(scratch: &Scratch, binary: &Path, place: Place) -> Outcome<(u32, u64)> {
    let name = format!("{place:?}").to_lowercase();
    let dir = scratch.path().join(&name);
    std::fs::create_dir_all(&dir)?;
    let mut cluster = FailpointCluster::new(&dir, binary, place)?;
    let begin = Instant::now();
    let mut runs = 0;
    for (point, _) in points::for_processes().filter(|(_, at)| *at == place) {
        let ends = matches!(point.failure, Failure::EndsNode | Failure::FailsBoot);
        for cause in [Some(Cause::Abort), ends.then_some(Cause::Error)].into_iter().flatten() {
            let tried = cluster.try_one(point, cause);
            tried.map_err(|problem| {
                let logs = cluster.log_tails();
                Problem::new(format!("{}, {place:?}, {cause:?}: {problem}\n{logs}", point.name))
            })?;
            runs += 1;
        }
    }
    let acked = cluster.read_back_all()?;
    eprintln!("{name}: died {runs} times in {:?}: acked {acked}, lost 0", begin.elapsed());
    Ok((runs, acked))
}
