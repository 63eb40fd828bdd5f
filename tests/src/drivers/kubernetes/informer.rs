//! A copy of a collection, kept as client-go's informers do: list, watch, resume after the last resource version, and
//! list again only on `410 Gone`.

use super::STEP_TIMEOUT;
use super::api::{self, Api, GONE, Versions};
use super::counter::count;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Failure, Outcome};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};

/// Its thread ends with the first watch that ends after the drop.
#[derive(Debug)]
pub(super) struct Informer {
    api: Api,
    collection: &'static str,
    view: Arc<Mutex<View>>,
}

impl Informer {
    /// Returns once it has listed the collection.
    pub(super) fn start(api: &Api, collection: &'static str) -> Outcome<Self> {
        let view = Arc::new(Mutex::new(View::default()));
        retry("a first list", STEP_TIMEOUT, || view.lock().replace(&api.get(collection)?))?;
        let (client, shared) = (api.clone(), Arc::downgrade(&view));
        thread::spawn(move || {
            while let Some(view) = shared.upgrade() {
                let _ = follow(&client, collection, &view); // a lasting failure shows in `check`
                thread::sleep(Duration::from_millis(200));
            }
        });
        Ok(Self { api: api.clone(), collection, view })
    }

    /// How often it has listed the collection.
    pub(super) fn lists(&self) -> u64 {
        self.view.lock().lists
    }

    pub(super) fn count(&self, filter: impl Fn(&Value) -> bool) -> usize {
        self.view.lock().objects.values().filter(|object| filter(object)).count()
    }

    /// Waits until the copy equals a fresh list, and returns that. Fails if an event was ever skipped or repeated.
    pub(super) fn check(&self) -> Outcome<Versions> {
        let listed = retry("an informer that equals a fresh list", STEP_TIMEOUT, || {
            let listed = api::versions(api::items(&self.api.get(self.collection)?))?;
            self.compare(&listed).map(|()| listed)
        })?;
        let wrong = self.view.lock().wrong.clone();
        wrong.map_or(Ok(listed), |wrong| Err(Failure::new(format!("MISSED: {self}: {wrong}"))))
    }

    /// Fails unless the copy has exactly these objects.
    pub(super) fn compare(&self, expected: &Versions) -> Outcome {
        let seen = api::versions(self.view.lock().objects.values())?;
        ensure(seen == *expected, || format!("{self}: it has {seen:?}, not {expected:?}"))
    }
}

impl fmt::Display for Informer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let View { events, lists, .. } = *self.view.lock();
        write!(f, "the informer of {} after {events} events and {lists} lists", self.collection)
    }
}

/// Lists if it has to, and then reads one watch to its end.
fn follow(api: &Api, collection: &str, view: &Mutex<View>) -> Outcome {
    if view.lock().is_expired {
        let list = api.get(collection)?;
        view.lock().replace(&list)?;
    }
    let version = view.lock().version;
    let watch =
        format!("{collection}?watch=true&allowWatchBookmarks=true&resourceVersion={version}");
    let response = api.open(&watch)?;
    view.lock().is_expired = response.status == GONE;
    ensure(response.status == 200, || format!("{watch} answers {}", response.status))?;
    response.body.lines().try_for_each(|line| view.lock().apply(&serde_json::from_str(&line?)?))
}

#[derive(Debug, Default)]
struct View {
    objects: BTreeMap<String, Value>,
    /// The resource version up to which `objects` has every change.
    version: u64,
    /// Whether Kubernetes has said that no watch can resume from `version`.
    is_expired: bool,
    lists: u64,
    events: u64,
    /// The first answer that contradicted earlier ones.
    wrong: Option<String>,
}

impl View {
    fn replace(&mut self, list: &Value) -> Outcome {
        let version = api::version(list)?;
        if version < self.version {
            self.wrong.get_or_insert(format!("a list at version {version} after {}", self.version));
        }
        self.objects = api::items(list).map(|it| (api::name(it).to_owned(), it.clone())).collect();
        (self.version, self.is_expired) = (version, false);
        self.lists += 1;
        Ok(())
    }

    /// Applies an event of a watch. Fails if the event ends the watch.
    fn apply(&mut self, event: &Value) -> Outcome {
        let (kind, object) = (event["type"].as_str().unwrap_or_default(), &event["object"]);
        if kind == "ERROR" {
            self.is_expired = object["code"] == GONE;
            return Err(Failure::new(object.to_string()));
        }
        let (name, version) = (api::name(object), api::version(object)?);
        let previous = std::mem::replace(&mut self.version, version);
        if kind == "BOOKMARK" {
            return Ok(());
        }
        self.events += 1;
        let before = match kind {
            "DELETED" => self.objects.remove(name),
            _ => self.objects.insert(name.to_owned(), object.clone()),
        };
        let counts = (before.as_ref().and_then(count), count(object));
        let skips = kind == "MODIFIED" && counts.0.map(|count| count + 1) != counts.1;
        if version <= previous || before.is_none() != (kind == "ADDED") || skips {
            self.wrong.get_or_insert(format!("{event} at version {previous}, after {before:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Whether these events of one object, each with its kind, version and count, are found wrong.
    fn is_wrong(events: &[(&str, u64, u64)]) -> bool {
        let mut view = View::default();
        for (kind, version, count) in events {
            let (version, annotations) = (version.to_string(), json!({"count": count.to_string()}));
            let metadata =
                json!({"name": "c", "resourceVersion": version, "annotations": annotations});
            view.apply(&json!({"type": kind, "object": {"metadata": metadata}})).expect("no error");
        }
        view.wrong.is_some()
    }

    #[test]
    fn a_skipped_repeated_or_late_event_is_noticed() {
        let added = ("ADDED", 2, 0);
        assert!(!is_wrong(&[added, ("MODIFIED", 4, 1), ("BOOKMARK", 5, 0), ("DELETED", 6, 1)]));
        assert!(is_wrong(&[added, ("MODIFIED", 4, 2)]));
        assert!(is_wrong(&[added, ("MODIFIED", 4, 1), ("MODIFIED", 4, 1)]));
        assert!(is_wrong(&[added, ("BOOKMARK", 5, 0), ("MODIFIED", 4, 1)]));
        assert!(is_wrong(&[added, ("ADDED", 3, 0)]));
        assert!(is_wrong(&[("DELETED", 2, 0)]));
    }

    #[test]
    fn only_gone_asks_for_a_new_list() {
        for (code, expires) in [(500, false), (GONE, true)] {
            let mut view = View::default();
            view.apply(&json!({"type": "ERROR", "object": {"code": code}})).expect_err("it ends");
            assert_eq!(view.is_expired, expires);
        }
    }
}
