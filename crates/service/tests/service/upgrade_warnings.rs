//! The warnings of an upgrade come once for each start, wherever the old data is (V8).

use std::time::SystemTime;

use oarlock_service::Service;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::reports;
use crate::support::{BOUND, Sites, started};

/// Counts commands of the type `C`. No other test has its versions.
#[derive(Clone, Serialize, Deserialize)]
struct Counter<C, const V: u32>(u64, #[serde(skip, default = "Option::default")] Option<C>);

impl<C, const V: u32> Default for Counter<C, V> {
    fn default() -> Self {
        Self(0, None)
    }
}

impl<C, const V: u32> Service for Counter<C, V>
where
    C: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = C;
    type Output = ();
    const VERSION: u32 = V;
    const UNCHECKED_UPGRADE: u32 = 71;
    fn apply(&mut self, _: C) {
        self.0 += 1;
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Old {
    amount: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct New {
    amount: u128,
    #[serde(default = "SystemTime::now")]
    at: SystemTime,
}

#[test]
fn a_changed_type_and_a_default_from_the_clock_are_each_warned_of_once_per_start() {
    reports::record();
    for has_snapshot in [false, true] {
        let sites = Sites::new(1);
        let old = sites.found::<Counter<Old, 70>>(1).remove(0);
        for amount in 0..3 {
            old.propose(Old { amount }).wait().expect("it is applied");
        }
        if has_snapshot {
            old.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        }
        drop(old);

        for _ in 0..2 {
            let new = started(sites.at::<Counter<New, 71>>(0).max_version(70).found(&sites.urls));
            assert_eq!(new.read(|counter| counter.0).wait().ok(), Some(3));
            for text in ["commands that have `amount` wait", "reads a clock"] {
                let warnings = reports::take(&["version 71", text]);
                assert_eq!(warnings.len(), 1, "V8: {text}: {warnings:?}");
            }
        }
    }
}
