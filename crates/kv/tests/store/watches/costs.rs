//! What watches cost (E7), and those that begin at a large compacted revision (K1).

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use fastrand::Rng;
use oarlock_kv::{
    Level, Shared, Store,
    pb::{DeleteRangeRequest, Event, WatchCreateRequest, command::Op, watch_request::RequestUnion},
    prefix_end,
    watch::{Next, Settings, Stream},
};
use prost::Message;

use crate::watches::script::{Script, apply, put};

/// A client that reserves what the stream asks for.
struct Client {
    stream: Stream,
    wakes: Arc<AtomicUsize>,
    /// How often the stream had read 16 pieces without a response.
    pauses: usize,
    events: BTreeMap<i64, Vec<Event>>,
}

impl Client {
    fn watching(shared: &Shared, prefixes: impl IntoIterator<Item = String>) -> Self {
        let wakes = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&wakes);
        let wake = move || _ = count.fetch_add(1, Ordering::Relaxed);
        let mut stream = shared.watch(Settings::default(), wake);
        for prefix in prefixes {
            let (range_end, key) = (prefix_end(&prefix), prefix.into());
            let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            stream.receive(&RequestUnion::CreateRequest(create).into());
            assert!(stream.next(Duration::ZERO).is_some_and(|response| response.created));
        }
        Self { stream, wakes, pauses: 0, events: BTreeMap::new() }
    }

    /// Reads all responses, with `free` bytes that need no reservation. Calls `between` between all calls.
    fn read(&mut self, free: usize, mut between: impl FnMut()) {
        let mut reserved = free;
        loop {
            let wakes = self.wakes.load(Ordering::Relaxed);
            match self.stream.next_within(Duration::ZERO, reserved) {
                Next::Response(response) => {
                    let bytes: usize = response.events.iter().map(Event::encoded_len).sum();
                    assert!(bytes <= reserved, "E7: {bytes} bytes were made, {reserved} reserved");
                    self.events.entry(response.watch_id).or_default().extend(response.events);
                    reserved = free;
                }
                Next::Needs(bytes) => reserved = bytes,
                _ if self.wakes.load(Ordering::Relaxed) > wakes => self.pauses += 1,
                _ => return,
            }
            between();
        }
    }
}

