//! Starts a member.

use std::path::PathBuf;

use oarlock_raftnode::sessions::{Outcome, Sessions};
use oarlock_raftnode::{Config, NodeHandle, NodeSetup, SavedBackup, StartMode};

use crate::Failure;
use crate::copy::Files;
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
    let mut machine = SqlMachine::open(&options.files)?;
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
            let mut backup = SavedBackup::open(path)?;
            setup.restore(&options.peers, backup.machine_level(), &mut backup, machine)?
        }
        None => setup.start(&options.peers, options.mode, machine)?,
    })
}
