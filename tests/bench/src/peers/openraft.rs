//! What a single member of openraft needs: types, a state machine without data, and its log on ours or on redb.

use std::fmt::{self, Debug};
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use oarlock_openraft::v0_10::LogStore;
use oarlock_openraft::{Encoding, MessagePack};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{LogState, RaftLogReader, RaftNetworkFactory, RaftNetworkV2, RaftSnapshotBuilder};
use redb::{Database, ReadableDatabase, TableDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Result;

/// A plain `Vec<u8>`, which serde passes on byte by byte.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request(pub(crate) Vec<u8>);

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(pub(crate) Types: D = Request, R = (), Node = ());

type Table = TableDefinition<'static, u64, &'static [u8]>;
const ENTRIES: Table = TableDefinition::new("entries");
const STATE: Table = TableDefinition::new("state");
const VOTE: u64 = 0;
const COMMITTED: u64 = 1;

/// A new log that is never truncated or purged. It is one type, so that openraft is compiled once.
#[derive(Clone)]
pub(crate) enum Store {
    Oarlock(LogStore<Types>),
    Redb(Arc<Database>),
}

impl Store {
    pub(crate) fn redb(path: &Path) -> Result<Self> {
        let database = Database::create(path)?;
        for table in [ENTRIES, STATE] {
            write::<()>(&database, table, [])?;
        }
        Ok(Self::Redb(Arc::new(database)))
    }
}

/// One durable transaction, on the calling thread.
fn write<T: Serialize>(
    database: &Database,
    table: Table,
    rows: impl IntoIterator<Item = (u64, T)>,
) -> io::Result<()> {
    let transaction = database.begin_write().map_err(io::Error::other)?;
    let mut table = transaction.open_table(table).map_err(io::Error::other)?;
    for (key, value) in rows {
        let bytes = MessagePack::encode_compact(&value).ok_or(io::ErrorKind::InvalidData)?;
        table.insert(key, &bytes[..]).map_err(io::Error::other)?;
    }
    drop(table);
    transaction.commit().map_err(io::Error::other)
}

fn read<T: DeserializeOwned>(
    database: &Database,
    table: Table,
    keys: impl RangeBounds<u64>,
) -> io::Result<Vec<T>> {
    let transaction = database.begin_read().map_err(io::Error::other)?;
    let table = transaction.open_table(table).map_err(io::Error::other)?;
    let rows = table.range(keys).map_err(io::Error::other)?;
    rows.map(|row| MessagePack::decode(row.map_err(io::Error::other)?.1.value())).collect()
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        match self {
            Self::Oarlock(log) => log.try_get_log_entries(range).await,
            Self::Redb(database) => read(database, ENTRIES, range),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        match self {
            Self::Oarlock(log) => log.read_vote().await,
            Self::Redb(database) => Ok(read(database, STATE, VOTE..=VOTE)?.pop()),
        }
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState { last_purged_log_id: None, last_log_id: None })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        match self {
            Self::Oarlock(log) => log.save_vote(vote).await,
            Self::Redb(database) => write(database, STATE, [(VOTE, vote)]),
        }
    }

    async fn save_committed(&mut self, id: Option<LogIdOf<Types>>) -> io::Result<()> {
        match self {
            Self::Oarlock(log) => log.save_committed(id).await,
            Self::Redb(database) => write(database, STATE, [(COMMITTED, id)]),
        }
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        match self {
            Self::Oarlock(log) => log.append(entries, callback).await,
            Self::Redb(database) => {
                let rows = entries.into_iter().map(|entry| (entry.log_id.index, entry));
                callback.io_completed(write(database, ENTRIES, rows));
                Ok(())
            }
        }
    }

    async fn truncate_after(&mut self, _: Option<LogIdOf<Types>>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Answers each request, and keeps nothing.
pub(crate) struct Machine;

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((_, responder)) = entries.next().await.transpose()? {
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

/// The network of a single member.
pub(crate) struct NoPeers;

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, (): &()) -> Self {
        Self
    }
}

type Answer<T, E = RPCError<Types>> = std::result::Result<T, E>;

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Answer<AppendResult<Types>> {
        unreachable!("there are no peers")
    }

    async fn vote(&mut self, _: VoteRequest<Types>, _: RPCOption) -> Answer<VoteResponse<Types>> {
        unreachable!("there are no peers")
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Answer<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("there are no peers")
    }
}
