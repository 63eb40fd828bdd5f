//! Decides when a member that cannot follow its leader sends its clients to the others (S3).

use std::{sync::Arc, thread, time::Duration};

use bytes::Bytes;
use oarlock_admission::Fitness;
use oarlock_membership::{Cluster, Member, quorum};
use oarlock_raftnode::NodeHandle;
use oarlock_transport::Transport;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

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
            spawn_blocking(move || ask_for_fit_majority(&cluster, own, &*transport))
                .await
                .unwrap_or(false)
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
    let fit = thread::scope(|scope| {
        // All are asked before the first answer is waited for.
        let mut asked = Vec::new();
        for peer in cluster.voters().filter(|voter| voter.id != own) {
            let query =
                thread::Builder::new().spawn_scoped(scope, move || ask_if_fit(peer, transport));
            asked.extend(query.ok());
        }
        asked.into_iter().filter_map(|query| query.join().ok()).filter(|is_fit| *is_fit).count()
    });
    quorum::is_majority(fit, cluster.voters().count())
}

fn ask_if_fit(peer: &Member, transport: &dyn Transport) -> bool {
    let answer =
        transport.query(peer.id, &peer.peer_urls, Fitness::QUERY, Bytes::new(), ANSWER_TIMEOUT);
    Fitness::of(&answer) == Some(Fitness::Fit)
}
