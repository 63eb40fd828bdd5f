//! A new version drops no stored field unasked, and its migration runs once, at one entry on all members.

use std::assert_matches;
use std::time::Duration;

use oarlock_service::raftnode::NodeEnd;
use oarlock_service::{Entry, Error, Node, Service};
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites, fails, started, wait_for};

/// The entry of a migration: format 2, the version that it needs, and the version of its writer.
const MIGRATION_TO_VERSION_1: &[u8] = b"\x02\x01\0\0\0\x01\0\0\0";

/// A service whose commands set the field `$field`.
macro_rules! contact {
    ($name:ident, $version:literal, $(#[$attribute:meta])* $field:ident, $removed:expr) => {
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        pub(crate) struct $name {
            $(#[$attribute])*
            $field: Option<String>,
        }

        impl Service for $name {
            type Command = String;
            type Output = ();
            const VERSION: u32 = $version;
            const REMOVED_FIELDS: &[&str] = $removed;
            fn apply(&mut self, mail: String) {
                self.$field = Some(mail);
            }
        }
    };
}

contact!(Contact, 0, mail, &[]);
contact!(Renamed, 1, email, &[]);
contact!(
    Aliased,
    1,
    #[serde(alias = "mail")]
    email,
    &[]
);
contact!(Removed, 1, email, &["mail"]);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Migrated {
    pub(crate) mail: Option<String>,
    pub(crate) addresses: Vec<String>,
    pub(crate) migrations: u32,
}

impl Service for Migrated {
    type Command = String;
    type Output = ();
    const VERSION: u32 = 1;
    const MIGRATIONS: &[(u32, fn(&mut Self))] = &[(1, |it| {
        it.addresses = it.mail.take().into_iter().collect();
        it.migrations += 1;
    })];
    fn apply(&mut self, mail: String) {
        self.addresses.push(mail);
    }
    fn apply_at(&mut self, mail: String, entry: Entry) {
        if entry.version == 0 { self.mail = Some(mail) } else { self.apply(mail) }
    }
    fn version(mail: &String) -> u32 {
        u32::from(mail.starts_with("new"))
    }
}

/// The version after [`Migrated`], without the emptied field and the migration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Cleaned {
    addresses: Vec<String>,
    migrations: u32,
}

impl Service for Cleaned {
    type Command = String;
    type Output = ();
    const VERSION: u32 = 2;
    const UNCHECKED_UPGRADE: u32 = 2;
    fn apply(&mut self, mail: String) {
        self.addresses.push(mail);
    }
}

/// The same, but it says so, and drops the old field whatever it holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Declared {
    addresses: Vec<String>,
    migrations: u32,
}

impl Service for Declared {
    type Command = String;
    type Output = ();
    const VERSION: u32 = 2;
    const REMOVED_FIELDS: &[&str] = &["mail"];
    const REMOVED_MIGRATION: u32 = 1;
    fn apply(&mut self, mail: String) {
        self.addresses.push(mail);
    }
    fn version(_: &String) -> u32 {
        0
    }
}

fn alone<S: Service>(sites: &Sites) -> Result<Node<S>, Error> {
    sites.at(0).found(&sites.urls[..1]).wait().map(|node| node.with_timeout(BOUND))
}

fn state<S: Service>(node: &Node<S>) -> S {
    node.read(S::clone).wait().expect("it is confirmed")
}

