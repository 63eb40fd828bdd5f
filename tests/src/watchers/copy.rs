//! A copy of all keys, kept by watches that share the keys out among themselves, and the rules that it checks.

use crate::pb::{KeyValue, WatchCreateRequest, WatchResponse};
use std::collections::BTreeMap;

/// The first keys of all ranges but the first. They divide the keys of the churn, the overwritten keys, and the
/// writers' keys of the first rounds.
fn bounds() -> impl Iterator<Item = String> {
    let writers = (1..=16).flat_map(|round| (0..15).map(move |at| format!("r{round:05}/{at:02}")));
    let others = (0..7).map(|at| format!("over/{at:02}"));
    ["churn/2", "churn/4"].map(str::to_owned).into_iter().chain(others).chain(writers)
}

/// How many watches share the keys.
pub(crate) const WATCHES: usize = 250;

/// The watch id of a progress notification for the whole stream.
const ALL_WATCHES: i64 = -1;

/// The kind of event for a deleted key.
const DELETE: i32 = 1;

/// One watch.
#[derive(Clone, Debug)]
struct Watch {
    from: Vec<u8>,
    end: Vec<u8>,
    /// The first revision whose changes it has not got.
    next: i64,
    /// Whether the member has confirmed the watch. Earlier progress notifications do not apply to it.
    is_created: bool,
}

/// A key in the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Copied {
    pub(crate) value: Vec<u8>,
    pub(crate) revision: i64,
    pub(crate) version: i64,
}

/// What to do after a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Take the next one.
    Read,
    /// A compaction has ended this watch: read its keys, and begin it again.
    List(usize),
}

/// The copy, and the watches that keep it.
#[derive(Debug)]
pub(crate) struct KeyCopy {
    watches: Vec<Watch>,
    pub(crate) keys: BTreeMap<Vec<u8>, Copied>,
    /// Whether to begin again after the revision in a header, as APISIX does, or after the last change, as etcd's own
    /// client does.
    trusts_headers: bool,
    /// The number of changes received.
    pub(crate) events: u64,
    /// Watches that a compaction has ended.
    pub(crate) compacted: u64,
}

impl KeyCopy {
    pub(crate) fn new(trusts_headers: bool) -> Self {
        let begins: Vec<Vec<u8>> =
            std::iter::once(vec![0]).chain(bounds().map(String::into_bytes)).collect();
        let ends = begins[1..].iter().cloned().chain([vec![0]]);
        let watches = begins.iter().cloned().zip(ends).map(|(from, end)| Watch {
            from,
            end,
            next: 1,
            is_created: false,
        });
        Self {
            watches: watches.collect(),
            keys: BTreeMap::new(),
            trusts_headers,
            events: 0,
            compacted: 0,
        }
    }

    /// The request that creates a watch. A compacted watch keeps its id on its stream, so the new id depends on
    /// `again`, the number of watches that were created again on this stream.
    pub(crate) fn begin(&mut self, number: usize, again: usize) -> WatchCreateRequest {
        let watch = &mut self.watches[number];
        watch.is_created = false;
        WatchCreateRequest {
            key: watch.from.clone(),
            range_end: watch.end.clone(),
            start_revision: watch.next,
            watch_id: (again * WATCHES + number) as i64 + 1,
        }
    }

    /// The first key of a watch, and the end of its range.
    pub(crate) fn range(&self, number: usize) -> [Vec<u8>; 2] {
        let Watch { from, end, .. } = &self.watches[number];
        [from, end].map(Clone::clone)
    }

    /// The revision up to which all watches have got everything.
    pub(crate) fn reached(&self) -> i64 {
        self.watches.iter().map(|watch| watch.next - 1).min().unwrap_or_default()
    }

    /// The keys in the range of a watch, read at `revision`, replace those that it has.
    pub(crate) fn list(&mut self, number: usize, kvs: Vec<KeyValue>, revision: i64) {
        let watch = &mut self.watches[number];
        let is_in = |key: &Vec<u8>| *key >= watch.from && (watch.end == [0] || *key < watch.end);
        self.keys.retain(|key, _| !is_in(key));
        watch.next = revision + 1;
        self.keys.extend(kvs.into_iter().map(copied));
    }

