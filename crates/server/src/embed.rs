//! A member inside another program.

use std::{
    error, fmt,
    path::{Path, PathBuf},
    sync::mpsc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use oarlock_etcd_config::{Config, ListenUrl, parse};
use oarlock_grpc::ConnectionSlots;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::{
    exit::{Failure, Kind},
    serve::{self, Owner, StopRequest},
};

type Thread = JoinHandle<Result<(), Failure>>;

/// The URL of a free port on loopback.
const FREE_PORT: &str = "http://127.0.0.1:0";
/// The limit of client connections. The program's limit of open files is not the member's to raise or use up.
const MAX_CONNECTIONS: u64 = 1024;

/// The settings of a [`Member`]. The default is a cluster of one, on free loopback ports, in a temporary directory.
#[derive(Clone, Default)]
pub struct MemberConfig {
    data_dir: Option<PathBuf>,
    flags: Vec<String>,
}

impl MemberConfig {
    /// The default settings.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the data in `dir`, where a later member finds it again.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(dir.into());
        self
    }

    /// Adds command-line flags of `oarlock`, one argument for each item, such as `--quota-backend-bytes=1000000`.
    /// Environment variables are not read. Logging flags have no effect, because the member logs through the crate
    /// `log`. `--founding-delay` defaults to 0 if the member listens for peers only on loopback.
    #[must_use]
    pub fn flags(mut self, flags: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Starts a member on threads of its own, and blocks until its ports answer, or until it waits for other founders.
    /// Requests wait for a leader.
    ///
    /// # Errors
    /// Any failure that would make `oarlock` exit: wrong flags, a port or directory in use, damaged data.
    pub fn start(&self) -> Result<Member, Error> {
        let (config, temporary) = self.checked().map_err(Error::new)?;
        let (listening, listens) = mpsc::channel();
        let (ready, is_ready) = mpsc::channel();
        let (stop, stopping) = oneshot::channel();
        let mut owner = Program { listening, ready, stopping: Some(stopping) };
        let thread = thread::Builder::new()
            .name("oarlock-member".into())
            .spawn(move || serve::run_for(&mut owner, &config))
            .map_err(|error| Error::new(serve::no_threads(error)))?;

        let Ok(config) = listens.recv() else {
            join(thread)?;
            let ended = Failure::new(Kind::Internal, "the member ended before it listened");
            return Err(Error::new(ended));
        };
        let readiness = Mutex::new(Some(is_ready));
        Ok(Member { config, readiness, running: Some((stop, thread)), _temporary: temporary })
    }

    fn checked(&self) -> Result<(Config, Option<TempDir>), Failure> {
        let words = ["oarlock".to_owned()].into_iter().chain(self.flags.iter().cloned());
        let mut parsed = parse(words, [])?;
        let flags = &mut parsed.cli.serve;
        if parsed.cli.tool.is_some() || flags.plan.dry_run {
            return Err(Failure::new(Kind::Usage, "a member in a program runs no tool or dry run"));
        }
        for warning in &parsed.warnings {
            log::warn!("{warning}");
        }

        for (flag, urls) in [
            ("listen-client-urls", &mut flags.listen_client_urls),
            ("advertise-client-urls", &mut flags.advertise_client_urls),
            ("listen-peer-urls", &mut flags.listen_peer_urls),
            ("initial-advertise-peer-urls", &mut flags.initial_advertise_peer_urls),
        ] {
            if !flags.given.iter().any(|given| given == flag) {
                FREE_PORT.clone_into(urls);
            }
        }

        flags.data_dir = self.data_dir.clone().or(flags.data_dir.take());
        let mut temporary = None;
        if flags.data_dir.is_none() {
            let dir = tempfile::Builder::new().prefix("oarlock-").tempdir().map_err(|error| {
                Failure::new(Kind::Io, error).context("cannot create a temporary directory")
            })?;
            flags.data_dir = Some(dir.path().join("data"));
            temporary = Some(dir);
        }

        let mut config = parsed.config()?;
        if !config.listen_peer.iter().any(ListenUrl::is_public) {
            config.founding_delay.get_or_insert(Duration::ZERO);
        }
        make_dirs_absolute(&mut config)?;
        Ok((config, temporary))
    }
}

/// The program may change its working directory while the member runs.
fn make_dirs_absolute(config: &mut Config) -> Result<(), Failure> {
    let others = config.wal_dir.iter_mut().chain(&mut config.etcd_default_dir);
    for dir in others.chain([&mut config.data_dir]) {
        *dir = std::path::absolute(&*dir).map_err(|error| {
            Failure::new(Kind::Io, error).context(format_args!("cannot resolve {}", dir.display()))
        })?;
    }
    Ok(())
}

/// Leaves out the flags, which may hold a password.
impl fmt::Debug for MemberConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberConfig").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// A running member. Dropping it stops the member, frees its ports, and removes a temporary directory.
///
/// It installs no signal handler and no logger, prints nothing, and never exits the process. It accepts at most 1,024
/// client connections.
#[derive(Debug)]
#[must_use = "the member stops when it is dropped"]
pub struct Member {
    config: Config,
    /// Gets a message when the member is ready; `None` after that.
    readiness: Mutex<Option<mpsc::Receiver<()>>>,
    /// Dropping the sender requests the stop.
    running: Option<(oneshot::Sender<()>, Thread)>,
    _temporary: Option<TempDir>,
}

impl Member {
    /// The URLs for clients, with their real ports. There is at least one.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.config.advertise_client
    }

    /// The URLs for other members, with their real ports.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        &self.config.advertise_peer
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    /// Waits up to `timeout` for the member to become ready for writes, which needs a majority. Returns `true` if it
    /// did, now or earlier.
    #[must_use]
    pub fn wait_ready(&self, timeout: Duration) -> bool {
        let begun = Instant::now();
        let Some(mut readiness) = self.readiness.try_lock_for(timeout) else { return false };
        let Some(ready) = &*readiness else { return true };

        let is_ready = ready.recv_timeout(timeout.saturating_sub(begun.elapsed())).is_ok();
        if is_ready {
            *readiness = None;
        }
        is_ready
    }

    /// Stops the member, as dropping it does. A leader first transfers its leadership.
    ///
    /// # Errors
    /// The member had already ended, for example because it was removed or its disk failed.
    pub fn stop(mut self) -> Result<(), Error> {
        self.end()
    }

    fn end(&mut self) -> Result<(), Error> {
        let Some((stop, thread)) = self.running.take() else { return Ok(()) };
        drop(stop);
        join(thread)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            log::warn!("the member had ended: {error}");
        }
    }
}

