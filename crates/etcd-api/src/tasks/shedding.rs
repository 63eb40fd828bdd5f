//! Decides when a member that cannot follow its leader sends its clients to the others (S3).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use oarlock_admission::{Fitness, in_parallel};
use oarlock_grpc::run_job;
use oarlock_membership::{Cluster, Member, quorum};
use oarlock_raftnode::NodeHandle;
use oarlock_transport::Transport;
use tokio::{sync::watch, time::sleep};

use crate::replica::CommandResult;

const TICK: Duration = Duration::from_millis(100);
/// How long another member may take to answer, and the pause before it is asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Sets `shedding` while the member is in quarantine, and while its disk is full and the others can do without it. If
/// they cannot, its clients stay: they can still read, and compact.
pub(crate) async fn watch_fitness(
    node: NodeHandle<CommandResult>,
    transport: Arc<dyn Transport>,
    shedding: watch::Sender<bool>,
) {
    while node.end().is_none() {
        let vitals = node.vitals();
        let own = node.id();
        let sheds = if vitals.is_disk_full && !vitals.is_quarantined {
            let cluster = node.cluster();
            let transport = Arc::clone(&transport);
            let asked = run_job(move || ask_for_fit_majority(&cluster, own, &*transport)).await;
            asked.unwrap_or_else(|_| *shedding.borrow()) // the next round asks again
        } else {
            vitals.is_quarantined
        };

        let has_changed = shedding.send_if_modified(|was| std::mem::replace(was, sheds) != sheds);
        if has_changed {
            let what = if sheds {
                "cannot follow, and sends its clients to the others"
            } else {
                "takes clients again"
            };
            log::warn!(target: "oarlock_server::connections", "this member {what}");
        }

        sleep(if sheds || vitals.is_disk_full { ANSWER_TIMEOUT } else { TICK }).await;
    }
}

/// Asks the other voters, and returns whether those that are fit are a majority.
fn ask_for_fit_majority(cluster: &Cluster, own: u64, transport: &dyn Transport) -> bool {
    let others: Vec<_> = cluster.voters().filter(|voter| voter.id != own).collect();
    let answers = in_parallel(&others, |peer| ask_if_fit(peer, transport));
    let fit = answers.into_iter().filter(|is_fit| *is_fit).count();
    quorum::is_majority(fit, cluster.voters().count())
}

fn ask_if_fit(peer: &Member, transport: &dyn Transport) -> bool {
    let answer =
        transport.query(peer.id, &peer.peer_urls, Fitness::QUERY, Bytes::new(), ANSWER_TIMEOUT);
    Fitness::of(&answer) == Some(Fitness::Fit)
}
