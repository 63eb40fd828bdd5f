//! A renamed field keeps its value on old members and through a rollback, and an upgrade that cannot be checked does
//! not start (V8).

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use oarlock_service::{Error, Node, Service};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites, fails, started, wait_for};

/// Keeps its commands, and says that old members apply them alike.
#[derive(Clone, Serialize, Deserialize)]
struct List<T, const V: u32, const UNCHECKED: u32 = 0>(Vec<T>);

impl<T, const V: u32, const UNCHECKED: u32> Default for List<T, V, UNCHECKED> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T, const V: u32, const UNCHECKED: u32> Service for List<T, V, UNCHECKED>
where
    T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = T;
    type Output = ();
    const VERSION: u32 = V;
    const UNCHECKED_UPGRADE: u32 = UNCHECKED;
    fn apply(&mut self, item: T) {
        self.0.push(item);
    }
    fn version(_: &T) -> u32 {
        0
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    mail: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Renamed {
    #[serde(alias = "mail")]
    email: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Extended {
    #[serde(skip_serializing_if = "Option::is_none")]
    mail: Option<String>,
    #[serde(default)]
    priority: u8,
}

#[derive(Clone, Serialize, Deserialize)]
struct Timed {
    mail: Option<String>,
    #[serde(default = "SystemTime::now")]
    since: SystemTime,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Snapshot {
    None,
    BeforeCommand,
    AfterCommand,
}

/// A stopped member of version 0, which has applied one command.
fn stored(mail: Option<&str>, snapshot: Snapshot) -> Sites {
    let sites = Sites::new(1);
    let node = sites.found::<List<Old, 0>>(1).remove(0);
    let take = |now| {
        node.read(|_| ()).wait().expect("it leads");
        (snapshot == now).then(|| node.handle().snapshot_now(BOUND).wait().expect("a snapshot"))
    };
    take(Snapshot::BeforeCommand);
    node.propose(Old { mail: mail.map(str::to_owned) }).wait().expect("it is applied");
    take(Snapshot::AfterCommand);
    sites
}

fn held<S: Service>(sites: &Sites) -> Result<Node<S>, Error> {
    sites.at(0).max_version(0).found(&sites.urls).wait()
}

#[test]
fn commands_wait_for_the_new_version_once_stored_data_shows_an_alias() {
    for snapshot in [Snapshot::None, Snapshot::BeforeCommand, Snapshot::AfterCommand] {
        let sites = stored(Some("a"), snapshot);
        let command = || Renamed { email: Some("b".into()) };

        let new = held::<List<Renamed, 1>>(&sites).expect("it starts");
        let early = new.with_timeout(Duration::from_millis(500)).propose(command()).wait();
        assert!(
            matches!(early, Err(Error::Version { needed: 1, .. })),
            "V8: {snapshot:?}: {early:?}"
        );
        assert_eq!(new.cluster_version(), 0);
        drop(new);

        let new = sites.found::<List<Renamed, 1>>(1).remove(0);
        new.propose(command()).wait().expect("the version rises");
        assert_eq!(new.cluster_version(), 1);
    }
}

/// A command with an id, as the guide advises for retries.
#[derive(Clone, Serialize, Deserialize)]
struct Request<N> {
    id: u8,
    operation: Operation<N>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Operation<N> {
    Add { amounts: BTreeMap<String, N> },
    Visit { amounts: u8 },
}

#[test]
fn a_changed_kind_of_value_holds_back_only_the_commands_that_have_it() {
    fn add<N>(key: &str, amount: N) -> Request<N> {
        Request { id: 1, operation: Operation::Add { amounts: [(key.into(), amount)].into() } }
    }
    let sites = Sites::new(1);
    let old = sites.found::<List<Request<u64>, 0>>(1).remove(0);
    old.propose(add("ann", 1)).wait().expect("it is applied");
    drop(old);

    let new = held::<List<Request<u128>, 1>>(&sites).expect("it starts");
    let visit = Request { id: 2, operation: Operation::Visit { amounts: 1 } };
    new.with_timeout(BOUND / 4).propose(visit).wait().expect("V8: it has not changed");
    let changed = new.with_timeout(Duration::from_millis(500)).propose(add("bob", 2)).wait();
    assert!(matches!(changed, Err(Error::Version { needed: 1, .. })), "V8: {changed:?}");
}

#[test]
fn a_member_that_has_read_no_snapshot_takes_none_until_the_version_is_upgraded() {
    let (sites, other) = (stored(Some("a"), Snapshot::None), Sites::new(1));
    let backup = sites.root.path().join("backup");

    let new = held::<List<Renamed, 1>>(&sites).expect("it starts").with_timeout(BOUND);
    new.backup(&backup).wait().expect("a backup");
    new.handle().snapshot_now(Duration::from_millis(500)).wait().expect_err("V8: a snapshot");
    drop(new);
    fails(other.at::<List<Old, 0>>(0).restore(&backup, &other.urls).wait(), "needs version 1");

    let old = sites.found::<List<Old, 0>>(1).remove(0);
    assert_eq!(
        old.read(|list| list.0.clone()).wait().ok(),
        Some(vec![Old { mail: Some("a".into()) }]),
        "V8"
    );
    drop(old);

    let new = sites.found::<List<Renamed, 1>>(1).remove(0);
    wait_for("a snapshot", || (new.handle().status().snapshot_index > 0).then_some(()));
}

#[test]
fn the_old_program_refuses_a_snapshot_after_an_alias_that_only_a_command_has_shown() {
    let sites = stored(Some("a"), Snapshot::BeforeCommand);
    let new = held::<List<Renamed, 1>>(&sites).expect("it starts").with_timeout(BOUND);
    new.read(|_| ()).wait().expect("it has replayed its log");
    new.handle().snapshot_now(BOUND).wait().expect("a joiner may need one");
    drop(new);
    fails(held::<List<Old, 0>>(&sites).and_then(|old| old.read(|_| ()).wait()), "needs version 1");
}

#[test]
fn a_none_that_is_no_longer_written_holds_back_neither_commands_nor_the_rollback() {
    let sites = stored(None, Snapshot::AfterCommand);
    let new = held::<List<Extended, 1>>(&sites).expect("it starts").with_timeout(BOUND);
    new.propose(Extended { mail: None, priority: 0 }).wait().expect("V8: it is an old command");
    new.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(new);
    assert_eq!(sites.found::<List<Old, 0>>(1)[0].read(|list| list.0.len()).wait().ok(), Some(2));
}

#[test]
fn an_upgrade_that_cannot_be_checked_starts_only_if_the_constant_names_its_version() {
    for snapshot in [Snapshot::None, Snapshot::AfterCommand] {
        let sites = stored(Some("a"), snapshot);
        fails(held::<List<Timed, 2>>(&sites), "set `Service::UNCHECKED_UPGRADE` to 2");
        fails(held::<List<Timed, 2, 1>>(&sites), "reads a clock");
        drop(sites.found::<List<Old, 0>>(1));

        let meant = sites.found::<List<Timed, 2, 2>>(1).remove(0);
        wait_for("the level upgrade", || (meant.cluster_version() == 2).then_some(()));
        meant
            .propose(Timed { mail: None, since: SystemTime::UNIX_EPOCH })
            .wait()
            .expect("it stores the commit");
        drop(meant);

        let later = started(sites.at::<List<Timed, 2>>(0).found(&sites.urls));
        assert_eq!(later.read(|list| list.0.len()).wait().ok(), Some(2), "V8: the upgrade is over");
    }
}
