//! Backups of a service with a right checksum: the table of sessions, and the encoding of the state.

use std::collections::BTreeMap;
use std::fs;

use oarlock_service::{Node, Service};
use serde::{Deserialize, Serialize};

const URL: &str = "http://127.0.0.1:1";

/// A state with the shapes that the encoding treats specially.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Shapes {
    counts: BTreeMap<u64, u64>,
    total: u64,
    nested: Option<Option<Box<Self>>>,
    kinds: Vec<Kind>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Kind {
    Unit,
    Pair(f64, String),
    Named { inner: Option<()> },
}

impl Service for Shapes {
    type Command = ();
    type Output = ();

    const VERSION: u32 = 2;
    const MIGRATIONS: &'static [(u32, fn(&mut Self))] = &[(2, |state| state.total = 0)];

    fn apply(&mut self, (): ()) {}
}

/// A backup between its magic and its checksum.
pub fn service(data: &[u8]) {
    let mut backup = [b"OARLSVC1", data].concat();
    backup.extend(crc32fast::hash(&backup).to_le_bytes());
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("backup");
    fs::write(&path, backup).expect("written");

    // A restore reads the whole state first. It then fails for want of a directory, before it opens a port.
    let restored = Node::<Shapes>::at("", URL).restore(path, &[URL]).wait();
    assert!(restored.is_err());
}
