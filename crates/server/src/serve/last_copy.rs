//! Keeps a sole voter running whose data was deleted, because its memory is then the last copy (S11).

use std::{sync::Arc, time::Duration};

use oarlock_etcd_api::CommandResult;
use oarlock_etcd_config::{Config, data_files::DataFiles};
use oarlock_grpc::run_job;
use oarlock_raftnode::NodeHandle;
use tokio::time::sleep;

use crate::exit::{Failure, Kind};

/// How often the files are looked at, and how long a removal of the whole directory may take.
const INTERVAL: Duration = Duration::from_secs(1);

/// Notices when a member becomes the last copy.
pub(super) struct LastCopy {
    files: Arc<DataFiles>,
    node: NodeHandle<CommandResult>,
}

impl LastCopy {
    pub(super) fn watch(config: &Config, node: NodeHandle<CommandResult>) -> Self {
        Self { files: Arc::new(DataFiles::open(config)), node }
    }

    /// Resolves when the member is the only voter, and its files are deleted. The log notices that only at a write.
    pub(super) async fn deleted(&self) {
        while !self.is_deleted(false).await {
            sleep(INTERVAL).await;
        }
    }

    /// Whether the member is the only voter, and its node has ended with `failure` because its files are deleted.
    pub(super) async fn explains(&self, failure: &Failure) -> bool {
        if failure.is_displaced && self.is_sole_voter() {
            sleep(INTERVAL).await;
        }
        self.is_deleted(failure.is_displaced).await
    }

    /// Logs what the operator has to do, and returns the failure with which the member ends when it is stopped.
    pub(super) fn report(&self, config: &Config) -> Failure {
        let dir = config.data_dir.display();
        log::error!(
            target: "oarlock_server::serve",
            "the data in {dir} was deleted, and this member is the only voter. DO NOT STOP IT: its memory is the \
             last copy, so a stop loses everything. It refuses writes from now on. {}",
            self.files.advice()
        );

        Failure::new(Kind::Io, format_args!("the data in {dir} was deleted while the member ran"))
            .at(&config.data_dir, None)
            .help("restore a backup with `oarlock snapshot restore`, or the next start begins with an empty store")
    }

    async fn is_deleted(&self, is_displaced: bool) -> bool {
        let files = Arc::clone(&self.files);
        let look = move || files.are_deleted(is_displaced);
        // Without a thread, this one looks, since a wrong "no" would end the last copy.
        self.is_sole_voter() && run_job(look.clone()).await.unwrap_or_else(|_| look())
    }

    fn is_sole_voter(&self) -> bool {
        self.node.cluster().voters().map(|voter| voter.id).eq([self.node.id()])
    }
}
