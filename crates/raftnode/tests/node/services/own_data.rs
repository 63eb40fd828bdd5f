//! A state machine that keeps its own data (O36 to O38).

use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, BootError, Standalone, boot};
use oarlock_raftnode::error::StartError;
use oarlock_raftnode::membership::{Change, UncommittedTail};
use oarlock_raftnode::storage::{LogBatch, LogStore};

use crate::services::database::{Disk, Host, Rows, Service};
use crate::support::{WAIT_TIMEOUT, config, member, wait_for};

/// Ten ticks: long enough for a step that must not happen.
const A_WHILE: Duration = Duration::from_millis(200);

fn service() -> Service {
    Service::on_disk(config().snapshot_count(10).snapshot_catchup_entries(0))
}

#[test]
fn own_data_is_compacted_without_a_copy() {
    let service = service();
    let mut host = service.bootstrap();
    host.node().reconfigure(service.config.clone()).expect("the configuration of the start");
    host.write(105);
    wait_for("compaction", || (host.node().status().first_index > 90).then_some(()));
    assert!(host.node().stats().bare_heads > 0);
    host.cut_power();
    service.start(&mut host, &Boot::Restart).expect("the data reaches its head");
    host.wait_for_count(105);
    assert_eq!((host.disk.copies.calls(), host.disk.restores.calls()), (0, 0));
}

#[test]
fn no_head_is_written_before_the_data_is_durable() {
    let host = Service::on_disk(config()).bootstrap();
    let index = host.write(3);
    let flush = host.disk.flushes.lock.lock();
    let compacted = host.node().compact_log(index, WAIT_TIMEOUT);
    host.disk.flushes.wait_for_call();
    std::thread::sleep(A_WHILE);
    assert!(host.snapshots.ids().is_empty() && !compacted.is_ready(), "a head before the flush");
    drop(flush);
    assert_eq!(compacted.wait(), Ok(index));
}

#[test]
fn an_empty_member_causes_one_copy_while_the_log_moves_on() {
    let service = service();
    let founder = service.bootstrap();
    let mut count = 50;
    founder.node().compact_log(founder.write(count), WAIT_TIMEOUT).wait().expect("compacted");
    let joiner = service.join(&founder, &Arc::default());
    wait_for("the promotion", || {
        founder.write(10);
        count += 10;
        (founder.node().cluster().voters().count() == 2).then_some(())
    });
    joiner.wait_for_count(count as u64);
    assert_eq!((founder.disk.copies.calls(), joiner.disk.restores.calls()), (1, 1));
    wait_for("the copies to be removed", || {
        (founder.stored_copies() + joiner.stored_copies() == 0).then_some(())
    });
}

#[test]
fn a_joiner_gets_the_rows_that_are_older_than_the_log() {
    let service = Service::on_disk(config());
    let founder = service.bootstrap();
    founder.write(1);
    founder.disk.committed.lock().count += 40; // as in a database that the first member has adopted
    founder.write(1);

    let joiner = service.join(&founder, &Arc::default());
    wait_for("the promotion", || (founder.node().cluster().voters().count() == 2).then_some(()));
    joiner.node().read_index().wait().expect("it is confirmed");
    assert_eq!(joiner.disk.committed.lock().count, 42, "O37");
    assert_eq!((founder.disk.copies.calls(), joiner.disk.restores.calls()), (1, 1));
    wait_for("the copies to be removed", || {
        (founder.stored_copies() + joiner.stored_copies() == 0).then_some(())
    });
}

#[test]
fn received_content_stays_until_the_data_is_durable() {
    let service = Service::on_disk(config());
    let founder = service.bootstrap();
    founder.node().compact_log(founder.write(5), WAIT_TIMEOUT).wait().expect("compacted");
    let disk = Arc::<Disk>::default();
    let flush = disk.flushes.lock.lock();
    let mut joiner = service.join(&founder, &disk);
    disk.flushes.wait_for_call();
    std::thread::sleep(A_WHILE);
    let copies = joiner.stored_copies();
    drop(flush);
    assert_eq!(copies, 1, "the content went before the flush");

    wait_for("the copies to be removed", || {
        (founder.stored_copies() + joiner.stored_copies() == 0).then_some(())
    });
    joiner.cut_power();
    service.start(&mut joiner, &Boot::Restart).expect("the data reaches its head");
    joiner.wait_for_count(5);
    assert_eq!(disk.restores.calls(), 1);
}