/// A stopped member whose snapshot has a value in `mail`.
fn with_mail(count: usize) -> Sites {
    let sites = Sites::new(count);
    let node = started(sites.at::<Contact>(0).found(&sites.urls[..1]));
    node.propose("ann".into()).wait().expect("it is applied");
    node.handle().compact_log(node.handle().vitals().commit, BOUND).wait().expect("a snapshot");
    sites
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_version_that_would_drop_a_field_does_not_start_and_the_old_one_does() {
    let sites = with_mail(1);
    let refused = alone::<Renamed>(&sites);
    assert!(matches!(refused, Err(Error::Upgrade { .. })), "V8: {refused:?}");
    let refused = fails(refused, "would drop the field `mail`").to_string();
    assert!(
        ["serde(rename)", "REMOVED_FIELDS", "MIGRATIONS"].iter().all(|it| refused.contains(it)),
        "{refused}"
    );
    let old = alone::<Contact>(&sites).expect("the way back is open");
    assert_eq!(state(&old).mail.as_deref(), Some("ann"));

    let backup = sites.root.path().join("backup");
    old.backup(&backup).wait().expect("it is written");
    let other = Sites::new(1);
    fails(
        other.at::<Renamed>(0).restore(&backup, &other.urls).wait(),
        "would drop the field `mail`",
    );
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_joiner_that_would_drop_a_field_ends() {
    let sites = with_mail(2);
    let old = alone::<Contact>(&sites).expect("it starts");
    state(&old);
    old.handle().compact_log(old.handle().vitals().commit, BOUND).wait().expect("it is compacted");
    old.invite(&sites.urls[1]).wait().expect("it is invited");
    let joined = sites.at::<Renamed>(1).join(&sites.urls).wait();
    fails(joined.and_then(|node| node.read(Clone::clone).wait()), "would drop the field `mail`");
}

/// A new version drops no stored value unasked (V8).
#[test]
fn a_field_of_a_command_in_the_log_is_checked_before_the_member_runs() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Book<C, const V: u32>(Vec<C>);
    impl<C: Service, const V: u32> Service for Book<C, V> {
        type Command = C;
        type Output = ();
        const VERSION: u32 = V;
        fn apply(&mut self, contact: C) {
            self.0.push(contact);
        }
    }
    let sites = Sites::new(1);
    let old = alone::<Book<Contact, 0>>(&sites).expect("it starts");
    old.propose(Contact { mail: Some("ann".into()) }).wait().expect("it is applied");
    drop(old);
    let refused = alone::<Book<Renamed, 1>>(&sites);
    assert!(matches!(refused, Err(Error::Upgrade { .. })), "V8: {refused:?}");

    // The snapshot of this state has no such field, but a lagging member would still get the command.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Count<C, const V: u32>(u32, #[serde(skip)] Option<C>);
    impl<C: Service, const V: u32> Service for Count<C, V> {
        type Command = C;
        type Output = ();
        const VERSION: u32 = V;
        fn apply(&mut self, _: C) {
            self.0 += 1;
        }
    }
    let other = Sites::new(1);
    let old = alone::<Count<Contact, 0>>(&other).expect("it starts");
    old.propose(Contact { mail: Some("ann".into()) }).wait().expect("it is applied");
    old.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(old);
    fails(alone::<Count<Renamed, 1>>(&other), "would drop the field `mail`");

    let new = alone::<Book<Aliased, 1>>(&sites).expect("it reads the field");
    assert_eq!(state(&new).0[0].email.as_deref(), Some("ann"));
}

#[test]
fn a_declared_removal_passes_and_a_version_that_was_reached_is_never_refused() {
    let sites = with_mail(1);
    let node = alone::<Removed>(&sites).expect("it is declared");
    wait_for("the level upgrade", || (node.handle().levels().machine == 1).then_some(()));
    drop(node);
    assert_eq!(
        state(&alone::<Renamed>(&sites).expect("the snapshot still has the field")).email,
        None
    );
}

/// A new version drops no stored value unasked (V8).
#[test]
fn the_old_program_refuses_a_snapshot_in_which_its_field_has_a_new_name() {
    let sites = with_mail(1);
    for _ in 0..2 {
        let held = started(sites.at::<Aliased>(0).max_version(0).found(&sites.urls));
        assert_eq!(state(&held).email.as_deref(), Some("ann"));
        held.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        drop(held);
        fails(alone::<Contact>(&sites), "it needs version 1 of the service");
    }
}

/// A migration runs once, at one entry (V9).
#[test]
fn a_migration_runs_once_on_each_member_and_before_the_commands_of_its_version() {
    let sites = Sites::new(3);
    let mut old = sites.found::<Contact>(3);
    old[0].propose("first".into()).wait().expect("it is applied");

    let mut upgrade = |site: usize| {
        drop(old.pop());
        started(sites.at::<Migrated>(site).found(&sites.urls))
    };
    let (c, b) = (upgrade(2), upgrade(1));
    c.propose("during".into()).wait().expect("an old command");
    assert_eq!(state(&b), Migrated { mail: Some("during".into()), ..Migrated::default() });

    let waiting = b.propose("new".into());
    let nodes = [upgrade(0), b, c];
    waiting.wait().expect("it follows the migration");

    let expected =
        Migrated { mail: None, addresses: vec!["during".into(), "new".into()], migrations: 1 };
    for node in &nodes {
        assert_eq!(state(node), expected, "V9");
        wait_for("a snapshot", || (node.handle().status().snapshot_index > 0).then_some(()));
    }

    // As a second leader may propose it.
    nodes[0].handle().propose(MIGRATION_TO_VERSION_1).wait().expect("it is applied");
    assert_eq!(state(&nodes[0]), expected, "V9: it has run twice");

    for node in &nodes {
        _ = (state(node), node.handle().snapshot_now(BOUND).wait());
    }
    drop(nodes);
    assert_eq!(state(&sites.found::<Migrated>(3)[1]), expected, "V9");
    assert_eq!(state(&sites.found::<Cleaned>(3)[2]).addresses, expected.addresses);
}

/// A migration runs once, at one entry (V9).
#[test]
fn a_migration_waits_for_its_version_and_holds_back_its_commands() {
    let sites = with_mail(1);
    let node = started(sites.at::<Migrated>(0).max_version(0).found(&sites.urls));
    let held = node.with_timeout(Duration::from_millis(300)).propose("new".into()).wait();
    assert!(matches!(held, Err(Error::Version { .. })), "V9: {held:?}");
    fails(held, "is held at it by `max_version`");
    node.propose("old".into()).wait().expect("it gets the old rule");
    assert_eq!(state(&node), Migrated { mail: Some("old".into()), ..Migrated::default() });
    drop(node);
    fails(alone::<Cleaned>(&sites), "would drop the field `mail`");
    let node = alone::<Migrated>(&sites).expect("it starts");
    let moved = node.wait_for(|it| it.addresses.first().cloned()).wait();
    assert_eq!(moved.ok().as_deref(), Some("old"));
}

#[test]
fn a_member_that_lacks_a_migration_in_its_log_ends_and_says_so() {
    let sites = Sites::new(1);
    let node = alone::<Renamed>(&sites).expect("it starts");
    node.propose("ann".into()).wait().expect("it is applied");
    drop(node.handle().propose(MIGRATION_TO_VERSION_1));
    let error = fails(node.until_end().wait(), "which `Service::MIGRATIONS` lacks");
    assert_matches!(error, Error::Ended(NodeEnd::Failed(_)));
}

/// A migration runs once, at one entry (V9).
#[test]
fn a_migration_that_is_added_without_a_new_version_ends_the_member() {
    let sites = Sites::new(1);
    alone::<Renamed>(&sites)
        .expect("it starts")
        .propose("ann".into())
        .wait()
        .expect("it is applied");
    let read = alone::<Migrated>(&sites).and_then(|node| node.read(Clone::clone).wait());
    fails(read, "raise `Service::VERSION`");
    assert_eq!(state(&alone::<Renamed>(&sites).expect("it starts")).email.as_deref(), Some("ann"));
}

#[test]
fn a_restore_by_a_newer_program_keeps_the_way_back_open() {
    let (sites, other) = (Sites::new(1), Sites::new(1));
    let (node, backup) =
        (alone::<Migrated>(&sites).expect("it starts"), sites.root.path().join("backup"));
    node.propose("new".into()).wait().expect("it is applied");
    node.backup(&backup).wait().expect("it is written");
    let held = started(other.at::<Cleaned>(0).max_version(1).restore(&backup, &other.urls));
    state(&held);
    held.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(held);
    let back = state(&alone::<Migrated>(&other).expect("the way back is open"));
    assert_eq!((back.addresses, back.migrations), (vec!["new".to_owned()], 1));
}

#[test]
fn a_panic_names_its_entry() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Fragile;
    impl Service for Fragile {
        type Command = ();
        type Output = ();
        fn apply(&mut self, (): ()) {}
        fn apply_at(&mut self, (): (), entry: Entry) {
            panic!("index {}", entry.index);
        }
    }
    let sites = Sites::new(1);
    let node = alone::<Fragile>(&sites).expect("it starts");
    node.propose(()).wait().expect_err("it panics");
    let text = fails(node.until_end().wait(), "index ").to_string();
    let index = text.split("index ").nth(1).and_then(|it| it.split(' ').next()).expect("the index");
    assert!(text.contains(&format!("at entry {index})")), "{text}");
}

