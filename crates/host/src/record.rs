//! The host's own record, which is the metadata of group 0 in the log, and the guard against lost directories (H2).
//!
//! Each host records the newest start of every host that it has met, before it hears that one. A host whose directory
//! was wiped or rolled back no longer continues that start.

use std::collections::BTreeMap;

use bytes::Bytes;
use oarlock_grouplog::{GroupLog, GroupStore, LogBatch, LogError, LogStore};
use oarlock_raftnode::Levels;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::Refusal;
use parking_lot::Mutex;
use prost::Message;

use crate::Error;
use crate::members::GroupMember;

const RECORD_VERSION: u32 = 1;
const PROTOCOL_VERSION: u32 = 1;
/// The group that holds the record, and its member.
pub(crate) const RECORD_GROUP: u64 = 0;
const RECORD_MEMBER: u64 = 1;
/// How many earlier starts a host remembers. Their nonces take half of what a hello may hold.
const LINEAGE: usize = 256;

/// One start of a host.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Start {
    /// Drawn when the directory was created.
    #[prost(fixed64, tag = "1")]
    birth: u64,
    /// From 1.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// Drawn for this start. It tells the starts of two copies of a directory apart.
    #[prost(fixed64, tag = "3")]
    nonce: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint32, tag = "2")]
    host: u32,
    #[prost(fixed64, tag = "3")]
    token_id: u64,
    #[prost(message, required, tag = "4")]
    start: Start,
    #[prost(btree_map = "uint32, message", tag = "5")]
    peers: BTreeMap<u32, Start>,
    /// The members whose removal is decided and not complete, by group.
    #[prost(btree_map = "uint64, uint64", tag = "6")]
    removals: BTreeMap<u64, u64>,
    /// The host that has found this directory to be an old copy. Enough further starts would hide that.
    #[prost(uint32, tag = "7")]
    outdated_by: u32,
    /// The nonces of the starts before this one, newest first.
    #[prost(fixed64, repeated, tag = "8")]
    lineage: Vec<u64>,
    /// The forks that are under way, by child.
    #[prost(btree_map = "uint64, message", tag = "9")]
    forks: BTreeMap<u64, StoredFork>,
    /// The first snapshots that were accepted, and may not be restored.
    #[prost(message, repeated, tag = "10")]
    reservations: Vec<Reservation>,
}

#[derive(Clone, PartialEq, Message)]
struct Reservation {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    member: u64,
    #[prost(bytes = "bytes", tag = "3")]
    descriptor: Bytes,
}

impl Reservation {
    const fn owner(&self) -> GroupMember {
        GroupMember { id: self.group, member: self.member }
    }
}

/// The cluster that a child is founded as.
#[derive(Clone, PartialEq, Message)]
struct StoredFork {
    #[prost(bytes = "vec", tag = "1")]
    members: Vec<u8>,
    #[prost(uint32, tag = "2")]
    library_level: u32,
    #[prost(uint32, tag = "3")]
    machine_level: u32,
}

/// A host's part of the handshake.
#[derive(Clone, PartialEq, Message)]
struct Hello {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, required, tag = "2")]
    start: Start,
    /// The newest start of the receiver that the sender has met.
    #[prost(message, optional, tag = "3")]
    yours: Option<Start>,
    #[prost(fixed64, repeated, tag = "4")]
    lineage: Vec<u64>,
}

/// Why a start cannot follow one that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Break {
    Wiped,
    RolledBack,
}

impl Start {
    /// Whether this start, with its `lineage`, descends from `known`. One that is too far back to tell counts.
    fn follows(self, lineage: &[u64], known: Self) -> Result<(), Break> {
        if self.birth != known.birth {
            return Err(Break::Wiped);
        }
        let back = self.number.checked_sub(known.number).ok_or(Break::RolledBack)?;
        let nonce = [self.nonce]
            .iter()
            .chain(lineage)
            .nth(usize::try_from(back).unwrap_or(usize::MAX))
            .copied();
        if nonce.is_none_or(|nonce| nonce == known.nonce) { Ok(()) } else { Err(Break::RolledBack) }
    }
}

/// Why a peer is not admitted.
pub(crate) enum NotAdmitted {
    Peer(Refusal),
    /// This host must end.
    Own(Error),
}

pub(crate) struct Record(Mutex<(GroupStore, Stored)>);

impl Record {
    /// Reads or creates the record, and makes this start durable. If the directory `is_trusted`, a mark is cleared.
    pub(crate) fn open(
        log: &GroupLog,
        host: u32,
        token_id: u64,
        is_trusted: bool,
    ) -> Result<Self, Error> {
        let groups = log.groups();
        let store = match groups.first() {
            None => log.create_group(RECORD_GROUP, RECORD_MEMBER)?,
            Some(&RECORD_GROUP) => log.open_group(RECORD_GROUP)?,
            Some(_) => return Err(Error::Foreign),
        };
        let metadata = store.state()?.metadata;
        let stored = if metadata.is_empty() && groups.len() <= 1 {
            let start = Start { birth: fastrand::u64(..), ..Start::default() };
            Stored { version: RECORD_VERSION, host, token_id, start, ..Stored::default() }
        } else {
            Stored::decode(metadata).map_err(|_| Error::Foreign)?
        };
        match stored {
            Stored { version, .. } if version != RECORD_VERSION => return Err(Error::Foreign),
            Stored { host: found, .. } if found != host => return Err(Error::OtherHost { found }),
            Stored { token_id: found, .. } if found != token_id => return Err(Error::OtherToken),
            Stored { outdated_by: by @ 1.., .. } if !is_trusted => {
                return Err(Error::RolledBack { by });
            }
            _ => {}
        }
        let record = Self(Mutex::new((store, stored)));
        record.update(|Stored { start, lineage, outdated_by, .. }| {
            *outdated_by = 0;
            lineage.truncate(LINEAGE - 1);
            lineage.insert(0, start.nonce);
            (start.number, start.nonce) = (start.number.saturating_add(1), fastrand::u64(..));
        })?;
        Ok(record)
    }

