//! raft-rs as its documentation drives it: one thread, `MemStorage`, no waiters, no threads to wake.

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_raftnode::status::raft_logger;
use raft::eraftpb::{Entry, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode};

use crate::stepped::Stepped;

/// A member.
pub(crate) struct Bare {
    node: RawNode<MemStorage>,
    applied: u64,
    outbox: Vec<Message>,
}

impl Bare {
    /// The member `id` of the voters 1 to `members`.
    fn member(id: u64, members: u64) -> Result<Self> {
        let config =
            Config { id, max_size_per_msg: 1 << 20, max_inflight_msgs: 512, ..Config::default() };
        let storage = MemStorage::new_with_conf_state((1..=members, []));
        let node = RawNode::new(&config, storage, &raft_logger(slog::o!()))?;
        Ok(Self { node, applied: 0, outbox: Vec::new() })
    }

    /// The loop of raft-rs's documentation.
    fn poll(&mut self) -> Result<()> {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            self.outbox.extend(ready.take_messages());
            self.apply(&ready.take_committed_entries());
            let store = self.node.raft.raft_log.store.clone();
            store.wl().append(ready.entries())?;
            if let Some(hard_state) = ready.hs() {
                store.wl().set_hardstate(hard_state.clone());
            }
            self.outbox.extend(ready.take_persisted_messages());
            let mut light = self.node.advance(ready);
            self.outbox.extend(light.take_messages());
            if let Some(commit) = light.commit_index() {
                store.wl().mut_hard_state().commit = commit;
            }
            self.apply(&light.take_committed_entries());
            self.node.advance_apply();
            if self.applied % 8192 < 1024 && self.applied > 8192 {
                store.wl().compact(self.applied - 1024)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, committed: &[Entry]) {
        for entry in committed {
            self.applied = entry.index;
        }
    }
}

impl Stepped for Bare {
    fn group(members: usize) -> Result<Vec<Self>> {
        (1..=members as u64).map(|id| Self::member(id, members as u64)).collect()
    }

    fn id(&self) -> u64 {
        self.node.raft.id
    }

    fn campaign(&mut self) -> Result<()> {
        Ok(self.node.campaign()?)
    }

    fn propose(&mut self, data: Bytes) -> Result<()> {
        Ok(self.node.propose(Vec::new(), data.to_vec())?)
    }

    fn step(&mut self, message: Message) -> Result<()> {
        Ok(self.node.step(message)?)
    }

    fn drive(&mut self) -> Result<&mut Vec<Message>> {
        self.poll()?;
        Ok(&mut self.outbox)
    }

    fn applied(&self) -> u64 {
        self.applied
    }
}
