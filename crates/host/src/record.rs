//! The host's own record, which is the metadata of group 0 in the log, and the guard against lost directories (H2).
//!
//! Each host records a peer's newest start before it accepts the peer's messages. If the peer's directory is wiped or
//! rolled back, its later starts do not descend from the recorded one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use oarlock_grouplog::{GroupLog, GroupStore, LogBatch, LogStore};
use oarlock_host_core::members::{GroupMember, token_id};
use oarlock_host_core::messages::Stage;
use oarlock_raftnode::Levels;
use oarlock_raftnode::hosted::random_id;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::Refusal;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use prost::Message;

use crate::Error;
use crate::handshakes::Objection;
use crate::journal::{Journal, JournalEntry};

const RECORD_VERSION: u32 = 1;
/// The record's version while a member is leaving or paused (H14), or while state from a rescue must be obeyed (H17). A
/// release that supports neither refuses the directory.
const KEEPING_VERSION: u32 = 2;
const PROTOCOL_VERSION: u32 = 1;
/// The group that holds the record, and its member.
pub(crate) const RECORD_GROUP: u64 = 0;
const RECORD_MEMBER: u64 = 1;
/// How many earlier starts a host remembers. Their nonces take half of a hello's size limit.
const LINEAGE: usize = 256;
/// The maximum number of lost hosts that a hello lists. A lost receiver is listed even beyond this limit.
const LOST_IN_HELLO: usize = 128;

/// One start of a host.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Start {
    /// A random id, generated when the directory was created.
    #[prost(fixed64, tag = "1")]
    directory_id: u64,
    /// Counts the starts, from 1.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// A random nonce for this start. It distinguishes the starts of two copies of a directory.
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
    /// The host that has found this directory to be an old copy. This is stored, because enough further starts would
    /// hide the rollback.
    #[prost(uint32, tag = "7")]
    outdated_by: u32,
    /// The nonces of the starts before this one, newest first.
    #[prost(fixed64, repeated, tag = "8")]
    lineage: Vec<u64>,
    /// The forks that are under way, by child.
    #[prost(btree_map = "uint64, message", tag = "9")]
    forks: BTreeMap<u64, StoredFork>,
    /// The first snapshots of new members that were accepted, and may not have been restored yet.
    #[prost(message, repeated, tag = "10")]
    reservations: Vec<Reservation>,
    /// The peer that has found this directory wiped. This is stored, because after each restart the host would
    /// otherwise serve until it reached that peer again.
    #[prost(uint32, tag = "11")]
    wiped_by: u32,
    /// The hosts that were added by `Host::add_host`, in this start or an earlier one.
    #[prost(btree_map = "uint32, message", tag = "12")]
    added_hosts: BTreeMap<u32, AddedHost>,
    /// Whether the journal is complete for all earlier starts. A release without a journal drops this field.
    #[prost(bool, tag = "13")]
    has_journal: bool,
    // Field 14 is reserved.
    /// The hosts that a rescue has declared lost, ascending (H17).
    #[prost(uint32, repeated, tag = "20")]
    lost: Vec<u32>,
    /// The peer that has reported that a rescue declared this host lost.
    #[prost(uint32, tag = "21")]
    lost_by: u32,
    /// The name of the last restart from copies (H19).
    #[prost(string, optional, tag = "22")]
    restore: Option<String>,
    #[prost(enumeration = "Stage", tag = "23")]
    stage: i32,
    /// Whether any member's log may carry a rescue's hold mark.
    #[prost(bool, tag = "24")]
    has_marks: bool,
}

impl Stored {
    /// Refuses the directory of another host or version. Unless it `is_trusted`, also refuses one that has a mark.
    const fn check_directory(
        &self,
        host: u32,
        token_id: u64,
        is_trusted: bool,
    ) -> Result<(), Error> {
        if !matches!(self.version, RECORD_VERSION | KEEPING_VERSION) {
            return Err(Error::Foreign);
        }
        if self.host != host {
            return Err(Error::OtherHost { found: self.host });
        }
        if self.token_id != token_id {
            return Err(Error::OtherToken);
        }

        match *self {
            _ if is_trusted => Ok(()),
            Self { outdated_by: by @ 1.., .. } => Err(Error::RolledBack { by }),
            Self { wiped_by: by @ 1.., .. } => Err(Error::Wiped { by }),
            Self { lost_by: by @ 1.., .. } => Err(Error::DeclaredLost { by }),
            _ => Ok(()),
        }
    }