/// No state skips a migration (V12).
#[test]
fn no_log_snapshot_or_backup_skips_a_migration_that_was_removed() {
    let (sites, other) = (Sites::new(1), Sites::new(1));
    let backup = sites.root.path().join("backup");
    for has_snapshot in [false, true] {
        let old = alone::<Contact>(&sites).expect("the way back is open");
        old.propose("ann".into()).wait().expect("it is applied");
        old.backup(&backup).wait().expect("it is written");
        if has_snapshot {
            old.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        }
        drop(old);
        let refused = alone::<Declared>(&sites);
        assert!(matches!(refused, Err(Error::Upgrade { .. })), "V12: {refused:?}");
        fails(refused, "Go through version 1");
    }
    let refused = other.at::<Declared>(0).restore(&backup, &other.urls).wait();
    assert!(refused.is_err(), "V12: the backup is restored");
    fails(refused, "Go through version 1");

    let restored = started(other.at::<Migrated>(0).restore(&backup, &other.urls));
    for (sites, between) in
        [(&other, restored), (&sites, alone::<Migrated>(&sites).expect("it starts"))]
    {
        between.propose("new".into()).wait().expect("it follows the migration");
        between.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        drop(between);
        assert_eq!(
            state(&alone::<Declared>(sites).expect("the advice works")).addresses,
            ["ann", "new"]
        );
    }
}

/// No state skips a migration (V12).
#[test]
fn a_new_cluster_begins_after_the_migration_that_was_removed() {
    let sites = Sites::new(1);
    for (round, has_snapshot) in [true, false, true, false].into_iter().enumerate() {
        let node = alone::<Declared>(&sites).expect("V12: it has begun without the migration");
        assert_eq!(state(&node).addresses.len(), round);
        if has_snapshot {
            node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        }
        node.propose("ann".into()).wait().expect("it is applied");
    }
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_field_that_is_renamed_without_a_version_is_missed_also_after_an_upgrade() {
    contact!(Kept, 1, mail, &[]);
    let sites = with_mail(1);
    let held = started(sites.at::<Kept>(0).max_version(0).found(&sites.urls));
    let before = held.handle().status().snapshot_index;
    drop(held);
    let node = alone::<Kept>(&sites).expect("nothing has changed");
    let has_snapshot = || node.handle().status().snapshot_index > before;
    wait_for("a snapshot of this version (V2)", || has_snapshot().then_some(()));
    drop(node);
    fails(alone::<Renamed>(&sites), "decoding skips the field `mail`");
}
