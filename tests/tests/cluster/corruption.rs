//! A member whose state differs from the others' is named in an alarm, and replaced as docs/operate/recover.md says.

use crate::util::{EX_CONFIG, SOON, accepted, has_applied, joiner, put_eventually, segments};
use bytes::Bytes;
use oarlock_tests::{Failure, Outcome, eventually, scenario};
use oarlock_wal::{Batch, Entry, Options};
use std::path::Path;
use std::time::Duration;
use tonic::Code;

/// Changes a byte of `value` in the closed log below `data_dir`, as a faulty memory does before a member writes: every
/// checksum is right.
fn change_value(data_dir: &Path, value: &str) -> Outcome {
    let segments = segments(data_dir)?;
    let log = Options::new().open(segments[0].parent().ok_or_else(|| Failure::new("no log"))?)?;
    let mut entries: Vec<Entry> = log.entries(log.first_index()..log.last_index() + 1, u64::MAX)?;
    let find =
        |entry: &Entry| entry.data.windows(value.len()).position(|at| at == value.as_bytes());
    let (first, at) = (0..entries.len())
        .find_map(|entry| Some((entry, find(&entries[entry])?)))
        .ok_or_else(|| Failure::new("the log does not hold the value"))?;
    let mut data = entries[first].data.to_vec();
    data[at] ^= 1;
    entries[first].data = Bytes::from(data);
    log.wait(log.append_replacing(&Batch::of(&entries[first..]))?)?;
    log.close()?;
    Ok(())
}

#[test]
fn a_member_with_another_state_is_named_and_replaced() {
    scenario("corruption", |scratch| {
        let mut cluster =
            oarlock_tests::Cluster::start_with(scratch, 3, &["--corrupt-check-time=1s"])?;
        let client = cluster.client(0)?;
        client.put("boat", "oarlock")?;
        let damaged = cluster.client(2)?;
        has_applied(&damaged, "boat", "oarlock")?;
        let id = damaged.status()?.id;
        let process = cluster.members[2].process()?;
        process.terminate()?;
        assert_eq!(process.wait(SOON)?.code(), Some(0));
        cluster.members[2].kill(); // forget the process
        assert!(client.corrupt()?.is_empty(), "healthy members are equal");
        change_value(&cluster.members[2].flags.data_dir, "oarlock")?;
        cluster.members[2].spawn()?;
        has_applied(&damaged, "boat", "narlock")?;

        // The alarm names the member, and writes are refused, since they could depend on its state. Reads still work.
        let named =
            eventually("the alarm", SOON, || client.corrupt().ok().filter(|ids| !ids.is_empty()))?;
        assert_eq!(named, [id]);
        let refused = client.put("boat", "other").expect_err("the alarm is raised");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::DataLoss, "etcdserver: corrupt cluster")
        );
        assert_eq!(client.get("boat")?.expect("it is there").value, "oarlock");
        let log = cluster.members[0].log_text();
        assert!(
            log.contains(&format!("the state of m3 ({id:x}) is not that of the majority")),
            "{log}"
        );

        // It is replaced, and everything goes on.
        accepted("the removal", || client.member_remove(id))?;
        assert_eq!(cluster.members[2].process()?.wait(SOON)?.code(), Some(EX_CONFIG));
        cluster.members.pop();
        client.clear_corrupt(id)?;
        put_eventually(&client, "boat", "other", SOON)?;
        let mut fourth = joiner(scratch, &cluster, "m4")?;
        fourth.flags.extra = cluster.members[0].flags.extra.clone();
        accepted("the addition", || client.member_add(&fourth.flags.peer_url(), false))?;
        fourth.start()?;
        has_applied(&fourth.client()?, "boat", "other")?;
        std::thread::sleep(Duration::from_secs(3)); // some comparisons
        assert!(client.corrupt()?.is_empty(), "all are equal again");
        Ok(())
    });
}
