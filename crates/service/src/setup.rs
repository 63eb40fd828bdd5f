//! [`Setup`]: the settings of a member, and the three ways to start it.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::{fmt, io};

use oarlock_raftnode::membership::check_peer_url;
use oarlock_raftnode::sessions::Sessions;
use oarlock_raftnode::transport::TcpOptions;
#[cfg(feature = "tls")]
use oarlock_raftnode::transport::tls::{Tls, TlsOptions};
use oarlock_raftnode::{Config, Levels, NodeSetup, SnapshotId, StateMachine};

use crate::machine::{self, Machine};
use crate::{Call, Error, Handle, Node, Service, backup};

/// Several members can be invited before the first has caught up.
const MAX_LEARNERS: u64 = 8;

/// A member that does not run yet, from [`Node::at`].
///
/// [`found`](Self::found) and [`join`](Self::join) say how the member begins. If its directory holds a member, both
/// restart that one, so a program makes the same call at every start.
#[must_use = "start the member with `found`, `join` or `restore`"]
pub struct Setup<S> {
    node: NodeSetup,
    url: String,
    config: Config,
    transport: TcpOptions,
    /// The certificate, its key, and the trusted CAs.
    tls: Option<[PathBuf; 3]>,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Setup<S> {
    pub(crate) fn new(dir: PathBuf, url: String) -> Self {
        Self {
            node: NodeSetup::new(dir, &url),
            url,
            config: Config::new().max_learners(MAX_LEARNERS),
            transport: TcpOptions::new(),
            tls: None,
            service: PhantomData,
        }
    }

    /// Founds a cluster with the members at these URLs, or restarts. All founders need the same list, in any order,
    /// which includes their own URL. A majority of the founders is enough for commands of every
    /// [version](Service::VERSION).
    ///
    /// A founder that has lost its directory is refused if another member knows it. To notice that, a sole founder
    /// listens for 2.5 s before its first start. That fails while the others are down or cut off, so once the cluster
    /// has grown, start its founder with [`join`](Self::join) too.
    pub fn found(self, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.start(founders, |node, founders, machine| Ok(node.found(founders, machine)?))
    }

    /// Joins the cluster of the running members at these URLs, of which one is enough, or restarts.
    ///
    /// The member's URL has to be [invited](Node::invite), unless the cluster has [TLS](Self::tls) or
    /// [open joins](Self::open_joins). The call keeps asking for 10 s. If it fails, nothing was founded.
    ///
    /// A new member is a learner, which does not count for the majority, until it has caught up. The call waits up to
    /// 10 s for that; after a longer transfer, [`until_voter`](oarlock_raftnode::NodeHandle::until_voter) tells.
    pub fn join(self, members: &[impl AsRef<str>]) -> Call<Node<S>> {
        self.start(members, |node, members, machine| Ok(node.join(members, machine)?))
    }

    /// Founds a new cluster from a [backup](Node::backup), in an empty directory. All founders need the same file and
    /// the same list. Stop the old cluster first. Restart the member with [`found`](Self::found) or
    /// [`join`](Self::join).
    pub fn restore(self, path: impl Into<PathBuf>, founders: &[impl AsRef<str>]) -> Call<Node<S>> {
        let path = path.into();
        self.start(founders, move |node, founders, mut machine| {
            let failed = |source| Error::Backup { op: "restore", path: path.clone(), source };
            let mut content = backup::read(&path).map_err(failed)?;
            if content.version > S::VERSION {
                return Err(Error::TooOld { needed: content.version, own: S::VERSION });
            }
            // Nothing is written unless this program reads the state.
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

    /// Lets every process that reaches this member's port join without an invitation, and so read the state. Nothing
    /// checks that it runs the same service.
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

    fn start(
        self,
        urls: &[impl AsRef<str>],
        begin: impl FnOnce(NodeSetup, &[String], Sessions<Machine<S>>) -> Result<Handle<S>, Error>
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
            let (machine, state) = machine::new();
            Node::new(begin(node, &urls, machine)?, state, has_tls)
        })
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
