//! A set of words in memory. It has no file code, and does not even keep its snapshots.

use std::collections::BTreeSet;
use std::io;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder};

openraft::declare_raft_types!(
    /// A request adds a word, and is answered with the number of words.
    pub(crate) Types: D = String, R = usize, Node = ()
);

pub(crate) type Snapshot = SnapshotOf<Types, Vec<u8>>;

#[derive(Clone, Default)]
pub(crate) struct Words {
    meta: SnapshotMetaOf<Types>,
    pub(crate) words: BTreeSet<String>,
}

impl RaftSnapshotBuilder<Types> for Words {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(Snapshot { meta: self.meta.clone(), snapshot: serde_json::to_vec(&self.words)? })
    }
}

impl RaftStateMachine<Types> for Words {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(word) => {
                    self.words.insert(word);
                }
                EntryPayload::Membership(members) => {
                    self.meta.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(self.words.len());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: Vec<u8>,
    ) -> io::Result<()> {
        *self = Self { meta: meta.clone(), words: serde_json::from_slice(&data)? };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}
