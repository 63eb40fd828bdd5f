//! [`Setup`]: the settings of a member, and the ways to start it.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use oarlock_raftnode::membership::check_peer_url;
use oarlock_raftnode::transport::TcpOptions;
#[cfg(feature = "tls")]
use oarlock_raftnode::transport::tls::{Tls, TlsOptions};
use oarlock_raftnode::{Config, Levels, NodeSetup, SnapshotId, StartMode, StateMachine};

use crate::machine::{self, SessionedMachine};
use crate::{BackupReport, Call, Error, Handle, Node, Service, backup, migration};

/// Several members can be invited before the first has caught up.
const MAX_LEARNERS: u64 = 8;
/// How often the members compare their states (V10).
const COMPARISON_INTERVAL: Duration = Duration::from_secs(60);

/// A member that does not run yet, from [`Node::at`].
///
/// [`start`](Self::start) is the same call on every machine; [`found`](Self::found) and [`join`](Self::join) say how
/// the member begins. If its directory holds a member, all three restart that one, so a program makes the same call at
/// every start.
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
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Setup<S> {
    pub(crate) fn new(dir: PathBuf, url: String) -> Self {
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
            service: PhantomData,
        }
    }

    /// Restarts the member in the directory. If there is none, it joins the cluster that any of the `peers` runs, or
    /// founds one if every peer answers as a founder with the same list. That list is the same on every machine, in any
    /// order, and includes this member's URL. So start the founders together, and not one after the other.
    ///
    /// While the member runs, the URLs of its list count as [invited](Node::invite). To grow the cluster, restart its
    /// members with a longer list, and start the new ones, in any order. A member that was [removed](Node::remove) is
    /// refused with its old directory, and joins as a new one with an empty directory.
    ///
    /// Founders listen for 2.5 s, in case a member outside the list expects them. A joiner waits as for
    /// [`join`](Self::join).
    ///
    /// # Errors
    /// After 30 s without a cluster, the error names the peers that do not answer, and the call can be repeated. A
    /// member that has lost its directory is refused, unless it is to be [replaced](Self::replace_if_lost).
    pub fn start(self, peers: &[impl AsRef<str>]) -> Call<Node<S>> {
        let mode = self.mode;
        self.launch(peers, move |node, peers, machine| Ok(node.start(peers, mode, machine)?))
    }

    /// Lets [`start`](Self::start) replace a member that has lost its directory. Set it on all members. A peer with an
    /// empty directory then joins under a new id, and the member that had its URL is removed. That happens only if the
    /// predecessor is silent and a majority runs without it, and for one member at a time. Other calls ignore this.
    ///
    /// With [TLS](Self::tls), the new member needs a trusted certificate for the host of its URL. Without TLS, the URL
    /// has to be in the list of the member that it asks. That proves no identity: any process that takes over the
    /// address becomes a member, and reads the state.
    pub const fn replace_if_lost(mut self) -> Self {
        self.mode = StartMode::Replace;
        self
    }

    /// Continues alone after the majority was lost for good, and runs the member. It keeps its whole log, also commands
    /// whose outcome was unknown; commands that only the other members had are gone. The URLs of the former members
    /// count as invited, so they come back by [`start`](Self::start) with empty directories.
    ///
    /// Leave the other survivors running, because the call asks them for 2.5 s. A sole voter just restarts.
    ///
    /// If the member's last start was this call too, also one that was refused, it may have been left in the program,
    /// so it does not rescue: it restarts the member once a majority answers, and fails after 30 s otherwise. One start
    /// of another kind allows the next rescue, and so does deleting the file that the error names.
    ///
    /// # Errors
    /// Nothing is rescued if a majority answers, if another survivor has a newer log or has been rescued, if a process
    /// at a member's URL cannot be asked, or if the directory has no data.
    pub fn rescue(self) -> Call<Node<S>> {
        self.launch(&[] as &[&str], |node, peers, machine| {
            Ok(node.start(peers, StartMode::Rescue, machine)?)
        })
    }

    /// Writes a backup from the directory of this member, which is stopped. It needs no majority, and changes nothing
    /// in the directory. The file is like that of [`Node::backup`], for [`restore`](Self::restore).
    ///
    /// The stored commit index may lag, so the backup has the whole log, also commands whose outcome was unknown.
    /// Another member may hold more: show the report, and compare it with those of the other survivors.
    ///
    /// # Errors
    /// [`Error::Backup`], also if the member runs or has no data, or if `path` lies in its directory.
    pub fn backup(self, path: impl Into<PathBuf>) -> Call<BackupReport> {
        let (dir, path) = (self.dir, path.into());
        Call::spawn(move || backup::of_directory::<S>(&dir, &path))
    }

    /// Founds a cluster with the members at these URLs, or restarts. All founders need the same list, in any order,
    /// which includes their own URL. A majority of the founders is enough for commands of every
    /// [version](Service::VERSION), except that [migrations](Service::MIGRATIONS), and the commands that wait for them,
    /// need every founder to have started.
    ///
    /// A founder that has lost its directory is refused if another member knows it. To notice that, a sole founder
    /// listens for 2.5 s before its first start. That fails while the others are down or cut off, so once the cluster
    /// has grown, start its founder with [`join`](Self::join) too.
    pub fn found(self, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.launch(founders, |node, founders, machine| Ok(node.found(founders, machine)?))
    }

    /// Joins the cluster of the running members at these URLs, of which one is enough, or restarts.
    ///
    /// The member's URL has to be [invited](Node::invite), unless the cluster has [TLS](Self::tls) or
    /// [open joins](Self::open_joins). The call keeps asking for 10 s. If it fails, nothing was founded.
    ///
    /// A new member is a learner, which does not count for the majority, until it has caught up. The call waits up to
    /// 10 s for that; after a longer transfer, [`until_voter`](oarlock_raftnode::NodeHandle::until_voter) tells.
    pub fn join(self, members: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.launch(members, |node, members, machine| Ok(node.join(members, machine)?))
    }

    /// Founds a new cluster from a [backup](Node::backup), in an empty directory. All founders need the same file and
    /// the same list. Stop the old cluster first. Restart the member with [`start`](Self::start),
    /// [`found`](Self::found) or [`join`](Self::join).
    pub fn restore(self, path: impl Into<PathBuf>, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        let path = path.into();
        self.launch(founders, move |node, founders, mut machine| {
            let failed = |source| Error::Backup { op: "restore", path: path.clone(), source };
            let mut content = backup::read(&path).map_err(failed)?;
            if content.version > S::VERSION {
                return Err(Error::TooOld { needed: content.version, own: S::VERSION });
            }
            // Nothing is written unless this program reads the state.
            machine.level_changed(content.version);
            let restored = machine.restore(SnapshotId::default(), &mut &content.bytes[..]);
            restored.map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))?;
            Ok(node.restore(founders, content.version, &mut content, machine)?)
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
        self.tls = Some([cert.into(), key.into(), ca.into()]);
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

    /// Holds the cluster at this [version](Service::VERSION), so that its program can still be started. Commands of
    /// later versions wait until no member has this limit.
    pub fn max_version(self, version: u32) -> Self {
        self.config(|config| config.max_levels(Levels { machine: version, ..Levels::ALL }))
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
            urls.iter().chain([&self.url]).try_for_each(|url| check_url(url, has_tls))?;
            let node = self.node.config(self.config);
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
            let (machine, shared) = machine::new(&self.dir);
            let checked = Arc::clone(&shared);
            let node =
                node.check(move |log, reached| migration::check_upgrade(&checked, log, reached));
            Node::new(begin(node, &urls, machine)?, shared, has_tls)
        })
    }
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
