//! Each rule of the watch protocol by itself. The sources are etcd's `api/v3rpc/watch.go` and
//! `storage/mvcc/watchable_store.go`, and the issues that are named.

use std::time::Duration;

use oarlock_kv::{Level, Shared, Store, watch::Settings};

use crate::watches::script::Script;

/// Each rule's description, its script, and the expected responses.
const RULES: &[(&str, &str, &str)] = &[
    (
        "a watch without a start gets what comes after it",
        "put a 1; watch a; put a 2; read",
        "0 created @2 | 0 @3 a=2",
    ),
    (
        "a watch from the past gets the history and then what is new, without a seam",
        "put a 1; put a 2; watch a from=2; read; put a 3; read",
        "0 created @3 | 0 @3 a=1 a=2 | 0 @4 a=3",
    ),
    (
        "a watch from the future gets nothing before its time (issues 20221 and 19487)",
        "watch a from=4; put a 1; put a 2; read; progress; read; put a 3; put a 4; read",
        "0 created @1 | 0 @5 a=3 a=4",
    ),
    (
        "a watch from before the compacted revision is created, then canceled",
        "put a 1; put a 2; put a 3; compact 3; watch a from=2; read",
        "0 created @4 | 0 canceled compacted 3 @0",
    ),
    (
        "a watch that a compaction has ended can be canceled once more, and only then its id is free",
        "put a 1; put a 2; compact 3; watch a from=2 id=5; watch a id=5; cancel 5; cancel 5; watch a id=5; read",
        "5 created @3 | 5 canceled compacted 3 @0 | -1 created canceled (mvcc: duplicate watch ID provided on the \
         WatchStream) @3 | 5 canceled @3 | 5 created @3",
    ),
    (
        "a watch from the compacted revision is complete, with what that revision replaced",
        "put a 1; put a 2; put a 3; compact 3; watch a from=3 prev; read",
        "0 created @4 | 0 @4 a=2 (was 1) a=3 (was 2)",
    ),
    (
        "a compaction at the revision of a deletion does not lose it (issue 18089)",
        "put a 1; del a; put b 1; compact 3; put b 2; put b 3; watch a from=3; read",
        "0 created @6 | 0 @6 -a",
    ),
    (
        "a negative start is refused, also if nothing was compacted (pull request 20693)",
        "watch a from=-1; read",
        "-1 created canceled (etcdserver: mvcc: required revision has been compacted) @1",
    ),
    (
        "a range that ends before its first key is refused",
        "watch b a; watch b b; read",
        "-1 created canceled (mvcc: watcher range is empty) @1 \
         | -1 created canceled (mvcc: watcher range is empty) @1",
    ),
    (
        "the lowest unused ids are given in turn, and chosen ones kept apart",
        "watch a; watch a id=1; watch a; watch a id=7; cancel 0; watch a; read",
        "0 created @1 | 1 created @1 | 2 created @1 | 7 created @1 | 0 canceled @1 | 3 created @1",
    ),
    (
        "a chosen id that is in use is refused, and its watch goes on",
        "watch a id=7; watch b id=7; put a 1 b 1; read",
        "7 created @1 | -1 created canceled (mvcc: duplicate watch ID provided on the WatchStream) @1 \
         | 7 @2 a=1",
    ),
    (
        "a negative id would be taken for no watch",
        "watch a id=-1; read",
        "-1 created canceled (oarlock: a watch id must not be negative) @1",
    ),
    (
        "an empty key is the key of one zero byte",
        "watch -; watch - 0; put a 1; read",
        "0 created @1 | 1 created @1 | 1 @2 a=1",
    ),
    (
        "ranges end before their end, or never",
        "watch a b; watch b 0; put a 1 az 2 b 3 c 4; read",
        "0 created @1 | 1 created @1 | 0 @2 a=1 az=2 | 1 @2 b=3 c=4",
    ),
    (
        "changes of one revision come together, in the order of the operations, deletions by key",
        "watch - 0; put c 1 a 1 b 1; del a d; read",
        "0 created @1 | 0 @3 c=1 a=1 b=1 -a -b -c",
    ),
    (
        "predecessors are shown with modifications and deletions, not with creations",
        "watch a prev; put a 1; put a 2; del a; put a 3; read",
        "0 created @1 | 0 @5 a=1 a=2 (was 1) -a (was 2) a=3",
    ),
    (
        "filtered events are not sent, and no empty response in their place",
        "watch a noput; watch a nodelete; put a 1; read; del a; read; watch a noput nodelete; put a 2; read",
        "0 created @1 | 1 created @1 | 1 @2 a=1 | 0 @3 -a | 2 created @3 | 1 @4 a=2",
    ),
    (
        "a canceled watch gets nothing more, and a second cancelation no answer",
        "watch a; put a 1; cancel 0; cancel 0; cancel 9; put a 2; read",
        "0 created @1 | 0 canceled @2",
    ),
    ("a request without content is ignored", "nothing; watch a; read", "0 created @1"),
    (
        "requested progress is about the whole stream",
        "progress; read; watch a; watch b; put c 1; progress; read",
        "0 created @1 | 1 created @1 | -1 @2",
    ),
    (
        "requested progress never overtakes events (issue 15220)",
        "put a 1; watch b; watch a from=1; read; put a 2; progress; read",
        "0 created @2 | 1 created @2 | 1 @2 a=1 | 1 @3 a=2 | -1 @3",
    ),
    (
        "progress comes by time, unless there were events meanwhile",
        "watch a notify; watch a; read; wait 599; read; wait 1; read; put a 1; read; wait 600; read; wait 600; read",
        "0 created @1 | 1 created @1 | 0 @1 | 0 @2 a=1 | 1 @2 a=1 | 0 @2",
    ),
    (
        "a watch from the past without events of its own gets progress too (issue 17507)",
        "put b 1; put b 2; watch a from=1 notify; read; wait 600; read; progress; read",
        "0 created @3 | 0 @3 | -1 @3",
    ),
    (
        "a watch from the future gets no progress before its time",
        "watch a from=3 notify; read; wait 600; read; put b 1; put b 1; wait 600; read",
        "0 created @1 | 0 @3",
    ),
];

