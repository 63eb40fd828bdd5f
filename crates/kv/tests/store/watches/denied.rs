//! Watches that their owner ends, because their rights have.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use oarlock_kv::{Answer, Shared, Store, auth::Change, watch::Settings};

use crate::{
    users::{by_root, protected},
    watches::script::Script,
};

fn deny(script: &mut Script, denied: &[u8]) -> Vec<i64> {
    script.stream.cancel_where(|key, _| (key == denied).then(|| "no".to_owned()))
}

#[test]
fn each_watch_is_judged_by_the_range_that_its_client_gave() {
    let mut script = Script::new(u64::MAX, Settings::default());
    script.run("watch a; watch a c; watch a 0; watch - 0");
    let mut asked = Vec::new();
    let canceled = script.stream.cancel_where(|key, end| {
        asked.push(format!("{}..{}", key.escape_ascii(), end.escape_ascii()));
        None
    });
    assert_eq!(asked, ["a..", "a..c", r"a..\x00", r"\x00..\x00"]);
    assert_eq!((canceled.len(), script.stream.watches()), (0, 4));
}

#[test]
fn a_denied_watch_gets_its_reason_and_nothing_that_was_waiting() {
    let mut script = Script::new(u64::MAX, Settings::default().fragment_bytes(50));
    script.run("watch a z fragment; watch b; watch a notify; read; put a 1 b 2 c 3");
    assert!(script.stream.next(script.now).expect("the first part").fragment);
    script.run("watch a from=2");
    assert_eq!(deny(&mut script, b"a"), [0, 2, 3]);
    assert_eq!(
        script.run("put a 4; wait 9999; read"),
        "3 created @2 | 0 canceled (no) @2 | 2 canceled (no) @2 | 3 canceled (no) @2 | 1 @3 b=2",
        "U5"
    );
    assert_eq!((script.stream.watches(), script.stream.key_bytes()), (1, 1));
    assert_eq!(script.run("cancel 0; watch a id=2; read"), "2 created @3", "the ids are free");
}

#[test]
fn the_parts_of_another_watch_stay_together() {
    let mut script = Script::new(u64::MAX, Settings::default().fragment_bytes(50));
    script.run("watch a z fragment; watch b; read; put a 1 b 2 c 3");
    assert!(script.stream.next(script.now).expect("the first part").fragment);
    assert_eq!(deny(&mut script, b"b"), [1]);
    assert_eq!(script.run("read"), "0 @2 c=3 | 1 canceled (no) @2");
}

#[test]
fn a_change_of_users_wakes_idle_streams_and_has_another_generation() {
    let (shared, wakes) = (Shared::new(protected(), 0), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&wakes);
    let _stream =
        shared.watch(Settings::default(), move || _ = counted.fetch_add(1, Ordering::SeqCst));
    let is_noticed = |change: &dyn Fn()| {
        let generation = shared.users_generation();
        change();
        (wakes.swap(0, Ordering::SeqCst) > 0, shared.users_generation() != generation)
    };
    let apply = |change| drop(shared.apply_entry(&by_root(change), Answer::Unwanted));
    assert_eq!(is_noticed(&|| apply(Change::Enable)), (false, false), "they were enabled");
    assert_eq!(is_noticed(&|| apply(Change::Disable)), (true, true));
    assert_eq!(is_noticed(&|| apply(Change::Enable)), (true, true));
    assert_eq!(is_noticed(&|| shared.replace(Store::default())), (true, true));
}