    /// Clears the marks that refuse the directory, and makes the last start an ancestor of a new one.
    fn begin_start(&mut self) {
        self.outdated_by = 0;
        self.wiped_by = 0;
        self.lost_by = 0;

        self.lineage.truncate(LINEAGE - 1);
        self.lineage.insert(0, self.start.nonce);
        self.start.number = self.start.number.saturating_add(1);
        self.start.nonce = random_id();
    }

    fn binds_to_rescue(&self) -> bool {
        self.has_marks
            || self.stage() != Stage::Complete
            || !self.lost.is_empty()
            || self.lost_by != 0
    }

    fn restore_id(&self) -> Option<u64> {
        self.restore.as_deref().map(token_id)
    }

    /// Handles the restore stage of an admitted peer. Returns whether the peer is in a restore that is not known to be
    /// complete.
    fn handle_stage(&mut self, hello: &Hello) -> bool {
        let is_same = hello.restore.is_some() && hello.restore == self.restore_id();
        // This host has no copies, and was added with `restore_directory` after the restore was over.
        if is_same && hello.stage() == Stage::Complete && !self.has_marks {
            self.set_stage(Stage::Complete);
        }
        hello.stage() != Stage::Complete && !(is_same && self.stage() == Stage::Complete)
    }

    fn add_lost(&mut self, hosts: &[u32]) {
        self.lost.extend(hosts.iter().filter(|host| **host != self.host));
        self.lost.sort_unstable();
        self.lost.dedup();
    }
}

#[derive(Clone, PartialEq, Message)]
struct AddedHost {
    #[prost(string, tag = "1")]
    url: String,
    /// The URL that `HostBuilder::hosts` had for the host when it was added; empty if the host was not listed.
    #[prost(string, tag = "2")]
    listed: String,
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

/// The initial configuration of a child.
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
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, required, tag = "2")]
    start: Start,
    /// The receiver's latest start, as recorded by the sender.
    #[prost(message, optional, tag = "3")]
    yours: Option<Start>,
    #[prost(fixed64, repeated, tag = "4")]
    lineage: Vec<u64>,
    /// The hosts that were declared lost. The hello lists them so that hosts added after the rescue refuse them too.
    #[prost(uint32, repeated, tag = "5")]
    lost: Vec<u32>,
    #[prost(enumeration = "Stage", tag = "6")]
    stage: i32,
    /// Derived from the name of the last restart from copies.
    #[prost(fixed64, optional, tag = "7")]
    restore: Option<u64>,
    /// Whether the sender reads proofs of commit (H13).
    #[prost(bool, tag = "8")]
    reads_proofs: bool,
    /// The directory id that the receiver has claimed in a hello which the sender refused; 0 if there is none.
    #[prost(fixed64, tag = "9")]
    echo: u64,
}

impl Hello {
    /// Refuses a host that would give up its log without a proof, and with it the data of a split (H13).
    pub(crate) fn check_release(&self) -> Result<(), Refusal> {
        if self.reads_proofs {
            return Ok(());
        }
        let reason = "a host of commit 6b65bdcb or earlier cannot run beside a release after commit 4602a063: upgrade \
            the hosts through that commit, or stop all hosts and start them with the new release";
        Err(Refusal::Protocol { reason: reason.into() })
    }

    pub(crate) const fn directory_id(&self) -> u64 {
        self.start.directory_id
    }

    pub(crate) fn read(bytes: Bytes) -> Result<Self, Refusal> {
        let hello = Self::decode(bytes).ok().filter(|hello| hello.version == PROTOCOL_VERSION);
        hello.ok_or_else(|| Refusal::Protocol {
            reason: format!("only hosts of protocol {PROTOCOL_VERSION} are heard here"),
        })
    }
}

impl Start {
    /// Checks that this start, with its `lineage`, descends from `known`. If `known` is older than the lineage, the
    /// check passes.
    fn follows(self, lineage: &[u64], known: Self) -> Result<(), Objection> {
        if self.directory_id != known.directory_id {
            return Err(Objection::Wiped);
        }
        let back = self.number.checked_sub(known.number).ok_or(Objection::RolledBack)?;
        let back = usize::try_from(back).unwrap_or(usize::MAX);
        let nonce = [self.nonce].iter().chain(lineage).nth(back).copied();
        if nonce.is_none_or(|nonce| nonce == known.nonce) {
            Ok(())
        } else {
            Err(Objection::RolledBack)
        }
    }
}