#[test]
fn data_older_than_its_head_is_refused_with_both_indexes() {
    let service = Service::on_disk(config());
    let mut host = service.bootstrap();
    host.write(2);
    let old_copy = host.disk.committed.lock().clone();
    host.write(2);
    host.node().snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
    let head = host.node().status().snapshot_index;
    host.cut_power();

    for rows in [old_copy, Rows::default()] {
        let expected = (rows.applied, head);
        let rescue = Standalone::new(UncommittedTail::Discard);
        let rescued = boot(
            &mut host.log,
            &host.snapshots,
            &Boot::Standalone(Standalone { applied: Some(rows.applied), ..rescue }),
        );
        assert!(
            matches!(rescued, Err(BootError::OwnData(_))),
            "old data was not refused as such: {rescued:?}"
        );

        *host.disk.flushed.lock() = rows;
        match service.start(&mut host, &Boot::Restart) {
            Err(StartError::StateMachineBehind { applied, snapshot }) => {
                assert_eq!((applied, snapshot), expected);
            }
            other => panic!("old data was not refused as such: {other:?}"),
        }
    }
}

/// The commit index is not synced, so a power cut can leave an earlier one.
fn revert_commit_index(host: &mut Host, commit: u64) {
    let mut hard_state = host.log.state().expect("readable").hard_state;
    hard_state.commit = commit;
    host.log
        .append(&LogBatch { hard_state: Some(hard_state), ..LogBatch::default() })
        .expect("written");
}

/// The leader commits nothing without the third member, which needs a copy of the leader's data (O37).
#[test]
fn a_leader_whose_data_is_ahead_of_its_commit_index_sends_a_snapshot() {
    let service = Service::on_disk(config().snapshot_catchup_entries(0));
    let mut first = service.bootstrap();
    let second = service.join(&first, &Arc::default());
    wait_for("the promotion", || (first.node().cluster().voters().count() == 2).then_some(()));
    let cluster = first.node().change_members(Change::AddVoter(member(3))).wait().expect("added");
    let commit = first.write(2);
    first.node().compact_log(commit, WAIT_TIMEOUT).wait().expect("compacted");
    first.write(2);
    *first.disk.flushed.lock() = first.disk.committed.lock().clone(); // the database has synced by itself
    first.cut_power();
    drop(second);
    revert_commit_index(&mut first, commit);

    let mut third = Host::default();
    service.start(&mut first, &Boot::Restart).expect("it starts");
    service
        .start(&mut third, &Boot::Join { id: 3, cluster: (*cluster).clone() })
        .expect("it starts");
    wait_for("the snapshot", || (third.disk.restores.calls() > 0).then_some(()));
    third.wait_for_count(4);
    first.write(1);
    third.wait_for_count(5);
}

#[test]
fn a_rescue_keeps_what_own_data_has_applied() {
    let service = Service::on_disk(config());
    let mut host = service.bootstrap();
    let commit = host.write(1);
    let applied = host.write(2);
    *host.disk.flushed.lock() = host.disk.committed.lock().clone(); // the database has synced by itself
    host.write(2);
    host.cut_power();
    revert_commit_index(&mut host, commit);
    boot(&mut host.log, &host.snapshots, &Boot::Restart)
        .expect("a restart keeps the record of own data");

    let rescue = Standalone::new(UncommittedTail::Discard);
    let blind = boot(&mut host.log, &host.snapshots, &Boot::Standalone(rescue));
    assert!(matches!(blind, Err(BootError::AppliedUnknown { .. })), "{blind:?}");
    let rescued = boot(
        &mut host.log,
        &host.snapshots,
        &Boot::Standalone(Standalone { applied: Some(applied), ..rescue }),
    )
    .expect("rescued");
    let discarded = rescued.rescued.clone().and_then(|plan| plan.discarded).expect("two entries");
    assert_eq!(discarded.first, applied + 1, "applied entries were discarded");
    service.start(&mut host, &Boot::Restart).expect("it starts");
    assert_eq!(host.node().propose("next").wait().expect("applied").output.into_output(), Some(4));
}
