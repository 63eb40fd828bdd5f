//! Clients that do not read, and restored stores.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use oarlock_kv::{
    Answer, Level, Shared, Store,
    pb::{DeleteRangeRequest, WatchCreateRequest, command::Op, watch_request::RequestUnion},
    watch::Settings,
};

use crate::watches::script::{Script, apply, put};

#[test]
fn a_compaction_ends_only_watches_that_need_more_than_their_allowance() {
    for (allowance, expected) in [
        (100_000, "0 @204 a=1 a=2 | 1 @204 c=3"),
        (1000, "0 canceled compacted 200 @0 | 1 @204 c=3"),
    ] {
        let mut script = Script::new(allowance, Settings::default());
        assert_eq!(
            script.run("watch a; watch c; read; put a 1; put a 2"),
            "0 created @1 | 1 created @1"
        );
        // 200 old values of 100 bytes, and a later change for a watch that needs none of them.
        for _ in 0..200 {
            apply(&script.shared, &Op::Put(put("b", vec![b'b'; 100])));
        }
        script.run("compact 200; put c 3");
        while !script.shared.purge(1000) {}
        assert_eq!(script.run("read"), expected, "{allowance} bytes");
    }
}

/// etcd issue 17529: a watch whose queue was full lost events, if they were compacted before it could go on.
#[test]
fn a_slow_watch_gets_everything_or_is_canceled() {
    let run = |allowance| {
        let mut script = Script::new(allowance, Settings::default());
        script.run("put a 0; watch a; read; put a 1; put a 2; put a 3; compact 5; put b 1");
        while !script.shared.purge(1000) {}
        let responses = script.run("read; put a 4; read");
        while !script.shared.purge(1000) {}
        assert_eq!(script.shared.with(Store::size).pinned_bytes, 0, "nothing is kept any more");
        responses
    };
    assert_eq!(run(1 << 20), "0 @6 a=1 a=2 a=3 | 0 @7 a=4");
    assert_eq!(run(0), "0 canceled compacted 5 @0");
}

/// etcd issue 18879: after many watches had ended at once, new ones got nothing.
#[test]
fn only_streams_with_something_to_read_are_woken() {
    let (shared, woken) = (Shared::new(Store::default(), 0), Arc::new(AtomicUsize::new(0)));
    let open = |key: String, range_end: &'static str| {
        let woken = Arc::clone(&woken);
        let wake = move || _ = woken.fetch_add(1, Ordering::Relaxed);
        let mut stream = shared.watch(Settings::default(), wake);
        let range_end = range_end.into();
        let create = WatchCreateRequest { key: key.into(), range_end, ..Default::default() };
        stream.receive(&RequestUnion::CreateRequest(create).into());
        assert!(stream.next(Default::default()).is_some_and(|response| response.created));
        stream
    };

    let mut streams: Vec<_> = (0..1000).map(|number| open(format!("key {number}"), "")).collect();
    streams.push(open("key".to_owned(), "kez"));
    for _ in 0..3 {
        apply(&shared, &Op::Put(put("key 7", "")));
    }
    assert_eq!(woken.load(Ordering::Relaxed), 2, "each once, until it reads");

    drop(streams);
    let mut stream = open("key 7".to_owned(), "");
    apply(&shared, &Op::Put(put("key 7", "")));
    assert_eq!(woken.load(Ordering::Relaxed), 3);
    assert_eq!(stream.next(Default::default()).expect("the change").events.len(), 1);
}

/// Every cluster raises its level moments after its start, when the first clients may watch already.
#[test]
fn a_level_upgrade_takes_no_change_from_a_watch() {
    let shared = Shared::new(Store::new(Level::NoHistory), 1000);
    let mut script = Script::new(0, Settings::default());
    script.stream = shared.watch(Settings::default(), || {});
    script.shared = shared;
    assert_eq!(script.run("watch a; read; put a 1"), "0 created @1");
    script.shared.raise(Level::History);
    while !script.shared.purge(1000) {}
    assert_eq!(script.run("read; put a 2; read"), "0 @2 a=1 | 0 @3 a=2");
    while !script.shared.purge(1000) {}
    assert_eq!(script.shared.with(Store::size).pinned_bytes, 0, "nothing is kept any more");
}

/// After a deletion of many keys with many watches, the remaining keys are matched together.
#[test]
fn many_changes_for_many_watches_wake_only_those_that_they_concern() {
    for watches in [1, 300] {
        let shared = Shared::new(Store::default(), 0);
        let woken = Arc::new(AtomicUsize::new(0));
        let open = |watches: usize, key: &'static str, woken: Arc<AtomicUsize>| {
            let wake = move || _ = woken.fetch_add(1, Ordering::Relaxed);
            let mut stream = shared.watch(Settings::default(), wake);
            for _ in 0..watches {
                let (key, range_end) = (key.into(), [key.as_bytes(), b"z"].concat().into());
                let create = WatchCreateRequest { key, range_end, ..Default::default() };
                stream.receive(&RequestUnion::CreateRequest(create).into());
                assert!(stream.next(Default::default()).is_some_and(|response| response.created));
            }
            stream
        };

        for key in 0..500 {
            apply(&shared, &Op::Put(put(format!("many {key}"), "")));
        }
        let mut concerned = open(watches, "many", Arc::default());
        let mut other = open(1, "other", Arc::clone(&woken));

        let (key, range_end) = ("many".into(), "manz".into());
        apply(&shared, &Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }));

        assert_eq!(woken.load(Ordering::Relaxed), 0, "E7: woken beside {watches} watches");
        for _ in 0..watches {
            let deletions = concerned.next(Default::default()).expect("the deletions").events;
            assert_eq!(deletions.len(), 500);
        }
        let rest = (concerned.next(Default::default()), other.next(Default::default()));
        assert_eq!(rest, (None, None));
    }
}

/// etcd issues 15271 and 20221: after a member had installed a snapshot, watches got events twice, or events from
/// before their start.
#[test]
fn a_restored_store_repeats_nothing_and_skips_nothing() {
    let mut script = Script::new(0, Settings::default());
    let ahead = |level: Level| {
        let mut store = Store::new(level);
        for value in ["1", "2", "3", "4"] {
            store.apply(&Op::Put(put("a", value)), Answer::Unwanted).expect("valid");
        }
        store.raise(Level::History);
        store
    };
    script.run("watch a; watch b; watch a from=5; watch a from=9; put a 1; read");
    script.shared.replace(ahead(Level::History));
    assert_eq!(script.run("read"), "0 @5 a=2 a=3 a=4 | 2 @5 a=4");
    assert_eq!(script.run("put b 1; read"), "1 @6 b=1");

    // Without its history, the watches cannot know what they missed.
    let mut script = Script::new(0, Settings::default());
    script.run("watch a; watch a from=9; put a 1; read");
    script.shared.replace(ahead(Level::NoHistory));
    assert_eq!(script.run("read"), "0 canceled compacted 6 @0");
    assert_eq!(script.run("put b 1; put b 1; put b 1; put a 9; read"), "1 @9 a=9");
}