fn join(thread: Thread) -> Result<(), Error> {
    match thread.join() {
        Ok(ended) => ended.map_err(Error::new),
        Err(_) => Err(Error::new(Failure::new(Kind::Internal, "the member's thread panicked"))),
    }
}

/// The member's side of a [`Member`].
struct Program {
    listening: mpsc::Sender<Config>,
    ready: mpsc::Sender<()>,
    stopping: Option<oneshot::Receiver<()>>,
}

impl Owner for Program {
    /// Short, since the thread that stops the member often is the one that would close its clients.
    const GRACE: Duration = Duration::from_millis(20);
    const CORES: Option<usize> = Some(2);

    fn slots(&self) -> Result<ConnectionSlots, Failure> {
        Ok(ConnectionSlots::new(MAX_CONNECTIONS))
    }

    fn stop_request(&mut self) -> Result<StopRequest, Failure> {
        let stopping = self.stopping.take();
        Ok(Box::pin(async move {
            if let Some(stopping) = stopping {
                let _ = stopping.await;
            }
            "the request of its program"
        }))
    }

    fn listening(&mut self, config: &Config) {
        let _ = self.listening.send(config.clone());
    }

    fn ready(&mut self, _: &Config) {
        let _ = self.ready.send(());
    }
}

/// Why a [`Member`] did not start, or has ended. The text says what to do.
#[derive(Debug)]
pub struct Error(Box<Failure>);

impl Error {
    fn new(failure: Failure) -> Self {
        Self(Box::new(failure))
    }

    /// The category of the failure.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.0.kind()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.text())?;
        self.0.help_text().map_or(Ok(()), |help| write!(f, "; {help}"))
    }
}

impl error::Error for Error {}
