//! All changes of the keys in a run, taken from a store that applies one command after the other, without its watches.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;
use oarlock_kv::{
    Store,
    pb::{Event, KeyValue, RangeRequest, WatchCreateRequest, event::EventType},
};

/// Every change since some revision, and the keys after the last one.
#[derive(Default)]
pub(super) struct History {
    /// The latest revision; 0 before the first store is seen.
    pub(super) revision: i64,
    /// The revision of the first change.
    pub(super) first: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    /// In the order of their revisions and keys, each with what it replaced.
    events: Vec<Event>,
}

pub(super) fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl History {
    /// Notes what the last command has changed, if `store` is the first to have applied it.
    pub(super) fn follow(&mut self, store: &Store) -> Result<(), String> {
        let latest = store.revision();
        if latest <= self.revision {
            return Ok(());
        }
        let is_first = self.revision == 0;
        if latest > self.revision + 1 && !is_first {
            return Err(format!("revision {latest} comes after {}", self.revision));
        }

        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let kvs = store.range(&all).map_err(|refusal| refusal.to_string())?.kvs;
        let keys = kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let before = std::mem::replace(&mut self.keys, keys);
        self.revision = latest;
        if is_first {
            self.first = latest + 1;
            return Ok(());
        }

        let put = |kv: &KeyValue| Event {
            r#type: EventType::Put.into(),
            prev_kv: before.get(&kv.key).cloned(),
            kv: Some(kv.clone()),
        };
        let delete = |kv: &KeyValue| Event {
            r#type: EventType::Delete.into(),
            prev_kv: Some(kv.clone()),
            kv: Some(KeyValue { key: kv.key.clone(), mod_revision: latest, ..Default::default() }),
        };

        let written = self.keys.values().filter(|kv| kv.mod_revision == latest).map(put);
        let gone = before.values().filter(|kv| !self.keys.contains_key(&kv.key)).map(delete);
        let mut events: Vec<Event> = written.chain(gone).collect();
        events
            .sort_by(|a, b| a.kv.as_ref().map(|kv| &kv.key).cmp(&b.kv.as_ref().map(|kv| &kv.key)));
        self.events.extend(events);
        Ok(())
    }

    /// The changes of some revisions that a watch wants.
    pub(super) fn wanted<'a>(
        &'a self,
        watch: &'a WatchCreateRequest,
        revisions: RangeInclusive<i64>,
    ) -> impl Iterator<Item = &'a Event> {
        let first = self.events.partition_point(|event| revision(event) < *revisions.start());
        let within = self.events[first..]
            .iter()
            .take_while(move |event| revision(event) <= *revisions.end());
        within.filter(|event| {
            let key = event.kv.as_ref().map_or(&b""[..], |kv| &kv.key);
            let is_in = match &watch.range_end[..] {
                [] => key == watch.key,
                [0] => key >= &watch.key[..],
                end => key >= &watch.key[..] && key < end,
            };
            is_in && !watch.filters.contains(&event.r#type)
        })
    }
}