#[test]
fn every_rule_of_the_protocol_holds() {
    for (rule, steps, responses) in RULES {
        let mut script = Script::new(u64::MAX, Settings::default());
        assert_eq!(script.run(steps), *responses, "{rule}: {steps}");
    }
}

#[test]
fn nothing_comes_between_the_parts_of_a_response() {
    let settings = Settings::default().fragment_bytes(50);
    let mut script = Script::new(u64::MAX, settings);
    let responses = script.run("watch a z; watch a z fragment; read; put a 1 b 2 c 3; watch a");
    assert_eq!(responses, "0 created @1 | 1 created @1");
    assert_eq!(
        script.run("read"),
        "2 created @2 | 0 @2 a=1 b=2 c=3 | 1 fragment @2 a=1 b=2 | 1 @2 c=3"
    );
    script.run("put a 1 b 2 c 3");
    let first: Vec<_> =
        (0..2).map(|_| script.stream.next(script.now).expect("a response")).collect();
    assert_eq!(first.iter().map(|response| response.fragment).collect::<Vec<_>>(), [false, true]);
    // Answers to new requests, and events of other watches, wait for the last fragment.
    assert_eq!(
        script.run("cancel 1; watch b; read"),
        "1 @3 c=3 | 1 canceled @3 | 3 created @3 | 2 @3 a=1"
    );
}

#[test]
fn limits_are_refused_and_leave_room_when_watches_end() {
    let settings = Settings::default().watches(2).key_bytes(10);
    let mut script = Script::new(u64::MAX, settings);
    let refused =
        "-1 created canceled (oarlock: too many watches on one stream: open another one) @1";
    assert_eq!(
        script.run("watch aaaa aaab; watch bbb; watch a; watch c; cancel 0; watch aaaaaaaa; read"),
        format!(
            "0 created @1 | {refused} | 1 created @1 | {refused} | 0 canceled @1 | 2 created @1"
        )
    );

    let stream = &mut script.stream;
    stream.refuse("etcdserver: permission denied");
    while stream.has_room() {
        stream.refuse("full");
    }
    let waiting = std::iter::from_fn(|| stream.next(Duration::ZERO)).count();
    assert_eq!(waiting, 128, "answers that wait for the client");
    assert!(stream.has_room());
}

