//! A user's ready loop. Members exchange their messages by hand, in one thread.
#![cfg(feature = "protobuf-codec")]

use oarlock_raft_storage::{DiskStorage, Error};
use oarlock_wal::testing::SimDisk;
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message};
use raft::{Config, RawNode, StateRole};

use crate::{logger, open_or_create, voters};

pub(crate) struct Member {
    pub(crate) raw: RawNode<DiskStorage>,
    pub(crate) disk: SimDisk,
    /// The commands that this run has applied.
    pub(crate) commands: Vec<Entry>,
    /// The data of the snapshot that this run has received.
    pub(crate) received: Option<Vec<u8>>,
    pub(crate) makes_snapshots: bool,
}

impl Member {
    /// `founders` is empty for a member that is added later.
    pub(crate) fn open(disk: SimDisk, founders: &[u64], config: Config) -> Result<Self, Error> {
        let opened = open_or_create(&disk, config.id)?;
        if !founders.is_empty() {
            opened.initialize(voters(founders))?;
        }
        let (raw, _) = opened.start(&config, &logger())?;
        Ok(Self { raw, disk, commands: Vec::new(), received: None, makes_snapshots: true })
    }

    pub(crate) fn new(id: u64, founders: &[u64]) -> Self {
        Self::open(
            SimDisk::new(),
            founders,
            Config { max_size_per_msg: 1 << 20, ..Config::new(id) },
        )
        .expect("creates")
    }

    pub(crate) fn add_voter(&mut self, node_id: u64) {
        let change =
            ConfChange { node_id, change_type: ConfChangeType::AddNode, ..ConfChange::default() };
        self.raw.propose_conf_change(Vec::new(), change).expect("a leader");
    }

    fn drive(&mut self, out: &mut Vec<Message>) -> Result<(), Error> {
        let storage = self.raw.store().clone();
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            out.extend(ready.take_messages());
            storage.persist(&ready)?;
            if !ready.snapshot().is_empty() {
                self.received = Some(ready.snapshot().data.to_vec());
            }

            out.extend(ready.take_persisted_messages());
            let mut committed = ready.take_committed_entries();
            let mut light = self.raw.advance_append(ready);
            out.extend(light.take_messages());
            committed.extend(light.take_committed_entries());

            for entry in committed {
                if entry.entry_type == EntryType::EntryConfChange {
                    let change = ConfChange::parse_from_bytes(&entry.data).expect("our own");
                    storage.set_conf_state(
                        entry.index,
                        &self.raw.apply_conf_change(&change).expect("valid"),
                    )?;
                } else if !entry.data.is_empty() {
                    self.commands.push(entry);
                }
            }
            self.raw.advance_apply();
        }

        let applied = self.raw.raft.raft_log.applied;
        if self.makes_snapshots && storage.needs_snapshot(applied) {
            storage
                .create_snapshot(applied, format!("{} commands", self.commands.len()).as_bytes())?;
        }
        Ok(())
    }
}

/// Lets these members talk for some rounds. Only leaders tick, and messages to other members are lost.
pub(crate) fn talk(members: &mut [Member], rounds: usize) {
    for _ in 0..rounds {
        let mut out = Vec::new();
        for member in &mut *members {
            if member.raw.raft.state == StateRole::Leader {
                member.raw.tick();
            }
            member.drive(&mut out).expect("no fault");
        }
        for message in out {
            if let Some(member) = members.iter_mut().find(|member| member.raw.raft.id == message.to)
            {
                let _ = member.raw.step(message);
            }
        }
    }
}
