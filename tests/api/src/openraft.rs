//! The released items of `oarlock-openraft`. The generator cannot tell the two versions of openraft apart.

use oarlock_openraft::{Encoding, Error, Json, MessagePack, Options as StoreOptions, SnapshotBytes};
use oarlock_wal::{Options, Stats, Vfs};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;
use std::io::{self, Cursor};
use std::ops::DerefMut;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;

use crate::{any, is};

hold! {
    fn f() { is::<Options>(any::<oarlock_openraft::wal::Options>()); }
    fn f() where Error: std::error::Error + Send + Sync + Unpin {}
    fn f() where Error: From<oarlock_wal::Error> + From<serde_json::Error> + From<std::io::Error> {}
    fn f() { Error::Wal(any::<oarlock_wal::Error>()); }
    fn f() { Error::Codec(any::<serde_json::Error>()); }
    fn f() { Error::Hole { index: 1_u64, next: 1_u64 }; }
    fn f() { Error::SnapshotNotInstalled { index: 1_u64 }; }
    fn f() { Error::Thread(any::<std::io::Error>()); }
    fn f() { Error::LogMissing { dir: any::<PathBuf>() }; }
    fn f() { Error::LogStale { dir: any::<PathBuf>(), index: 1_u64 }; }
    fn f() { Error::LogExists { dir: any::<PathBuf>() }; }
    fn f() { Error::ImportUnfinished { dir: any::<PathBuf>() }; }
    fn f() { Error::SourceBehind { index: 1_u64 }; }
    fn f() { Error::Committed { index: 1_u64 }; }
    fn f() { Error::Compacted { first: 1_u64 }; }
    fn f() { Error::WrongEncoding { stored: any::<String>(), given: any::<&'static str>() }; }
    fn f() { Error::Encoding { name: any::<&'static str>(), reason: any::<String>() }; }
    fn f() { Error::Source(any::<String>()); }
    fn f() { Error::StateMachine(any::<Box<dyn std::error::Error + Send + Sync>>()); }
    fn f() { Error::Snapshot { dir: any::<PathBuf>(), source: any::<io::Error>() }; }
    fn f() { Error::SnapshotsOfOtherLog { dir: any::<PathBuf>(), owner: any::<String>() }; }

    fn f() { is::<StoreOptions<MessagePack>>(StoreOptions::new()); }
    fn f() where StoreOptions: Clone + Debug + Default + Send + Sync + Unpin {}
    fn f<E: Encoding>(options: StoreOptions<E>) { is::<StoreOptions<E>>(options.log(any::<Options>())); }
    fn f<E: Encoding, O: Encoding>(options: StoreOptions<E>) { is::<StoreOptions<O>>(options.encoding::<O>()); }
    fn f<E: Encoding>(options: StoreOptions<E>) { is::<StoreOptions<E>>(options.simulated(any::<Arc<dyn Vfs>>())); }

    fn f() { is::<(Json, MessagePack)>((Json, MessagePack)); }
    fn f() where (Json, MessagePack): Copy + Debug + Default + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
    fn f() where Json: Encoding<Error = serde_json::Error>, MessagePack: Encoding<Error = io::Error> {}
    fn f<E: Encoding, T: Serialize>(value: &T) { is::<Option<Vec<u8>>>(E::encode_compact::<T>(value)); }
    fn f<E: Encoding>(error: E::Error) -> Box<dyn std::error::Error + Send + Sync> { Box::new(error) }
    fn f() {
        struct Own;
        impl Encoding for Own {
            const NAME: &'static str = "";
            type Error = io::Error;
            fn encode<T: Serialize>(_: &T) -> Result<Vec<u8>, io::Error> { any() }
            fn decode<T: DeserializeOwned>(_: &[u8]) -> Result<T, io::Error> { any() }
        }
        impl SnapshotBytes for Own {
            fn into_bytes(self) -> io::Result<Vec<u8>> { any() }
            fn from_bytes(_: Vec<u8>) -> io::Result<Self> { any() }
        }
    }
    fn f() where Vec<u8>: SnapshotBytes, Cursor<Vec<u8>>: SnapshotBytes {}
}

#[cfg(feature = "openraft-v0_10")]
mod v0_10 {
    use super::*;
    use oarlock_openraft::v0_10::{DiskSnapshotBuilder, DiskSnapshots, LogStore};
    use openraft::storage::{RaftLogStorage, RaftStateMachine};
    use openraft::{RaftLogReader, RaftTypeConfig};

    hold! {
        fn f<C>(_: LogStore<C>) {}
        fn f<C: RaftTypeConfig>(dir: impl Into<PathBuf> + Send)
            -> impl Future<Output = Result<LogStore<C>, Error>> + Send
        { LogStore::<C>::open(any::<Options>(), dir) }
        fn f<C: RaftTypeConfig>(dir: impl Into<PathBuf>) { LogStore::<C>::open(any(), dir); }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>) { is::<Stats>(log.stats()); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl Future<Output = Result<(), Error>> + Send { log.close() }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogStorage<C, LogReader = LogStore<C>> { log }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogReader<C> + Clone + Debug + Send + Sync + Unpin { log }
        fn f() where std::io::Error: From<Error> {}
        fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, M), Error>> + Send
        { LogStore::<C>::create::<E, M>(any::<&'static StoreOptions<E>>(), dir, machine) }
        fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, M), Error>> + Send
        { LogStore::<C>::open_existing::<E, M>(any::<&'static StoreOptions<E>>(), dir, machine) }
        async fn f<C: RaftTypeConfig, E: Encoding>(
            dir: impl Into<PathBuf>, source: &mut impl RaftLogStorage<C>, machine: &mut impl RaftStateMachine<C>,
        ) -> Result<(), Error> { LogStore::<C>::import::<E>(any::<&StoreOptions<E>>(), dir, source, machine).await }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>, it: &C::D) { is::<Result<(), Error>>(log.check_request(it)); }
        fn f<M>(it: DiskSnapshots<M>) -> impl DerefMut<Target = M> { it }
        fn f<M: Clone>(it: &DiskSnapshots<M>) -> M { DiskSnapshots::<M>::clone(it) }
        fn f<M: Debug + Send + Sync + Unpin>(it: (DiskSnapshots<M>, DiskSnapshotBuilder<M>))
            -> impl Debug + Send + Sync + Unpin
        { it }
        async fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf>, machine: M)
            -> Result<DiskSnapshots<M>, Error> where M::SnapshotData: SnapshotBytes
        { DiskSnapshots::<M>::open::<C, E>(any::<&StoreOptions<E>>(), dir, machine).await }
        fn f<C: RaftTypeConfig, M: RaftStateMachine<C>>(it: <DiskSnapshots<M> as RaftStateMachine<C>>::SnapshotBuilder)
            where M::SnapshotData: SnapshotBytes
        { is::<DiskSnapshotBuilder<M::SnapshotBuilder>>(it); }
    }
}

#[cfg(feature = "openraft-v0_9")]
mod v0_9 {
    use super::*;
    use oarlock_openraft::v0_9::{DiskSnapshotBuilder, DiskSnapshots, LogStore, Watched};
    use openraft_0_9::storage::{RaftLogStorage, RaftStateMachine};
    use openraft_0_9::{AnyError, RaftLogReader, RaftTypeConfig};

    hold! {
        fn f<C, M>(_: LogStore<C>, _: Watched<M>) {}
        fn f<C: RaftTypeConfig, M: Send>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, Watched<M>), Error>> + Send
        { LogStore::<C>::open::<M>(any::<Options>(), dir, machine) }
        fn f<C: RaftTypeConfig, M>(dir: impl Into<PathBuf>, machine: M) { LogStore::<C>::open(any(), dir, machine); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) { is::<LogStore<C>>(log.unsafe_purge_without_waiting()); }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>) { is::<Stats>(log.stats()); }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl Future<Output = Result<(), Error>> + Send { log.close() }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogStorage<C, LogReader = LogStore<C>> { log }
        fn f<C: RaftTypeConfig>(log: LogStore<C>) -> impl RaftLogReader<C> + Clone + Debug + Send + Sync + Unpin { log }
        fn f<C: RaftTypeConfig, M: RaftStateMachine<C>>(machine: Watched<M>)
            -> impl RaftStateMachine<C, SnapshotBuilder = M::SnapshotBuilder>
        { machine }
        fn f<M: Debug + Send + Sync + Unpin>(machine: Watched<M>) -> impl Debug + Send + Sync + Unpin { machine }
        fn f() where AnyError: From<Error> {}
        fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, Watched<M>), Error>> + Send
        { LogStore::<C>::create::<E, M>(any::<&'static StoreOptions<E>>(), dir, machine) }
        fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf> + Send, machine: M)
            -> impl Future<Output = Result<(LogStore<C>, Watched<M>), Error>> + Send
        { LogStore::<C>::open_existing::<E, M>(any::<&'static StoreOptions<E>>(), dir, machine) }
        async fn f<C: RaftTypeConfig, E: Encoding>(
            dir: impl Into<PathBuf>, source: &mut impl RaftLogStorage<C>, machine: &mut impl RaftStateMachine<C>,
        ) -> Result<(), Error> { LogStore::<C>::import::<E>(any::<&StoreOptions<E>>(), dir, source, machine).await }
        fn f<C: RaftTypeConfig>(log: &LogStore<C>, it: &C::D) { is::<Result<(), Error>>(log.check_request(it)); }
        fn f<M>(it: DiskSnapshots<M>) -> impl DerefMut<Target = M> { it }
        fn f<M: Clone>(it: &DiskSnapshots<M>) -> M { DiskSnapshots::<M>::clone(it) }
        fn f<M: Debug + Send + Sync + Unpin>(it: (DiskSnapshots<M>, DiskSnapshotBuilder<M>))
            -> impl Debug + Send + Sync + Unpin
        { it }
        async fn f<C: RaftTypeConfig, E: Encoding, M: RaftStateMachine<C>>(dir: impl Into<PathBuf>, machine: M)
            -> Result<DiskSnapshots<M>, Error> where C::SnapshotData: SnapshotBytes
        { DiskSnapshots::<M>::open::<C, E>(any::<&StoreOptions<E>>(), dir, machine).await }
        fn f<C: RaftTypeConfig, M: RaftStateMachine<C>>(it: <DiskSnapshots<M> as RaftStateMachine<C>>::SnapshotBuilder)
            where C::SnapshotData: SnapshotBytes
        { is::<DiskSnapshotBuilder<M::SnapshotBuilder>>(it); }
    }
}