    /// Returns when the change is durable. After an error, it may be.
    fn update<T>(&self, change: impl FnOnce(&mut Stored) -> T) -> Result<T, Error> {
        let (store, stored) = &mut *self.0.lock();
        let mut next = stored.clone();
        let result = change(&mut next);
        if next != *stored {
            let metadata = Some(next.encode_to_vec().into());
            store.append(&LogBatch { metadata, ..LogBatch::default() })?;
            store.sync()?;
            *stored = next;
        }
        Ok(result)
    }

    /// The number of this start.
    pub(crate) fn start_number(&self) -> u64 {
        self.0.lock().1.start.number
    }

    pub(crate) fn hello(&self, peer: u32) -> Bytes {
        let Stored { start, peers, lineage, .. } = &self.0.lock().1;
        let hello = Hello {
            version: PROTOCOL_VERSION,
            start: *start,
            yours: peers.get(&peer).copied(),
            lineage: lineage.clone(),
        };
        hello.encode_to_vec().into()
    }

    /// Checks both hosts against what the other knows, and records the peer's start. Returns its number.
    pub(crate) fn admit(&self, peer: u32, hello: Bytes) -> Result<u64, NotAdmitted> {
        let hello = Hello::decode(hello).ok().filter(|hello| hello.version == PROTOCOL_VERSION);
        let Some(Hello { start: theirs, yours, lineage, .. }) = hello else {
            let reason = format!("only hosts of protocol {PROTOCOL_VERSION} are heard here");
            return Err(NotAdmitted::Peer(Refusal::Protocol { reason }));
        };
        // The peer first: one that has lost its own data is not believed about this host.
        let checked = self.update(|stored| {
            let known = stored.peers.get(&peer);
            known.map_or(Ok(()), |known| theirs.follows(&lineage, *known)).map_err(|found| {
                let how = if found == Break::Wiped { "not the one it had" } else { "an old copy" };
                NotAdmitted::Peer(Refusal::rejected(format!(
                    "the directory of host {peer} is {how}: put the right one back, or use a new host id"
                )))
            })?;
            match yours.map_or(Ok(()), |known| stored.start.follows(&stored.lineage, known)) {
                Ok(()) => {
                    stored.peers.insert(peer, theirs);
                    Ok(theirs.number)
                }
                Err(Break::Wiped) => Err(NotAdmitted::Own(Error::Wiped { by: peer })),
                Err(Break::RolledBack) => {
                    stored.outdated_by = peer;
                    Err(NotAdmitted::Own(Error::RolledBack { by: peer }))
                }
            }
        });
        match checked {
            Err(Error::Record(LogError::NoSpace { .. })) => Err(NotAdmitted::Peer(Refusal::Busy)),
            checked => checked.map_err(NotAdmitted::Own)?,
        }
    }

    /// Records durably that the removals of some members are decided, and those of others complete (H4).
    pub(crate) fn change_removals(
        &self,
        decided: &[GroupMember],
        completed: &[GroupMember],
    ) -> Result<(), Error> {
        self.update(|Stored { removals, .. }| {
            removals.extend(decided.iter().map(|group| (group.id, group.member)));
            completed.iter().for_each(|group| _ = removals.remove(&group.id));
        })
    }

    /// Records durably that a fork begins, with the child's cluster, or that it has ended (H9).
    pub(crate) fn set_fork(&self, child: u64, cluster: Option<&Cluster>) -> Result<(), Error> {
        self.update(|Stored { forks, .. }| match cluster {
            Some(cluster) => {
                let Levels { library: library_level, machine: machine_level } = cluster.levels();
                forks.insert(
                    child,
                    StoredFork { members: cluster.encode(), library_level, machine_level },
                );
            }
            None => _ = forks.remove(&child),
        })
    }

    /// The children of the forks that have not ended.
    pub(crate) fn forks(&self) -> Vec<u64> {
        self.0.lock().1.forks.keys().copied().collect()
    }

    pub(crate) fn fork(&self, child: u64) -> Result<Option<Cluster>, Error> {
        let Some(fork) = self.0.lock().1.forks.get(&child).cloned() else { return Ok(None) };
        let mut cluster = Cluster::decode(&fork.members).map_err(|_| Error::Foreign)?;
        cluster.raise_levels(Levels::new(fork.library_level, fork.machine_level));
        Ok(Some(cluster))
    }

    /// Records durably that a new member takes a snapshot with this descriptor (H9).
    pub(crate) fn reserve(
        &self,
        GroupMember { id: group, member }: GroupMember,
        descriptor: &[u8],
    ) -> Result<(), Error> {
        let reservation =
            Reservation { group, member, descriptor: Bytes::copy_from_slice(descriptor) };
        self.update(|Stored { reservations, .. }| {
            if !reservations.contains(&reservation) {
                reservations.push(reservation);
            }
        })
    }

    pub(crate) fn end_reservations(&self, of: &[GroupMember]) -> Result<(), Error> {
        self.update(|stored| stored.reservations.retain(|it| !of.contains(&it.owner())))
    }

    pub(crate) fn reservations(&self) -> Vec<(GroupMember, Bytes)> {
        self.0.lock().1.reservations.iter().map(|it| (it.owner(), it.descriptor.clone())).collect()
    }

    pub(crate) fn removals(&self) -> Vec<GroupMember> {
        self.0.lock().1.removals.iter().map(|(&id, &member)| GroupMember { id, member }).collect()
    }
}
