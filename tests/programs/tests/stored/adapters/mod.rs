//! The directories of both adapters. Do not change the commands or the states: the archives hold them.

mod openraft_0_10;
mod openraft_0_9;
mod raft_storage;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use oarlock_openraft::{Json, Options, wal};
use serde::{Deserialize, Serialize};

use crate::{Outcome, check_archives, check_new_data};

/// A request of openraft. Its state machine is a set of the added numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(u64, String),
    Batch(BTreeMap<Vec<u8>, Vec<u8>>),
    Document(Option<serde_json::Value>),
}

impl Command {
    fn add(number: u64) -> Self {
        Self::Add(number, "x".repeat(1000))
    }

    /// One that JSON cannot hold.
    fn binary() -> Self {
        Self::Batch([(vec![0, 200, 255], vec![255; 300]), (vec![], vec![])].into())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }
}

fn message_pack() -> Options {
    Options::new().log(wal::Options::new().segment_size(64 << 10))
}

fn json() -> Options<Json> {
    message_pack().encoding()
}

fn block_on(work: impl Future<Output = Outcome>) -> Outcome {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

fn write_plain(dir: &Path) -> Outcome {
    raft_storage::write_plain(&dir.join("raft-rs"))?;
    block_on(openraft_0_9::write_plain(&dir.join("openraft")))
}

fn check_plain(dir: &Path) -> Outcome {
    raft_storage::check_plain(&dir.join("raft-rs"))?;
    block_on(openraft_0_9::check_plain(&dir.join("openraft")))
}

fn write_imports(dir: &Path) -> Outcome {
    raft_storage::write_imports(&dir.join("raft-rs"))?;
    block_on(openraft_0_9::write_imports(&dir.join("openraft-0.9")))?;
    block_on(openraft_0_10::write_member(&dir.join("openraft-0.10/1")))
}

fn check_imports(dir: &Path) -> Outcome {
    raft_storage::check_imports(&dir.join("raft-rs"))?;
    block_on(openraft_0_9::check_imports(&dir.join("openraft-0.9")))?;
    block_on(openraft_0_10::check_import_of_0_9(&dir.join("openraft-0.9/imported")))?;
    block_on(openraft_0_10::check_member(&dir.join("openraft-0.10/1")))
}

#[test]
fn logs_of_releases_keep_their_entries_votes_members_and_snapshots() {
    check_archives(
        &["storage-4d61b38", "storage-open-4602a06", "storage-plain-114788d"],
        check_plain,
    );
}

#[test]
fn imports_of_releases_are_whole_or_do_not_open() {
    let archives = [
        "storage-6b65bdc",
        "storage-a41a732",
        "storage-db32de9",
        "storage-4602a06",
        "storage-114788d",
    ];
    check_archives(&archives, check_imports);
}

/// With 0.10, that call did not see the `DiskSnapshots`, so their directory names no owner.
#[test]
fn members_that_ran_on_the_open_of_preview_11_start_as_the_readme_says() {
    check_archives(&["storage-unowned-4602a06"], |dir| {
        block_on(openraft_0_9::check_member_of_open(&dir.join("openraft-0.9/1")))?;
        block_on(openraft_0_10::check_member_of_open(&dir.join("openraft-0.10/1")))
    });
}

#[test]
fn new_data_holds_the_same() {
    check_new_data("storage-plain", write_plain, check_plain);
    check_new_data("storage", write_imports, check_imports);
}
