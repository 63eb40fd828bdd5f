//! Histories that take more than one piece to read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use oarlock_kv::{
    Shared, Store,
    pb::{
        Compaction, DeleteRangeRequest, WatchCreateRequest, WatchResponse, command::Op,
        watch_request::RequestUnion,
    },
    watch::{Settings, Stream},
};

use crate::watches::script::{apply, put};

struct Client {
    stream: Stream,
    is_woken: Arc<AtomicBool>,
}

impl Client {
    fn new(shared: &Shared) -> Self {
        let is_woken = Arc::new(AtomicBool::new(false));
        let woken = Arc::clone(&is_woken);
        let wake = move || woken.store(true, Ordering::Relaxed);
        Self { stream: shared.watch(Settings::default(), wake), is_woken }
    }

    fn watch(&mut self, key: &str, range_end: &str, start_revision: i64) {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        self.stream.receive(&RequestUnion::CreateRequest(create).into());
        assert!(self.stream.next(Duration::ZERO).is_some_and(|response| response.created));
    }

    /// The next response, after as many calls as it takes.
    fn next(&mut self) -> Option<WatchResponse> {
        loop {
            let response = self.stream.next(Duration::ZERO);
            if response.is_some() || !self.is_woken.swap(false, Ordering::Relaxed) {
                return response;
            }
        }
    }
}

fn keys(response: &WatchResponse) -> impl Iterator<Item = (i64, &Bytes)> {
    let kvs = response.events.iter().filter_map(|event| event.kv.as_ref());
    kvs.map(|kv| (kv.mod_revision, &kv.key))
}

#[test]
fn a_long_history_comes_in_whole_revisions_and_in_turns() {
    let shared = Shared::new(Store::default(), 0);
    let name = |number: i64| format!("{}{number:05}", ["a", "b"][number as usize % 2]);
    for number in 2..5000 {
        apply(&shared, &Op::Put(put(name(number), vec![0; 100])));
    }

    let mut client = Client::new(&shared);
    client.watch("a", "b", 1);
    client.watch("b", "c", 1);
    client.watch("b00999", "", 1);
    client.watch("c", "d", 1);

    let (mut next, mut order) = ([2, 3], Vec::new());
    while let Some(response) = client.next() {
        let id = response.watch_id;
        order.push(id);
        if id == 2 {
            assert!(keys(&response).eq([(999, &name(999).into())]));
            continue;
        }
        for (revision, key) in keys(&response) {
            let next = &mut next[id as usize];
            assert_eq!((revision, &key[..]), (*next, name(*next).as_bytes()));
            *next += 2;
        }
        let header = response.header.expect("one").revision;
        assert!(next[id as usize] > header, "up to {header} everything was sent");
        assert!(response.events.len() <= 1000);
    }

    assert_eq!(next, [5000, 5001]);
    assert_eq!(order[..5], [0, 1, 2, 0, 1], "no watch waits for the whole history of another");
}

#[test]
fn a_revision_comes_whole_however_many_changes_it_has() {
    const KEYS: usize = 20_000;
    let shared = Shared::new(Store::default(), u64::MAX);
    for number in 0..KEYS {
        apply(&shared, &Op::Put(put(format!("a{number:05}"), "")));
    }
    let mut client = Client::new(&shared);
    client.watch("a", "b", 0);
    let all = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    apply(&shared, &Op::Put(put("a", "")));
    apply(&shared, &Op::DeleteRange(all));
    apply(&shared, &Op::Put(put("a", "")));
    let revision = KEYS as i64 + 2;

    let first = client.next().expect("the put");
    assert!(keys(&first).eq([(revision, &"a".into())]), "the deletions do not fit behind it");
    let in_the_pause = client.stream.next(Duration::ZERO);
    assert!(in_the_pause.is_none(), "E3: a part of the revision, when writers had their turn");
    assert!(client.is_woken.load(Ordering::Relaxed), "the stream has to go on by itself");
    // A compaction in the pause does not tear the revision.
    apply(&shared, &Op::Compaction(Compaction { revision: revision + 2 }));
    while !shared.purge(10_000) {}
    let second = client.next().expect("the deletions");
    let deleted = keys(&second).filter(|(at, _)| *at == revision + 1).count();
    assert_eq!(deleted, KEYS + 1, "E3: a part of the revision");
    let rest = client.next().map_or(0, |response| response.events.len());
    assert_eq!(second.events.len() + rest, KEYS + 2, "and the last put");
}
