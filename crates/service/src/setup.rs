//! [`Setup`]: the settings of a member, and the ways to start it.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use oarlock_raftnode::membership::check_peer_url;
use oarlock_raftnode::service::BackupKind;
use oarlock_raftnode::transport::TcpOptions;
#[cfg(feature = "tls")]
use oarlock_raftnode::transport::tls::{Tls, TlsOptions};
use oarlock_raftnode::{Config, Levels, NodeSetup, SnapshotId, StartMode, StateMachine};

use crate::machine::{self, SessionedMachine, Shared};
use crate::{BackupReport, Call, Error, Handle, Node, Service, backup, migration};

/// Several members can be invited before the first has caught up.
const MAX_LEARNERS: u64 = 8;
/// How often the members compare their states (V10).
const COMPARISON_INTERVAL: Duration = Duration::from_mins(1);
/// How long a start waits for the check of its replay. A later refusal ends the member.
const REPLAY_TIMEOUT: Duration = Duration::from_mins(10);

/// The settings of a member that has not been started yet, from [`Node::at`].
///
/// [`start`](Self::start) is the same call on every machine, and decides by itself whether to bootstrap a cluster or to
/// join one. With [`found`](Self::found), which bootstraps, and [`join`](Self::join), you decide. If the directory
/// already holds a member, all three restart that member, so a program can make the same call at every start.
#[must_use = "start the member with `start`, `found`, `join`, `restore` or `rescue`"]
pub struct Setup<S> {
    node: NodeSetup,
    dir: PathBuf,
    url: String,
    mode: StartMode,
    config: Config,
    transport: TcpOptions,
    /// The certificate, its key, and the trusted CAs.
    tls: Option<[PathBuf; 3]>,
    accepted_replay: Option<u64>,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Setup<S> {
    pub(crate) fn new(dir: PathBuf, url: String) -> Self {
        let dir = anchored(dir);
        Self {
            node: NodeSetup::new(&dir, &url).application(name::<S>()),
            dir,
            url,
            mode: StartMode::Plain,
            config: Config::new()
                .max_learners(MAX_LEARNERS)
                .comparison_interval(COMPARISON_INTERVAL),
            transport: TcpOptions::new(),
            tls: None,
            accepted_replay: None,
            service: PhantomData,
        }
    }

    /// Restarts the member in the directory. If the directory holds none, the member joins the cluster that any of the
    /// `peers` belongs to. If every peer answers that it is about to bootstrap with the same list, they bootstrap a new
    /// cluster. The list must be the same on every machine, in any order, and include this member's URL. Start the
    /// initial members together, and not one after the other.
    ///
    /// While the member runs, the URLs of its list count as [invited](Node::invite). To grow the cluster, restart its
    /// members with a longer list, and start the new ones, in any order. A member that was [removed](Node::remove) is
    /// refused with its old directory, and joins as a new one with an empty directory.
    ///
    /// The initial members listen for 2.5 s before they bootstrap, in case a member outside the list expects them. A
    /// joining member waits as described for [`join`](Self::join).
    ///
    /// # Errors
    /// If there is no cluster after 30 s, the call fails with an error that names the peers that do not answer. You can
    /// then retry it. A member that has lost its directory is refused, unless it is to be
    /// [replaced](Self::replace_if_lost).
    pub fn start(self, peers: &[impl AsRef<str>]) -> Call<Node<S>> {
        let mode = self.mode;
        self.launch(peers, move |node, peers, machine| Ok(node.start(peers, mode, machine)?))
    }

    /// Lets [`start`](Self::start) replace a member that has lost its directory. Set it on all members. A peer with an
    /// empty directory then joins under a new id, and the member that had its URL is removed. That happens only if the
    /// predecessor does not answer and a majority runs without it, and only for one member at a time. The other ways to
    /// start ignore this setting.
    ///
    /// With [TLS](Self::tls), the new member needs a trusted certificate for the host of its URL. Without TLS, the URL
    /// has to be in the list of the member that it asks. A URL proves no identity: any process that takes over the
    /// address becomes a member, and reads the state.
    pub const fn replace_if_lost(mut self) -> Self {
        self.mode = StartMode::Replace;
        self
    }

    /// As [`replace_if_lost`](Self::replace_if_lost), and a member whose directory is damaged, or is an older copy, is
    /// replaced too. Set it on all members. Its data is kept in `set-aside` in its directory; while that exists, a
    /// further repair is refused. An older copy shows only when the member runs: the member then ends, and its next
    /// start repairs it. [`StartMode::Repair`] says what is never repaired.
    pub const fn repair_if_damaged(mut self) -> Self {
        self.mode = StartMode::Repair;
        self
    }

    /// Starts this member as the only member of its cluster, after the majority was lost for good, like etcd's
    /// `--force-new-cluster`. The member keeps its whole log, including commands whose outcome was unknown. Commands
    /// that only the other members had are lost. The URLs of the former members count as invited, so those members can
    /// come back by calling [`start`](Self::start) with empty directories.
    ///
    /// Leave the other survivors running, because the call queries them for 2.5 s. A member that is already the only
    /// voter just restarts.
    ///
    /// A call of `rescue` may have been left in the program by mistake. So if the member's previous start was also a
    /// call of `rescue`, even a refused one, this call does not rescue. It restarts the member once a majority answers,
    /// and otherwise fails after 30 s. To allow the next rescue, start the member once in another way, or delete the
    /// file that the error names.
    ///
    /// # Errors
    /// Nothing is rescued if a majority answers, if another survivor has a newer log or has been rescued, if a process
    /// at a member's URL cannot be queried, or if the directory has no data.
    pub fn rescue(self) -> Call<Node<S>> {
        self.launch(&[] as &[&str], |node, peers, machine| {
            Ok(node.start(peers, StartMode::Rescue, machine)?)
        })
    }

    /// Writes a backup from the directory of this member, which must be stopped. The call needs no majority, and
    /// changes nothing in the directory. The file is like one from [`Node::backup`], and can be passed to
    /// [`restore`](Self::restore).
    ///
    /// The stored commit index may lag, so the backup contains the whole log, including commands whose outcome was
    /// unknown. Another member may have a longer log, so show the report, and compare it with those of the other
    /// survivors.
    ///
    /// # Errors
    /// [`Error::Backup`], which is also returned if the member is running or has no data, or if `path` lies in its
    /// directory.
    pub fn backup(self, path: impl Into<PathBuf>) -> Call<BackupReport> {
        let dir = self.dir;
        let path = anchored(path.into());
        Call::spawn(move || backup::of_directory::<S>(&dir, &path))
    }

    /// Bootstraps a new cluster whose initial members, the *founders*, are at these URLs. If the directory already
    /// holds a member, restarts that member instead. All founders need the same list, in any order, which includes
    /// their own URL. A majority of the founders is enough.
    ///
    /// A founder that has lost its directory is refused if another member knows it. To notice that, a founder
    /// listens for 2.5 s before its first start. This check cannot work while the other members are down or cut off. So
    /// once the cluster has grown, start its founder with [`join`](Self::join) too.
    pub fn found(self, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.launch(founders, |node, founders, machine| Ok(node.found(founders, machine)?))
    }

    /// Joins the cluster of the running members at these URLs. One URL is enough. If the directory already holds a
    /// member, restarts that member instead.
    ///
    /// The member's URL has to be [invited](Node::invite), unless the cluster has [TLS](Self::tls) or [open
    /// joins](Self::open_joins). The call retries for 10 s. If it fails, it has not bootstrapped a cluster.
    ///
    /// A new member is a learner until it has caught up, and a learner does not count for the majority. The call waits
    /// up to 10 s for the member to catch up. If the transfer takes longer, wait with
    /// [`until_voter`](oarlock_raftnode::NodeHandle::until_voter).
    pub fn join(self, members: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.launch(members, |node, members, machine| Ok(node.join(members, machine)?))
    }

    /// Bootstraps a new cluster from a [backup](Node::backup), in an empty directory. All initial members need the same
    /// file and the same list. Stop the old cluster first. Restart the member with [`start`](Self::start),
    /// [`found`](Self::found) or [`join`](Self::join): this call refuses a directory with data, so that an old state is
    /// never taken for the restored one.
    pub fn restore(self, path: impl Into<PathBuf>, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        let path = anchored(path.into());
        self.launch(founders, move |node, founders, mut machine| {
            let failed = |source| Error::Backup { op: "restore", path: path.clone(), source };
            // All founders store these bytes. Another encoding of a `HashMap` would differ between them.
            let mut content = Vec::new();
            let version = BackupKind::Service.read(&path, &mut content).map_err(failed)?;
            if version > S::VERSION {
                return Err(Error::TooOld { needed: version, own: S::VERSION });
            }

            // Nothing is written unless this program reads the state.
            machine.level_changed(version);
            let restored = machine.restore(SnapshotId::default(), &mut &content[..]);
            restored.map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))?;
            Ok(node.restore(founders, version, &mut content, machine)?)
        })
    }

    /// Connects the members over TLS, with these PEM files: this member's certificate, its key, and the CAs to trust.
    /// All URLs then begin with `https://`. The certificate has to name the host of this member's URL, for servers and
    /// clients. Changed files are read again without a restart.
    ///
    /// A holder of a trusted certificate joins without an invitation, so use a CA that issues only for this cluster.
    #[cfg(feature = "tls")]
    pub fn tls(
        mut self,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca: impl Into<PathBuf>,
    ) -> Self {
        self.tls = Some([cert.into(), key.into(), ca.into()].map(anchored));
        self
    }

    /// Lets every process that reaches this member's port join without an invitation, and so read the state.
    pub fn open_joins(self) -> Self {
        self.raftnode(NodeSetup::open_joins)
    }

    /// The address to listen on, such as `0.0.0.0:7001` in a container. Defaults to that of the URL.
    pub fn listen(self, address: impl Into<String>) -> Self {
        self.raftnode(|node| node.listen(address))
    }

    /// Holds the cluster at this [version](Service::VERSION), so that you can still roll back to the program of that
    /// version. Commands of later versions wait until no member has this limit.
    ///
    /// That program may have an earlier Oarlock, so a member that has run before also keeps the library's level from
    /// rising. If its cluster has raised that level while it was away, as one may in its first seconds, the member is
    /// refused: start it once without this call.
    pub fn max_version(self, version: u32) -> Self {
        let cap = Levels { machine: version, ..Levels::ALL };
        self.config(|config| config.max_levels(cap).hold_library_level())
    }

    /// Starts although the replay of the log builds another state at this entry, as [`Error::Replay`] has reported.
    /// Commands that were answered may so get another effect. The start takes a snapshot, which makes that final. A
    /// later replay is checked at another entry, so the call may stay in the program.
    pub const fn accept_replay(mut self, index: u64) -> Self {
        self.accepted_replay = Some(index);
        self
    }

    /// Changes the node's settings, such as its heartbeats and the frequency of snapshots.
    pub fn config(mut self, change: impl FnOnce(Config) -> Config) -> Self {
        self.config = change(self.config);
        self
    }

    /// Changes the limits and timeouts of the connections.
    pub fn transport(mut self, change: impl FnOnce(TcpOptions) -> TcpOptions) -> Self {
        self.transport = change(self.transport);
        self
    }

    /// Changes the other settings of the start, such as the cluster's token, the timeout of a join, or an observer.
    /// [`config`](Self::config) and [`transport`](Self::transport) replace what is set here for those.
    pub fn raftnode(mut self, change: impl FnOnce(NodeSetup) -> NodeSetup) -> Self {
        self.node = change(self.node);
        self
    }

    fn launch(
        self,
        urls: &[impl AsRef<str>],
        begin: impl FnOnce(NodeSetup, &[String], SessionedMachine<S>) -> Result<Handle<S>, Error>
        + Send
        + 'static,
    ) -> Call<Node<S>> {
        let urls: Vec<_> = urls.iter().map(|url| url.as_ref().to_owned()).collect();
        Call::spawn(move || {
            let has_tls = self.tls.is_some();
            for url in urls.iter().chain([&self.url]) {
                check_url(url, has_tls)?;
            }

            let (machine, shared) = machine::new(&self.dir);
            if let Some(index) = self.accepted_replay {
                shared.replay.accepted.get_or_init(|| index);
            }

            let state = Arc::clone(&shared);
            let node = self.node.config(self.config).builder(|builder| builder.for_service(state));
            let node = match self.tls {
                // With an `https` URL, only holders of a trusted certificate can ask to join (V5).
                #[cfg(feature = "tls")]
                Some([cert, key, ca]) => {
                    let tls = Tls::load(
                        TlsOptions::new(cert, key).trusted_ca(ca).refuse_own_faults(true),
                    )?;
                    node.transport(self.transport.tls(tls)).open_joins()
                }
                _ => node.transport(self.transport),
            };

            let checked = Arc::clone(&shared);
            let node =
                node.check(move |log, reached| migration::check_upgrade(&checked, log, reached));
            let begun =
                begin(node, &urls, machine).and_then(|handle| await_replay(handle, &shared));
            shared.replay.check()?;
            Node::new(begun?, shared, has_tls)
        })
    }
}

