//! Reads a backup into a store. The layout of pages is left to `bolt`.

use prost::Message;
use std::collections::BTreeMap;

use super::{
    BackupError, Checksum, Source,
    bolt::{Bucket, Database},
    schema::{self, RevisionKey},
    source::{database_len, verify, without_checksum},
    users::UsersLoader,
};
use crate::{
    Level, Store,
    id::Id,
    pb::{AlarmChange, AlarmMember, Grant, KeyValue},
    table::{
        digest,
        version::{Value, Version},
    },
};

use crate::image::{MAX_LEN, MAX_RESTORED_REVISION};

/// What was read from a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// Every key with its history, the leases, the alarms, and what was compacted.
    pub store: Store,
    /// Buckets with data that the store cannot hold, by name, with the number of their entries. Show them to the
    /// operator.
    pub left_out: Vec<(String, u64)>,
    /// The number of keys that were attached to a lease that no longer existed. Like etcd, the store keeps them; here
    /// they belong to no lease.
    pub detached: u64,
    /// The number of permissions that are left out because they allow nothing, in etcd too. Their range is empty, or
    /// their kind of access is unknown.
    pub void_permissions: u64,
    /// The last entry of the source's log that the backup contains (etcd's *consistent index*); 0 if it names none.
    pub applied_index: u64,
}

/// What becomes of the users and roles of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UsersPolicy {
    /// The store gets them, with their passwords, and is at [`Level::Users`] if there are any. Its owner has to check
    /// callers: see [`Store::apply_entry`] and [`rights`](crate::rights).
    Keep,
    /// They are [left out](Restored::left_out), even if they are enabled.
    LeaveOut,
    /// They are left out, and a backup with authentication enabled is [an error](BackupError::UsersEnabled).
    RefuseEnabled,
}

/// Reads a backup of etcd 3.4 or later, or of Oarlock. Memory grows with the bytes read, never with a length field.
///
/// # Errors
/// [`BackupError`]
pub fn read(
    from: &dyn Source,
    checksum: Checksum,
    policy: UsersPolicy,
) -> Result<Restored, BackupError> {
    let (len, has_checksum) = database_len(from)?;
    let mut database = Database::open(from, len)?;
    if checksum == Checksum::Required {
        if !has_checksum {
            return Err(without_checksum(len));
        }
        verify(from, len)?;
    }

    let buckets = database.buckets()?;
    let mut loader = Loader::new(policy);
    let mut known = vec![schema::AUTH, schema::META, schema::LEASE, schema::ALARM, schema::KEY];
    if policy == UsersPolicy::Keep {
        known.extend([schema::ROLES, schema::USERS]);
    }
    for &name in &known {
        if let Some((_, bucket)) = buckets.iter().find(|(bucket, _)| bucket == name.as_bytes()) {
            loader.bucket(&mut database, name, bucket)?;
        }
    }
    let left_out = count_left_out(&mut database, &buckets, &known)?;

    let users = std::mem::take(&mut loader.users);
    let applied_index = loader.applied_index;
    let (mut store, detached) = loader.finish();
    let void_permissions = users.void_permissions;
    if let Some(users) = users.finish()? {
        store.raise(Level::Users);
        store.users = users;
    }
    Ok(Restored { store, left_out, detached, void_permissions, applied_index })
}

/// The names and numbers of entries of the buckets that hold data, and are not among the `loaded` ones.
fn count_left_out(
    database: &mut Database<'_>,
    buckets: &[(Vec<u8>, Bucket)],
    loaded: &[&str],
) -> Result<Vec<(String, u64)>, BackupError> {
    let mut left_out = Vec::new();
    for (name, bucket) in buckets {
        let mut known = loaded.iter().chain(&[schema::CLUSTER, schema::MEMBERS, schema::REMOVED]);
        if known.any(|known| known.as_bytes() == name) {
            continue;
        }

        let mut entries = 0;
        database.each(bucket, &mut |_, _| {
            entries += 1;
            Ok(())
        })?;
        if entries > 0 {
            left_out.push((String::from_utf8_lossy(name).into_owned(), entries));
        }
    }
    Ok(left_out)
}

/// A store that is being read.
struct Loader {
    store: Store,
    /// The revision and sub-revision of the last change.
    last: (i64, u32),
    /// The versions made after the compacted revision, in order.
    changes: Vec<Id>,
    policy: UsersPolicy,
    users: UsersLoader,
    applied_index: u64,
}

impl Loader {
    fn new(policy: UsersPolicy) -> Self {
        Self {
            store: Store::default(),
            last: (1, 0),
            changes: Vec::new(),
            policy,
            users: UsersLoader::default(),
            applied_index: 0,
        }
    }

    fn bucket(
        &mut self,
        database: &mut Database<'_>,
        name: &'static str,
        bucket: &Bucket,
    ) -> Result<(), BackupError> {
        let mut entry = 0;
        database.each(bucket, &mut |key, value| {
            let taken = match name {
                schema::AUTH if self.policy == UsersPolicy::Keep => self.users.setting(key, value),
                schema::AUTH if self.policy == UsersPolicy::LeaveOut => Ok(()),
                schema::AUTH if key == schema::AUTH_ENABLED && value == [1] => {
                    return Err(BackupError::UsersEnabled);
                }
                schema::ROLES => self.users.role(key, value),
                schema::USERS => self.users.user(key, value),
                schema::META => self.meta(key, value),
                schema::LEASE => self.lease(value),
                schema::ALARM => self.alarm(key),
                schema::KEY => self.change(key, value),
                _ => Ok(()),
            };

            taken.map_err(|what| BackupError::Contradiction { bucket: name, entry, what })?;
            entry += 1;
            Ok(())
        })
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if key == schema::CONSISTENT_INDEX {
            self.applied_index = value.try_into().map_or(0, u64::from_be_bytes);
        }
        if schema::COMPACTIONS.contains(&key) {
            let compacted =
                RevisionKey::decode(value).ok_or("a revision has another form")?.revision;
            if !(0..=MAX_RESTORED_REVISION).contains(&compacted) {
                return Err("a revision is beyond the limit");
            }

            // etcd finishes a scheduled compaction at its next start, so that compaction counts as done.
            let store = &mut self.store;
            store.compacted = store.compacted.max(compacted);
            // Some changes of the compacted revision itself may be missing.
            store.first_change = store.compacted + 1;
            store.revision = store.revision.max(compacted);
            self.last = (store.revision, 0);
        }
        Ok(())
    }

