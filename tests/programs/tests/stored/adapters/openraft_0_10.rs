//! A lone member on openraft 0.10, with the same commands and snapshots as those of 0.9.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use oarlock_openraft::v0_10::{DiskSnapshots, LogStore};
use oarlock_openraft::{Encoding, Error, Options};
use openraft_0_10::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft_0_10::network::RPCOption;
use openraft_0_10::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft_0_10::storage::{EntryResponder, RaftLogStorage, RaftStateMachine};
use openraft_0_10::type_config::alias::{
    LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft_0_10::{
    BasicNode, Config, EntryPayload, Raft, RaftLogReader, RaftNetworkFactory, RaftNetworkV2,
    RaftSnapshotBuilder, ServerState, SnapshotPolicy, Vote,
};
use serde::{Deserialize, Serialize};

use super::{Command, json, message_pack};
use crate::Outcome;

openraft_0_10::declare_raft_types!(Types: D = Command, R = (), Node = BasicNode);

type Snapshot = SnapshotOf<Types, Vec<u8>>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    meta: SnapshotMetaOf<Types>,
    numbers: BTreeSet<u64>,
}

/// It keeps no snapshot.
#[derive(Clone, Default)]
struct Machine(Arc<Mutex<State>>);

impl Machine {
    fn numbers(&self) -> Vec<u64> {
        self.0.lock().unwrap().numbers.iter().copied().collect()
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = self.0.lock().unwrap().clone();
        Ok(Snapshot { snapshot: serde_json::to_vec(&state)?, meta: state.meta })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.0.lock().unwrap().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, waiting)) = entries.next().await.transpose()? {
            let mut state = self.0.lock().unwrap();
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(Command::Add(number, _)) => drop(state.numbers.insert(number)),
                EntryPayload::Membership(it) => {
                    state.meta.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), it);
                }
                _ => {}
            }
            if let Some(waiting) = waiting {
                waiting.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        data: Vec<u8>,
    ) -> io::Result<()> {
        *self.0.lock().unwrap() = serde_json::from_slice(&data)?;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}

const TIMEOUT: Duration = Duration::from_mins(1);

struct NoPeers;

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Err(Unreachable::from_string("no peers").into())
    }

    async fn vote(
        &mut self,
        _: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Err(Unreachable::from_string("no peers").into())
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(Unreachable::from_string("no peers").into())
    }
}

struct Member {
    raft: Raft<Types, DiskSnapshots<Machine>>,
    log: LogStore<Types>,
    machine: Machine,
}

impl Member {
    /// Starts as the README does. A snapshot follows every 20 entries, and 5 of its entries are kept.
    async fn start(options: &Options<impl Encoding>, dir: &Path, is_new: bool) -> Outcome<Self> {
        let machine = Machine::default();
        let kept = DiskSnapshots::open(options, dir.join("snap"), machine.clone()).await?;
        let (log, kept) = if is_new {
            LogStore::create(options, dir.join("wal"), kept).await?
        } else {
            LogStore::open_existing(options, dir.join("wal"), kept).await?
        };

        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(20),
            max_in_snapshot_log_to_keep: 5,
            ..Default::default()
        };
        let raft = Raft::new(1, Arc::new(config), NoPeers, log.clone(), kept).await?;
        if is_new {
            raft.initialize(BTreeMap::from([(1, BasicNode::default())])).await?;
        }
        raft.wait(Some(TIMEOUT)).state(ServerState::Leader, "an election").await?;
        Ok(Self { raft, log, machine })
    }

    async fn write(&self, command: Command) -> Outcome {
        self.log.check_request(&command)?;
        tokio::time::timeout(TIMEOUT, self.raft.client_write(command)).await??;
        Ok(())
    }

    async fn stop(self) -> Outcome {
        self.raft.shutdown().await?;
        Ok(self.log.close().await?)
    }
}

/// A member that has run in MessagePack, and with `DiskSnapshots`.
pub(super) async fn write_member(dir: &Path) -> Outcome {
    let member = Member::start(&message_pack(), dir, true).await?;
    for number in 0..50 {
        member.write(Command::add(number)).await?;
    }
    member.write(Command::binary()).await?;
    member.raft.wait(Some(TIMEOUT)).metrics(|metrics| metrics.purged.is_some(), "a purge").await?;
    member.stop().await
}

pub(super) async fn check_member(dir: &Path) -> Outcome {
    let mut member = Member::start(&message_pack(), dir, false).await?;
    assert_ne!(member.log.get_log_state().await?.last_purged_log_id, None);
    let entries = member.log.try_get_log_entries(..).await?;
    let binary = EntryPayload::Normal(Command::binary());
    assert!(entries.iter().any(|entry| entry.payload == binary), "{entries:?}");

    member.write(Command::add(50)).await?;
    assert_eq!(member.machine.numbers(), Vec::from_iter(0..51));
    member.stop().await
}

/// What 0.9 has written opens with 0.10.
pub(super) async fn check_import_of_0_9(dir: &Path) -> Outcome {
    let machine = Machine::default();
    let kept = DiskSnapshots::open(&message_pack(), dir.join("snap"), machine.clone()).await?;
    let (mut log, _) =
        LogStore::<Types>::open_existing(&message_pack(), dir.join("wal"), kept).await?;

    let entries = log.try_get_log_entries(..).await?;
    assert_eq!((machine.numbers().len(), entries.len()), (100, 34));
    assert_eq!(entries[32].payload, EntryPayload::Normal(Command::binary()));
    assert_eq!(log.read_vote().await?, Some(Vote::new_committed(3, 2)));
    Ok(log.close().await?)
}

/// A lone member that has added the numbers up to 49, with snapshots and purges. Its first start adopts the snapshots.
pub(super) async fn check_member_of_open(dir: &Path) -> Outcome {
    let owner = dir.join("snap/.owner");
    assert!(!owner.exists(), "the archive has {owner:?}");
    let refusal = Member::start(&message_pack(), dir, false).await.err().ok_or("it needs JSON")?;
    assert!(matches!(refusal.downcast_ref(), Some(Error::WrongEncoding { .. })), "{refusal}");

    for added in [50..80, 80..81] {
        let mut member = Member::start(&json(), dir, false).await?;
        assert_ne!(member.log.get_log_state().await?.last_purged_log_id, None);
        assert!(owner.exists(), "R10: {owner:?} is missing");

        for number in added.clone() {
            member.write(Command::add(number)).await?;
        }
        assert_eq!(member.machine.numbers(), Vec::from_iter(0..added.end));
        member.stop().await?;
    }
    Ok(())
}