/// Waits for the check of the replay (V14), and for the snapshot if it has accepted another state.
fn await_replay<S: Service>(handle: Handle<S>, shared: &Shared<S>) -> Result<Handle<S>, Error> {
    let Some(&index) = shared.replay.checked.get() else { return Ok(handle) };
    let _ = handle.until_applied(index, REPLAY_TIMEOUT).wait(); // the member's calls report any other end

    if let Err(refusal) = shared.replay.check() {
        handle.shutdown(); // so that the earlier program finds the directory and the port free
        return Err(refusal);
    }
    if shared.replay.differs.get().is_some() {
        let _ = handle.snapshot_now(REPLAY_TIMEOUT).wait(); // the node reports and repeats a snapshot that fails
    }
    Ok(handle)
}

/// The name by which members tell their service from another (M17).
fn name<S: Service>() -> &'static str {
    let path = std::any::type_name::<S>().split('<').next().unwrap_or_default();
    match S::NAME {
        "" => path.rsplit("::").next().unwrap_or_default(),
        given => given,
    }
}

/// An `http` URL would be served without TLS, whatever certificates the member has (V5).
pub(crate) fn check_url(url: &str, has_tls: bool) -> Result<(), Error> {
    let form = match (url.starts_with("https://"), has_tls) {
        (false, true) => "https://HOST:PORT, because this member has TLS",
        (true, false) => "http://HOST:PORT, unless `tls` gives this member certificates",
        _ if check_peer_url(url).is_ok() => return Ok(()),
        (true, true) => {
            "https://HOST:PORT, with a lower-case scheme, a port above 0, and nothing after it"
        }
        (false, false) => {
            "http://HOST:PORT, with a lower-case scheme, a port above 0, and nothing after it"
        }
    };
    Err(Error::Url { url: url.to_owned(), form })
}

impl<S> fmt::Debug for Setup<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Setup").field(&self.node).finish()
    }
}

/// The path that names `path` also after the process has changed its working directory. One that cannot be resolved
/// stays as it is, and fails where it is used.
pub(crate) fn anchored(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}