    fn lease(&mut self, value: &[u8]) -> Result<(), &'static str> {
        let lease = schema::Lease::decode(value).map_err(|_| "it is not a lease")?;
        let grant = Grant { id: lease.id, ttl: lease.ttl };
        self.store.leases.grant(&grant, self.store.level).map_err(|_| "a lease is there twice")
    }

    fn alarm(&mut self, key: &[u8]) -> Result<(), &'static str> {
        let alarm = AlarmMember::decode(key).map_err(|_| "it is not an alarm")?;
        let change = AlarmChange { alarm: Some(alarm), raised: true };
        self.store.alarms.change(&change).map(|_| ()).ok_or("the alarm is of an unknown kind")
    }

    fn change(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let made = RevisionKey::decode(key).ok_or("a revision has another form")?;
        // `etcdutl snapshot restore --bump-revision` marks the revision from which it goes on.
        let is_mark = value.is_empty() && !made.is_deletion;
        let KeyValue { key, create_revision, mod_revision, version, value, lease } =
            KeyValue::decode(value).map_err(|_| "it is not a key with its value")?;
        let RevisionKey { revision, is_deletion, .. } = made;
        if !(1..=MAX_RESTORED_REVISION).contains(&revision) {
            return Err("a revision is beyond the limit"); // a negative one comes last, and would count as compacted
        }

        let is_compacted = revision <= self.store.compacted;
        if is_mark && is_compacted {
            return Ok(());
        }
        if key.len().max(value.len()) > MAX_LEN as usize {
            return Err("a key or value is too long");
        }
        if !is_deletion && mod_revision != revision {
            return Err("a key says that it was changed at another revision");
        }

        let sub_revision = if is_compacted { 0 } else { self.follow(made)? };
        let table = &mut self.store.table;
        let lookup = table.find(&key);
        let before = table.live(lookup).map(|before| (before.created, before.version));
        if is_deletion {
            match before {
                Some(_) => {}
                None if is_compacted => return Ok(()), // a compaction may have freed the deleted version already
                None => return Err("a key that is not there is deleted"),
            }
        } else if is_compacted {
            let is_possible = (2..=revision).contains(&create_revision)
                && (1..=MAX_RESTORED_REVISION).contains(&version);
            if !is_possible {
                return Err("the numbers of a key are impossible");
            }
        } else {
            let (created, count) = before.unwrap_or((revision, 0));
            if create_revision != created || version != count + 1 {
                return Err("the versions of a key contradict each other");
            }
        }

        let id = table.enter(lookup, &key, |key| {
            if is_deletion {
                return Version::deletion(key, revision, sub_revision);
            }
            Version {
                value: Value::from(&value[..]),
                created: create_revision,
                modified: revision,
                version,
                lease,
                key,
                sub_revision,
            }
        });

        let newest = table.keys[id].newest;
        if is_compacted {
            table.forget_before(newest);
            table.repack(usize::MAX);
        } else {
            self.changes.push(newest);
        }
        Ok(())
    }

    /// Checks that `made` directly follows the last change, and returns its sub-revision.
    fn follow(&mut self, made: RevisionKey) -> Result<u32, &'static str> {
        let (revision, next) = self.last;
        let is_next = if made.revision == revision && next > 0 {
            made.sub_revision == next.into()
        } else {
            made.revision == revision + 1 && made.sub_revision == 0
        };
        if !is_next {
            return Err("a change is missing before it");
        }

        let sub_revision =
            u32::try_from(made.sub_revision).map_err(|_| "a revision has too many changes")?;
        let next = sub_revision.checked_add(1).ok_or("a revision has too many changes")?;
        self.last = (made.revision, next);
        self.store.revision = made.revision;
        Ok(sub_revision)
    }

    /// The store, and how many keys were detached from a lease that is not there.
    fn finish(self) -> (Store, u64) {
        let Self { mut store, changes, .. } = self;
        let ids = store.table.keys.iter().map(|(id, _)| id);
        let lost: Vec<Id> = ids.filter(|id| has_lost_lease(&store, *id)).collect();
        let moved: BTreeMap<Id, Id> = lost.iter().map(|id| store.table.detach(*id)).collect();
        store.attach_all();

        let table = &mut store.table;
        for version in changes {
            let version = moved.get(&version).copied().unwrap_or(version);
            let made = table.versions.get(version);
            let hash = digest::change(&table.keys[made.key].name, &made);
            table.events.push(version, made.modified, hash);
        }
        (store, lost.len() as u64)
    }
}

/// Whether the key `id` is attached to a lease that the store does not have.
fn has_lost_lease(store: &Store, id: Id) -> bool {
    let lease = store.table.versions.get(store.table.keys[id].newest).lease;
    lease != 0 && !store.leases.contains(lease)
}