/// For each of two hosts, whether its start descends from the one that the other host has recorded.
pub(crate) struct Checked {
    pub(crate) own: Result<(), Objection>,
    /// The peer's start number, or this host's objection to the peer.
    pub(crate) theirs: Result<u64, Objection>,
    /// Whether the peer has passed the check, and is in an unfinished restore from copies.
    pub(crate) is_restoring: bool,
}

/// The host's record and journal. The journal and the set of lost hosts have separate locks, so that their readers
/// never wait for a sync.
pub(crate) struct Record {
    state: Mutex<(GroupStore, Stored)>,
    journal: RwLock<Journal>,
    lost: RwLock<BTreeSet<u32>>,
}

impl Record {
    /// Reads or creates the record, and makes this start durable. A mark that refuses the directory is cleared if the
    /// directory `is_trusted`, or if `restore` names a restore that has not begun.
    pub(crate) fn open(
        log: &GroupLog,
        host: u32,
        token_id: u64,
        is_trusted: bool,
        restore: Option<&str>,
    ) -> Result<Self, Error> {
        let groups = log.groups();
        let store = match groups.first() {
            None => log.create_group(RECORD_GROUP, RECORD_MEMBER)?,
            Some(&RECORD_GROUP) => log.open_group(RECORD_GROUP)?,
            Some(_) => return Err(Error::Foreign),
        };

        let metadata = store.state()?.metadata;
        let stored = if metadata.is_empty() && groups.len() <= 1 {
            let start = Start { directory_id: random_id(), ..Start::default() };
            Stored { version: RECORD_VERSION, host, token_id, start, ..Stored::default() }
        } else {
            Stored::decode(metadata).map_err(|_| Error::Foreign)?
        };

        let is_trusted =
            is_trusted || restore.is_some_and(|name| stored.restore.as_deref() != Some(name));
        stored.check_directory(host, token_id, is_trusted)?;

        let mut journal = Journal::read(&store)?;
        journal.retain_kept(|id, member| {
            groups.binary_search(&id).is_ok()
                && !stored.removals.contains_key(&id)
                && !log.open_group(id).is_ok_and(|store| store.member() != member)
        });
        let record = Self {
            state: Mutex::new((store, stored)),
            journal: RwLock::new(journal),
            lost: RwLock::default(),
        };

        record.update(Stored::begin_start)?;
        Ok(record)
    }

    /// Changes the record, and returns when the change is durable. After an error, the change may or may not be
    /// durable.
    fn update<T>(&self, change: impl FnOnce(&mut Stored) -> T) -> Result<T, Error> {
        let (store, stored) = &mut *self.state.lock();
        let mut next = stored.clone();
        let result = change(&mut next);
        let keeps = self.journal.read().kept().any(|id| !next.removals.contains_key(id));
        next.version =
            if keeps || next.binds_to_rescue() { KEEPING_VERSION } else { RECORD_VERSION };

        if next != *stored {
            let metadata = Some(next.encode_to_vec().into());
            // The record has to be written on a full disk too (H21).
            store.append_from_reserve(&LogBatch { metadata, ..LogBatch::default() })?;
            store.sync()?;
            *stored = next;
            *self.lost.write() = stored.lost.iter().copied().collect();
        }
        Ok(result)
    }