fn delete(prefix: &str) -> Op {
    let (range_end, key) = (prefix_end(prefix), prefix.to_owned().into());
    Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

#[test]
fn watches_of_every_width_get_their_changes_within_what_they_reserved() {
    const PREFIXES: [&str; 6] = ["a", "a/1", "a/12", "a/123", "b", "c"];
    for seed in 0..crate::seeds(12) {
        let (shared, mut rng) = (Shared::new(Store::default(), 0), Rng::with_seed(seed));
        let mut client = Client::watching(&shared, PREFIXES.map(str::to_owned));
        let write = |rng: &mut Rng| match rng.u32(..3000) {
            0 => apply(&shared, &delete(PREFIXES[rng.usize(..6)])),
            1..1000 => apply(&shared, &Op::Put(put(format!("a/{}", rng.u32(..2000)), "value"))),
            _ => apply(&shared, &Op::Put(put(format!("b/{}", rng.u32(..50)), vec![0; 200]))),
        };

        for _ in 0..2 {
            for _ in 0..4000 {
                write(&mut rng);
            }
            let (free, mut more) = ([0, 1000, usize::MAX][rng.usize(..3)], 0..100);
            client.read(free, || {
                if more.next().is_some() {
                    write(&mut rng);
                }
            });
        }

        for (id, prefix) in (0..).zip(PREFIXES) {
            let expected: Vec<Event> = shared.with(|store| {
                let changes = store.changes(1).expect("nothing is compacted");
                let changes = changes.filter(|change| change.key().starts_with(prefix.as_bytes()));
                changes.map(|it| Event { prev_kv: it.previous(), ..it.to_event() }).collect()
            });
            let events = client.events.remove(&id).unwrap_or_default();
            assert!(events == expected, "E2: seed {seed}, {prefix}");
        }
    }
}

/// A stream pauses after 16 pieces of 1,000 changes in which it found no response.
#[test]
fn a_watch_does_not_look_at_the_changes_of_all_others() {
    const WATCHES: usize = 100;
    const KEYS: usize = 200;
    let shared = Shared::new(Store::default(), 0);
    for number in 0..WATCHES * KEYS {
        apply(&shared, &Op::Put(put(format!("{:03}/{number}", number % WATCHES), "")));
    }
    let mut client = Client::watching(&shared, (0..WATCHES).map(|watch| format!("{watch:03}/")));
    let bystander = Client::watching(&shared, ["other".to_owned()]);
    apply(&shared, &delete("0"));
    for number in 0..20_000 {
        apply(&shared, &Op::Put(put(format!("x{}", number % 9), "")));
    }
    apply(&shared, &Op::Put(put("000/last", "")));
    client.read(usize::MAX, || {});
    assert_eq!(client.events.values().map(Vec::len).sum::<usize>(), WATCHES * KEYS + 1);
    assert!(client.pauses <= WATCHES / 10, "E7: {} pauses", client.pauses);
    assert_eq!(bystander.wakes.load(Ordering::Relaxed), 0);
}

#[test]
fn a_wide_watch_does_not_visit_the_keys_that_have_not_changed() {
    let shared = Shared::new(Store::default(), 0);
    for key in 0..20_000 {
        apply(&shared, &Op::Put(put(format!("wide/{key}"), "")));
    }
    let mut client = Client::watching(&shared, vec!["wide/".to_owned(); 20]);
    apply(&shared, &Op::Put(put("wide/1", "")));
    for _ in 0..20_000 {
        apply(&shared, &Op::Put(put("x", "")));
    }
    apply(&shared, &Op::Put(put("wide/9", "")));
    client.read(usize::MAX, || {});
    assert_eq!(client.events.len(), 20);
    for (id, events) in &client.events {
        assert_eq!(events.len(), 2, "watch {id}");
    }
    assert!(client.pauses <= 8, "E7: {} pauses", client.pauses);
}

/// 3,000 keys are deleted at revision 3003, which is compacted.
fn after_a_compacted_deletion(level: Level) -> Script {
    let mut script = Script::new(0, Settings::default());
    script.shared.raise(level);
    script.run("put quiet 1");
    for key in 0..3000 {
        apply(&script.shared, &Op::Put(put(format!("old/{key:04}"), "")));
    }
    script.run("del old/ old0; compact 3003");
    while !script.shared.purge(10_000) {}
    script
}

#[test]
fn a_watch_of_untouched_keys_begins_at_a_compacted_deletion() {
    for (level, is_restored) in [(Level::History, false), (Level::ChangedRanges, true)] {
        let mut script = after_a_compacted_deletion(level);
        if is_restored {
            let mut image = Vec::new();
            script.shared.with(|store| store.write_image(0, &mut image)).expect("memory");
            script.shared.replace(Store::read_image(&mut &image[..]).expect("as written").0);
        }
        let mut is_canceled =
            |keys| script.run(&format!("watch {keys}; read")).contains("canceled");

        for untouched in ["quiet", "absent", "old/x", "a old/", "old0 0"] {
            assert!(!is_canceled(format!("{untouched} from=3003")), "K1: {untouched}");
            assert!(is_canceled(format!("{untouched} from=3002")), "{untouched}");
        }
        for touched in ["old/0000", "old/1234", "old/2999", "a z", "old/2 0", "a old/00000"] {
            assert!(is_canceled(format!("{touched} from=3003")), "E2: {touched}");
        }
        assert_eq!(script.run("put quiet 2; read"), "0 @3004 quiet=2 | 8 @3004 quiet=2");
    }
}

#[test]
fn the_longest_interval_means_no_progress_notifications() {
    let shared = Shared::new(Store::default(), 0);
    let mut stream = shared.watch(Settings::default().progress_interval(Duration::MAX), || {});
    let create = WatchCreateRequest { progress_notify: true, ..Default::default() };
    stream.receive(&RequestUnion::CreateRequest(create).into());

    let now = Duration::from_secs(1);
    assert!(stream.next(now).is_some_and(|response| response.created));
    assert_eq!(stream.next(now), None);
    assert_eq!(stream.next(1_000_000_000 * now), None);
}