    /// Takes a response.
    ///
    /// # Errors
    /// If the response contradicts earlier changes.
    pub(crate) fn take(&mut self, response: WatchResponse) -> Result<Next, String> {
        let reached = response.header.unwrap_or_default().revision;
        if response.watch_id == ALL_WATCHES && !response.created {
            for watch in self.watches.iter_mut().filter(|watch| watch.is_created) {
                if reached + 1 < watch.next {
                    return Err(format!(
                        "progress to {reached} is told a watch from {}",
                        watch.next
                    ));
                }
                watch.next = reached + 1;
            }
            return Ok(Next::Read);
        }

        let number = (response.watch_id - 1) as usize % WATCHES;
        let watch = &mut self.watches[number];
        watch.is_created |= response.created;
        if response.compact_revision > 0 {
            let (first, next) = (response.compact_revision, watch.next);
            self.compacted += 1;
            return if first > next {
                Ok(Next::List(number))
            } else {
                Err(format!("the watch from {next} ends, although {first} can be read"))
            };
        }
        if response.canceled {
            return Err(format!("a watch is canceled: {}", response.cancel_reason));
        }

        let mut last = watch.next - 1;
        for event in response.events {
            let kv = event.kv.unwrap_or_default();
            let (revision, key) = (kv.mod_revision, String::from_utf8_lossy(&kv.key).into_owned());
            if revision < last.max(watch.next) {
                return Err(format!("{key} at {revision} comes again, or after {last}"));
            }

            last = revision;
            self.events += 1;
            let before = if event.kind == DELETE {
                self.keys.remove(&kv.key)
            } else {
                let (key, copied) = copied(kv.clone());
                self.keys.insert(key, copied)
            };

            let version = before.map_or(0, |before| before.version);
            let follows =
                if event.kind == DELETE { version > 0 } else { kv.version == version + 1 };
            if !follows {
                return Err(format!(
                    "a change of {key} is missing before {revision}: version {} comes after {version}",
                    kv.version
                ));
            }
        }

        let has_events = last >= watch.next;
        if has_events {
            watch.next = if self.trusts_headers { reached } else { last } + 1;
        }
        Ok(Next::Read)
    }
}

fn copied(kv: KeyValue) -> (Vec<u8>, Copied) {
    let KeyValue { key, value, mod_revision: revision, version, .. } = kv;
    (key, Copied { value, revision, version })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::{Event, ResponseHeader};

    fn response(watch_id: i64, reached: i64, events: &[(i64, i64)]) -> WatchResponse {
        let event = |&(mod_revision, version): &(i64, i64)| Event {
            kind: i32::from(version == 0),
            kv: Some(KeyValue { key: b"a".into(), mod_revision, version, ..Default::default() }),
        };
        WatchResponse {
            header: Some(ResponseHeader { revision: reached, ..Default::default() }),
            watch_id,
            events: events.iter().map(event).collect(),
            ..Default::default()
        }
    }

    fn copy() -> KeyCopy {
        let mut copy = KeyCopy::new(true);
        for id in 1..=WATCHES as i64 {
            let created = WatchResponse { created: true, ..response(id, 1, &[]) };
            assert_eq!(copy.take(created), Ok(Next::Read));
        }
        assert_eq!(copy.take(response(1, 4, &[(2, 1), (4, 2)])), Ok(Next::Read));
        copy
    }

    #[test]
    fn the_watches_share_all_keys_in_order() {
        let watches = KeyCopy::new(true).watches;
        assert_eq!(watches.len(), WATCHES);
        assert!(watches.windows(2).all(|pair| pair[0].from < pair[1].from));
        assert!(watches.windows(2).all(|pair| pair[0].end == pair[1].from));
    }

    #[test]
    fn changes_in_order_make_a_copy() {
        let mut copy = copy();
        assert_eq!(copy.take(response(1, 6, &[(5, 0), (6, 1)])), Ok(Next::Read));
        assert_eq!((copy.keys[&b"a"[..]].version, copy.reached()), (1, 0));
        assert_eq!(copy.take(response(ALL_WATCHES, 9, &[])), Ok(Next::Read));
        assert_eq!(copy.reached(), 9);
    }

    #[test]
    fn a_gap_a_repetition_and_progress_that_overtakes_are_found() {
        for (what, response) in [
            ("missing", response(1, 7, &[(7, 4)])),
            ("comes again", response(1, 4, &[(4, 2)])),
            ("comes again, or after 7", response(1, 7, &[(7, 3), (6, 4)])),
        ] {
            let wrong = copy().take(response).expect_err(what);
            assert!(wrong.contains(what), "{wrong}");
        }
        let mut copy = copy();
        copy.begin(0, 1);
        copy.take(response(ALL_WATCHES, 3, &[])).expect("the first watch is not there yet");
        assert_eq!(copy.reached(), 3);
        copy.take(WatchResponse { created: true, ..response(1, 4, &[]) }).expect("created");
        copy.take(response(ALL_WATCHES, 7, &[])).expect("progress");
        let wrong = copy.take(response(1, 7, &[(7, 3)])).expect_err("it came before the change");
        assert!(wrong.contains("comes again"), "{wrong}");
    }

    #[test]
    fn a_compaction_has_the_keys_listed_and_must_be_needed() {
        let ended = |compact_revision| {
            let canceled = true;
            copy().take(WatchResponse { compact_revision, canceled, ..response(1, 0, &[]) })
        };
        assert_eq!(ended(6), Ok(Next::List(0)));
        ended(5).expect_err("5 is where the watch goes on");
        let mut copy = copy();
        copy.list(0, Vec::new(), 8);
        assert!(copy.keys.is_empty());
        copy.take(response(1, 8, &[(8, 1)])).expect_err("the list was read at 8");
    }
}
