//! The cost of removed groups, in bytes and messages (H27).

use std::assert_matches;
use std::ops::Range;

use oarlock_host::Error;
use oarlock_host::raftnode::storage::LogStore;
use oarlock_host::raftnode::wal::testing::Unsynced;

use super::shards::CREATED;
use super::site::{Site, TIMEOUT};
use crate::world::log_options;

fn create(site: &mut Site, groups: &Range<u64>) {
    for group in groups.clone() {
        drop(site.host(1).create_everywhere(group, [1]).expect("it is new"));
    }
    site.until("all lead", |it| it.host(1).status().leaderless == 0);
    site.steps(5);
}

fn delete(site: &mut Site, groups: Range<u64>) {
    let calls = Vec::from_iter(groups.map(|group| site.host(1).remove_everywhere(group, TIMEOUT)));
    for call in calls {
        site.wait(call).expect("the host runs");
    }
    site.until("they are destroyed", |it| it.host(1).status().removals == 0);
}

#[test]
fn the_bytes_per_removal_do_not_grow_with_concurrent_removals() {
    let [few, many] = [40, 400].map(|count| {
        let (mut site, groups) = (Site::new(1, 1), CREATED..CREATED + count);
        create(&mut site, &groups);
        let before = site.host(1).status().log.appended_bytes;
        for group in groups {
            site.host(1).remove(group).expect("it exists");
        }
        site.until("they are destroyed", |it| it.host(1).status().removals == 0);
        (site.host(1).status().log.appended_bytes - before) / count
    });
    assert!(many < 2 * few, "{few} and {many} bytes (H27)");
}

#[test]
fn a_journaled_removal_resumes_after_a_power_cut() {
    let mut site = Site::new(1, 1);
    create(&mut site, &(CREATED..CREATED + 1));
    site.host(1).remove(CREATED).expect("it exists");
    site.start(1);
    assert!(site.host(1).machines().shards.lock().is_empty(), "it runs again (H4)");
    site.until("it is destroyed", |it| it.host(1).status().removals == 0);
    assert_matches!(site.host(1).create(CREATED, [1]), Err(Error::Removed { .. }));
}

/// The journal's first index and size, as they would be after a power cut.
fn journal(site: &Site) -> (u64, u64) {
    let disk = site.disks[&1].after(Unsynced::Kept);
    let log = log_options(&disk, None).open("/data/log").expect("it opens");
    let store = log.open_group(0).expect("it has a record");
    (store.reader().first_index(), store.size())
}

#[test]
fn the_journal_keeps_one_journal_entry_of_a_deleted_group_whenever_the_power_is_cut() {
    const GROUPS: u64 = 200;
    let mut site = Site::new(1, 1);
    for (round, first) in (CREATED..CREATED + GROUPS).step_by(20).enumerate() {
        create(&mut site, &(first..first + 20));
        delete(&mut site, first..first + 20);
        site.disks[&1].cut_power_after(round as u64 % 3);
        site.steps(25);
        site.start(1);
    }
    site.steps(25);
    let (first_index, bytes) = journal(&site);
    // A deletion takes 29 bytes, and the journal grows by an eighth and by 256 journal entries before it is compacted.
    assert!(first_index > 1 && bytes < (GROUPS * 9 / 8 + 256) * 29 * 2, "{bytes} bytes (H27)");
    let is_deleted = |group| matches!(site.host(1).create(group, [1]), Err(Error::Removed { .. }));
    assert!((CREATED..CREATED + GROUPS).all(is_deleted));
}

#[test]
fn a_start_does_not_rewrite_a_journal_that_has_nothing_to_drop() {
    let mut site = Site::new(1, 1);
    create(&mut site, &(CREATED..CREATED + 300));
    site.steps(25);
    site.host(1).create(2, [1]).expect("it syncs the journal");
    site.start(1);
    let before = journal(&site);
    site.steps(25);
    site.host(1).create(1, [1]).expect("it syncs the journal");
    assert_eq!(journal(&site), before, "(H27)");
}

#[test]
fn a_restart_repeats_deletions_only_to_the_host_that_was_away() {
    let (mut site, groups) = (Site::new(3, 1), CREATED..CREATED + 100);
    site.stop(3);
    create(&mut site, &groups);
    delete(&mut site, groups);
    site.steps(50);
    site.host(1).create(1, [1]).expect("it syncs the journal");
    site.start(1);
    site.steps(100);
    let messages = site.host(1).status().rows_sent;
    assert!(messages < 100, "{messages} messages (H27)");
    site.start(3);
    assert!(site.within(100, |it| it.host(3).status().rows_sent > 100), "it confirms none (H15)");
}
