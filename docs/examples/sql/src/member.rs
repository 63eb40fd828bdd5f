//! Starts a member: founds a cluster, restores one, joins one, restarts, or is rescued.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{
    Boot, Recovered, Standalone, ask_members, boot, check_not_bootstrapped, found_from_backup,
    is_initialised,
};
use oarlock_raftnode::membership::{Cluster, UncommittedTail};
use oarlock_raftnode::sessions::{Outcome, Sessions};
use oarlock_raftnode::transport::{TcpOptions, TcpTransport};
use oarlock_raftnode::{
    Config, Levels, NodeBuilder, NodeHandle, StateMachine, WalOptions, WalStore, levels,
};

use crate::Failure;
use crate::copy::{BackupFile, Files};
use crate::machine::SqlMachine;
use crate::sql::Answer;

pub type Node = NodeHandle<Outcome<Answer>>;

const ASK_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Options {
    pub files: Files,
    /// The URL for other members, which is also the member's name.
    pub peer_url: String,
    /// The address for clients.
    pub listen: String,
    /// Used only at the first start.
    pub origin: Option<Origin>,
    pub config: Config,
    pub syncs_each_entry: bool,
}

pub enum Origin {
    Found { peer_urls: Vec<String>, token: String, backup: Option<PathBuf> },
    Join { peer_urls: Vec<String> },
}

pub fn start(options: &Options) -> Result<Node, Failure> {
    // The log comes first: its lock keeps a second process away from the database.
    let mut log = WalOptions::new(options.files.log()).open_or_create()?;
    let snapshots = log.snapshots();
    let mut machine = SqlMachine::open(&options.files)?;
    if options.syncs_each_entry {
        machine.sync_each_entry()?;
    }
    let recovered = if is_initialised(&log)? {
        boot(&mut log, &*snapshots, &Boot::Restart)?
    } else if machine.applied_index() > 0 {
        return Err(
            "the database has data, and the log is gone: remove this member, and add an empty one"
                .into(),
        );
    } else {
        first_boot(&mut log, options)?
    };
    let (identity, urls) = (recovered.identity(), [options.peer_url.clone()]);
    let builder = NodeBuilder::new(options.config.clone(), recovered, Box::new(log), snapshots)
        .peer_urls(&urls)
        .publish(&options.peer_url, vec![format!("http://{}", options.listen)]);
    Ok(builder.start(Sessions::new(machine)?, |handler| {
        let transport = TcpTransport::bind_urls(identity, &urls, TcpOptions::new())?;
        transport.start(handler)?;
        Ok(Arc::new(transport))
    })?)
}

fn first_boot(log: &mut WalStore, options: &Options) -> Result<Recovered, Failure> {
    let (snapshots, own_url) = (log.snapshots(), &options.peer_url);
    let ask = |urls: &[String]| {
        let others = urls.iter().filter(|url| *url != own_url).map(|url| vec![url.clone()]);
        ask_members(&others.collect::<Vec<_>>(), ASK_TIMEOUT)
    };
    let how = match options.origin.as_ref().ok_or("a new member needs --found or --join")? {
        Origin::Found { peer_urls, token, backup } => {
            let list: Vec<_> = peer_urls.iter().map(|url| (url.as_str(), [url.as_str()])).collect();
            // At this level from the first entry, so that no compaction copies the database.
            let level = Levels { library: levels::BARE_HEADS, machine: 0 };
            let cluster = Cluster::from_initial(token, &list)?.founded_at(level);
            let id = cluster.member_by_peer_url(own_url).ok_or("--found must list --peer")?.id;
            if let Some(path) = backup {
                let mut backup =
                    BackupFile::check(path).map_err(|error| format!("unusable backup: {error}"))?;
                return Ok(found_from_backup(log, &*snapshots, id, &cluster, &mut backup)?);
            }
            check_not_bootstrapped(id, &cluster, &ask(peer_urls))?;
            Boot::New { id, cluster }
        }
        Origin::Join { peer_urls } => {
            // A member that is behind may not list this one yet.
            let listed = ask(peer_urls).into_iter().flatten().find_map(|cluster| {
                let own = cluster.member_by_peer_url(own_url).filter(|own| !own.is_started())?;
                Some(Boot::Join { id: own.id, cluster })
            });
            listed.ok_or("no member of --join lists --peer as a new member: run `add` first")?
        }
    };
    Ok(boot(log, &*snapshots, &how)?)
}

/// Makes a stopped member the only one of a new cluster, after the majority was lost for good.
pub fn rescue(files: &Files) -> Result<(), Failure> {
    let mut log = WalOptions::new(files.log()).open()?;
    let snapshots = log.snapshots();
    let applied = SqlMachine::open(files)?.applied_index();
    // The tail is kept, because the lost leader may have acknowledged those entries.
    let rescue = Standalone { tail: UncommittedTail::Keep, keep_cluster_id: false, again: true };
    // Before the rescue changes anything: a member whose database is lost is the wrong one to rescue.
    boot(&mut log, &*snapshots, &Boot::Restart)?.check_applied(applied)?;
    boot(&mut log, &*snapshots, &Boot::StandaloneWithData { rescue, applied })?;
    Ok(())
}