/// In a cluster with members of preview 1, every revision but the latest counts as compacted.
#[test]
fn a_store_that_keeps_only_the_latest_revision_is_watched_from_there_on() {
    let shared = Shared::new(Store::new(Level::NoHistory), u64::MAX);
    let mut script = Script::new(0, Settings::default());
    script.stream = shared.watch(Settings::default(), || {});
    script.shared = shared;
    assert_eq!(
        script.run("watch a prev; put a 1; read; put a 2; put b 1; put a 3; del a; read"),
        "0 created @1 | 0 @2 a=1 | 0 @6 a=2 (was 1) a=3 (was 2) -a (was 3)"
    );
    assert_eq!(script.run("watch a from=5; read"), "1 created @6 | 1 canceled compacted 6 @0");
    assert_eq!(
        script.run("watch a from=6; watch a from=7; read; put a 4; read"),
        "2 created @6 | 3 created @6 | 2 @6 -a | 0 @7 a=4 | 2 @7 a=4 | 3 @7 a=4"
    );
    while !script.shared.purge(1000) {}
    assert_eq!(script.shared.with(Store::size).pinned_bytes, 0, "nothing is kept any more");

    // An image of such a store does not hold the changes of its revision: the revision that is named is one that a new
    // watch can begin at. The same holds after the level is upgraded.
    let mut image = Vec::new();
    script.shared.with(|store| store.write_image(0, &mut image)).expect("memory");
    for level in [Level::NoHistory, Level::History] {
        let (mut store, _) = Store::read_image(&mut &image[..]).expect("an image");
        store.raise(level);
        let mut script = Script::new(0, Settings::default());
        script.shared.replace(store);
        assert_eq!(
            script.run("watch a from=7; watch a from=8 prev; put a 5; read"),
            "0 created @7 | 0 canceled compacted 8 @0 | 1 created @7 | 1 @8 a=5 (was 4)",
            "{level:?}"
        );
    }
}

/// A full store can only be emptied by deletions. No later revision can be written, so the deletion's own is compacted.
#[test]
fn a_compaction_at_a_large_deletion_frees_what_that_deleted() {
    for (bytes, expected) in [
        (60_000, "0 created @4 | 1 created @4 | 0 @4 -a"),
        (70_000, "0 created @4 | 0 canceled compacted 5 @0 | 1 created @4"),
    ] {
        let mut script = Script::new(0, Settings::default());
        script.run(&format!("put b 1; put a {}; del a; compact 4", "*".repeat(bytes)));
        while !script.shared.purge(1000) {}
        let responses = script.run("watch a from=4; watch a from=5; read");
        assert_eq!(responses, expected, "{bytes} bytes");
        let kept = script.shared.with(Store::size).history_bytes;
        assert_eq!(kept > 0, bytes < 65_536, "{kept} bytes");
    }
}

#[test]
fn a_watch_begins_at_a_revision_that_was_skipped_to() {
    let mut script = Script::new(0, Settings::default());
    script.shared.raise(Level::ChangedRanges);
    script.run("put a 1");
    for _ in 0..2 {
        script.shared.skip_revisions(100).expect("far from the last one");
    }

    let mut image = Vec::new();
    script.shared.with(|store| store.write_image(0, &mut image)).expect("memory");
    script.shared.replace(Store::read_image(&mut &image[..]).expect("as written").0);
    script.shared.raise(Level::LeaseCheckpoints);

    let begun = script.run("watch a from=202 prev; watch - 0 from=202; read; progress; read");
    assert_eq!(begun, "0 created @202 | 1 created @202 | -1 @202", "D9");
    assert_eq!(script.run("put a 2; read"), "0 @203 a=2 (was 1) | 1 @203 a=2");
    let older = script.run("watch a from=102; read");
    assert_eq!(older, "2 created @203 | 2 canceled compacted 202 @0", "D9");
}