    /// Locks the journal for reading. Call nothing that locks or waits while you hold the guard.
    pub(crate) fn journal(&self) -> RwLockReadGuard<'_, Journal> {
        self.journal.read()
    }

    /// Adds entries to the journal. They are durable before anything that any group appends later.
    pub(crate) fn add(&self, journal_entries: Vec<JournalEntry>) -> Result<(), Error> {
        let (store, _) = &mut *self.state.lock();
        Journal::write(store, &journal_entries, false)?;
        self.journal.write().add(journal_entries);
        Ok(())
    }

    /// Adds entries to the journal, and returns when they are durable. After an error, they may or may not be durable.
    pub(crate) fn add_durably(&self, journal_entries: Vec<JournalEntry>) -> Result<(), Error> {
        if journal_entries.is_empty() {
            return Ok(());
        }

        let (store, stored) = &mut *self.state.lock();
        let keeps = journal_entries.iter().any(JournalEntry::is_leaving_or_paused);
        let version = if keeps { KEEPING_VERSION } else { stored.version };
        if version != stored.version {
            let metadata = Some(Stored { version, ..stored.clone() }.encode_to_vec().into());
            store.append_from_reserve(&LogBatch { metadata, ..LogBatch::default() })?;
        }

        Journal::write(store, &journal_entries, true)?;
        store.sync()?;
        stored.version = version;
        self.journal.write().add(journal_entries);
        Ok(())
    }

    /// Rewrites the journal without the obsolete entries about removed members.
    pub(crate) fn compact_journal(&self, log: &GroupLog) -> Result<(), Error> {
        let (store, _) = &mut *self.state.lock();
        // Hold the record's lock, so that a member that is created meanwhile finds its origin missing, and adds it
        // again.
        self.journal.write().forget(|group| log.tombstone(group).is_some());
        let journal_entries = self.journal.read().journal_entries();
        Journal::rewrite(store, &journal_entries)?;
        self.journal.write().note_compaction(journal_entries.len());
        Ok(())
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.state.lock().1.has_journal
    }

    /// Adds entries, marks the journal as up to date, and recomputes the record's format version.
    pub(crate) fn update_journal(&self, journal_entries: Vec<JournalEntry>) -> Result<(), Error> {
        self.add(journal_entries)?;
        self.update(|stored| stored.has_journal = true)
    }

    /// Records durably that a host's URL differs from the `listed` one. `None`, or the listed URL, removes the entry.
    pub(crate) fn set_host(&self, host: u32, url: Option<&str>, listed: &str) -> Result<(), Error> {
        self.update(|Stored { added_hosts, .. }| match url.filter(|url| *url != listed) {
            Some(url) => {
                added_hosts.insert(host, AddedHost { url: url.into(), listed: listed.into() });
            }
            None => _ = added_hosts.remove(&host),
        })
    }

    /// Returns the added hosts. An added host is forgotten if its entry in the list has changed since.
    pub(crate) fn added_hosts(
        &self,
        listed: &BTreeMap<u32, String>,
    ) -> Result<Vec<(u32, String)>, Error> {
        self.update(|Stored { added_hosts, .. }| {
            added_hosts
                .retain(|host, added| listed.get(host).map_or("", String::as_str) == added.listed);
            added_hosts.iter().map(|(host, added)| (*host, added.url.clone())).collect()
        })
    }

    /// The number of this start.
    pub(crate) fn start_number(&self) -> u64 {
        self.state.lock().1.start.number
    }

    pub(crate) fn hello(&self, peer: u32, echo: u64) -> Bytes {
        let stored @ Stored { start, peers, lineage, lost, stage, .. } = &self.state.lock().1;
        let ranked = lost.iter().rev().enumerate();
        let named = ranked.filter(|(rank, host)| *rank < LOST_IN_HELLO || **host == peer);
        let hello = Hello {
            version: PROTOCOL_VERSION,
            start: *start,
            yours: peers.get(&peer).copied(),
            lineage: lineage.clone(),
            lost: named.map(|(_, host)| *host).collect(),
            stage: *stage,
            restore: stored.restore_id(),
            reads_proofs: true,
            echo,
        };
        hello.encode_to_vec().into()
    }

    pub(crate) fn has_met(&self, peer: u32) -> bool {
        self.state.lock().1.peers.contains_key(&peer)
    }

    /// Whether anybody could have sent this hello (H29). A host that was met is checked by its own directory id, and a
    /// lost one is refused anyway. Any other has to know this host's id, which is sent only to the URLs of listed
    /// hosts.
    pub(crate) fn is_unproven(&self, peer: u32, hello: &Hello) -> bool {
        let Stored { start, peers, lost, .. } = &self.state.lock().1;
        let shown = [hello.echo, hello.yours.map_or(0, |yours| yours.directory_id)];
        !peers.contains_key(&peer) && !lost.contains(&peer) && !shown.contains(&start.directory_id)
    }

    /// Checks each host's start against the other host's record. If both pass, the peer's start is recorded,
    /// unless its release is refused.
    pub(crate) fn check(&self, peer: u32, hello: &Hello) -> Result<Checked, Error> {
        self.update(|stored| {
            let Stored { host, start, lineage, peers, lost, .. } = stored;
            let own = hello.yours.map_or(Ok(()), |known| start.follows(lineage, known));
            let theirs = peers
                .get(&peer)
                .map_or(Ok(()), |known| hello.start.follows(&hello.lineage, *known));
            let own = if hello.lost.contains(host) { Err(Objection::Lost) } else { own };
            let theirs = if lost.contains(&peer) { Err(Objection::Lost) } else { theirs };

            let have_passed = own.is_ok() && theirs.is_ok() && hello.reads_proofs;
            let mut is_restoring = false;
            if have_passed {
                peers.insert(peer, hello.start);
                stored.add_lost(&hello.lost);
                is_restoring = stored.handle_stage(hello);
            }
            Checked { own, theirs: theirs.map(|()| hello.start.number), is_restoring }
        })
    }

    /// Records durably that `peer`'s objection has ended this host, so that the directory is refused at the next start.
    pub(crate) fn mark(&self, found: Objection, peer: u32) -> Result<(), Error> {
        self.update(|stored| match found {
            Objection::Wiped => stored.wiped_by = peer,
            Objection::RolledBack => stored.outdated_by = peer,
            Objection::Lost => stored.lost_by = peer,
        })
    }

    /// The hosts that were declared lost.
    pub(crate) fn lost(&self) -> BTreeSet<u32> {
        self.lost.read().clone()
    }

    pub(crate) fn is_lost(&self, host: u32) -> bool {
        self.lost.read().contains(&host)
    }

    pub(crate) fn stage(&self) -> Stage {
        self.state.lock().1.stage()
    }

    /// Records durably that these hosts are `lost`, and that a restart from copies has reached this `stage`.
    pub(crate) fn record_rescue_progress(
        &self,
        lost: &[u32],
        stage: Option<Stage>,
    ) -> Result<(), Error> {
        self.update(|stored| {
            stored.add_lost(lost);
            stored.stage = stage.map_or(stored.stage, |stage| stored.stage.min(stage.into()));
        })
    }

    pub(crate) fn has_marks(&self) -> bool {
        self.state.lock().1.has_marks
    }

    /// Records durably that hold marks are about to be written, or that no hold mark is left.
    pub(crate) fn set_marks(&self, has_marks: bool) -> Result<(), Error> {
        self.update(|stored| stored.has_marks = has_marks)
    }

    pub(crate) fn has_begun(&self, restore: &str) -> bool {
        self.state.lock().1.restore.as_deref() == Some(restore)
    }

    /// Gives the directory a new identity, and forgets all peers. So the hosts from which the copies were taken refuse
    /// it (H19).
    pub(crate) fn begin_restore(&self, restore: &str) -> Result<(), Error> {
        self.update(|stored| {
            stored.restore = Some(restore.into());
            stored.stage = Stage::Rescuing.into();
            stored.start.directory_id = random_id();
            stored.peers.clear();
        })
    }

    /// Records durably that the removals of some members are decided, and those of others complete (H4).
    pub(crate) fn change_removals(
        &self,
        decided: &[GroupMember],
        completed: &[GroupMember],
    ) -> Result<(), Error> {
        self.update(|Stored { removals, .. }| {
            removals.extend(decided.iter().map(|group| (group.id, group.member)));
            for group in completed {
                removals.remove(&group.id);
            }
        })?;
        for group in decided {
            self.journal.write().forget_kept(group.id);
        }
        Ok(())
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
        self.state.lock().1.forks.keys().copied().collect()
    }

    pub(crate) fn fork(&self, child: u64) -> Result<Option<Cluster>, Error> {
        let Some(fork) = self.state.lock().1.forks.get(&child).cloned() else { return Ok(None) };
        let mut cluster = Cluster::decode(&fork.members).map_err(|_| Error::Foreign)?;
        cluster.raise_levels(Levels::new(fork.library_level, fork.machine_level));
        Ok(Some(cluster))
    }

    /// Records durably that a new member accepts a snapshot with this descriptor (H9).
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
        self.update(|stored| {
            stored.reservations.retain(|reservation| !of.contains(&reservation.owner()));
        })
    }

    pub(crate) fn reservations(&self) -> Vec<(GroupMember, Bytes)> {
        let (_, stored) = &*self.state.lock();
        stored
            .reservations
            .iter()
            .map(|reservation| (reservation.owner(), reservation.descriptor.clone()))
            .collect()
    }

    pub(crate) fn removals_under_way(&self) -> usize {
        self.state.lock().1.removals.len()
    }

    pub(crate) fn removals(&self) -> Vec<GroupMember> {
        let (_, stored) = &*self.state.lock();
        stored.removals.iter().map(|(&id, &member)| GroupMember { id, member }).collect()
    }
}
