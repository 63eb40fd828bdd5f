//! Starts a member.

use std::path::PathBuf;

use oarlock_raftnode::bootstrap::is_initialised;
use oarlock_raftnode::sessions::{Outcome, Sessions};
use oarlock_raftnode::storage::WalOptions;
use oarlock_raftnode::{Config, NodeHandle, NodeSetup, StartMode, StateMachine};

use crate::Failure;
use crate::copy::{BackupFile, Files};
use crate::machine::SqlMachine;
use crate::sql::Answer;

pub type Node = NodeHandle<Outcome<Answer>>;

pub struct Options {
    pub files: Files,
    /// The URL for other members, which is also the member's name.
    pub peer_url: String,
    /// The address for clients.
    pub listen: String,
    /// The URLs of all members, including this one.
    pub peers: Vec<String>,
    pub mode: StartMode,
    /// The first state of a new cluster. Only a member without data accepts it.
    pub backup: Option<PathBuf>,
    pub config: Config,
    pub syncs_each_entry: bool,
}

/// Restarts the member. Without data, it joins the cluster of its peers, or bootstraps one with them.
pub fn start(options: &Options) -> Result<Node, Failure> {
    // The log comes first: its lock keeps a second process away from the database.
    let log = WalOptions::new(options.files.log()).open_or_create()?;
    let is_new = !is_initialised(&log)?;
    let mut machine = SqlMachine::open(&options.files)?;
    drop(log);

    if is_new && machine.applied_index() > 0 {
        return Err("the database has data, and the log is gone: \
                    move the directory aside, remove this member, and start it again"
            .into());
    }
    // Left in a start command, the flag would bring the old backup back once the directories are lost.
    if !is_new && options.backup.is_some() {
        return Err("this member has data, so --backup is not used: start without the flag".into());
    }

    if options.syncs_each_entry {
        machine.sync_each_entry()?;
    }
    let machine = Sessions::new(machine)?;

    let name = options.peer_url.clone();
    let client_url = format!("http://{}", options.listen);
    let setup = NodeSetup::new(options.files.log(), &options.peer_url)
        .config(options.config.clone())
        .builder(move |builder| builder.publish(&name, vec![client_url]));
    Ok(match &options.backup {
        Some(path) => {
            let mut backup =
                BackupFile::check(path).map_err(|error| format!("unusable backup: {error}"))?;
            setup.restore(&options.peers, 0, &mut backup, machine)?
        }
        None => setup.start(&options.peers, options.mode, machine)?,
    })
}
