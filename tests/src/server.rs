//! The binary under test and how it is started.

use crate::scratch::target_dir;
use crate::{Failure, Outcome, free_port};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The `oarlock` to test: the program in `OARLOCK_BIN`, or else that of this workspace.
///
/// # Errors
/// If it does not build.
pub fn server_binary() -> Outcome<PathBuf> {
    std::env::var_os("OARLOCK_BIN").map_or_else(|| built("oarlock"), |binary| Ok(binary.into()))
}

/// The server with failpoints. The variable `FAILPOINTS` sets points at its start, and
/// [`Process::tell`](crate::Process::tell) sets them later.
///
/// # Errors
/// If it does not build.
pub fn failpoint_binary() -> Outcome<PathBuf> {
    built("oarlock-failpoints")
}

/// `cargo xtask test` builds the servers before any test runs, and names them as cargo does for a package's own tests.
/// Under plain `cargo test` the first test that needs one builds both.
fn built(binary: &str) -> Outcome<PathBuf> {
    static BUILT: OnceLock<Result<(), String>> = OnceLock::new();
    if let Some(path) = std::env::var_os(format!("CARGO_BIN_EXE_{binary}")) {
        return Ok(path.into());
    }
    BUILT.get_or_init(build).clone().map_err(Failure::new)?;
    Ok(target_dir().join("debug").join(binary))
}

fn build() -> Result<(), String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    // ring's build script watches the variables that describe this package, and would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    // With a test among the targets, the servers get the features of `cargo test`, which may have built them already.
    cargo.args(["build", "--quiet", "--workspace", "--test=smoke"]);
    cargo.args(["--bin=oarlock", "--bin=oarlock-failpoints"]);
    match cargo.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            Err(format!("the server does not build:\n{}", String::from_utf8_lossy(&output.stderr)))
        }
        Err(error) => Err(format!("cannot run cargo: {error}")),
    }
}

/// The connections that a peer port accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepts {
    /// Connections with and without TLS.
    Both,
    /// Only connections with TLS.
    OnlyTls,
}

/// A member's certificate for its peers.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// `--peer-trusted-ca-file`.
    pub ca: PathBuf,
    /// `--peer-cert-file`.
    pub cert: PathBuf,
    /// `--peer-key-file`.
    pub key: PathBuf,
    /// Decides the schemes in `--listen-peer-urls`.
    pub accepts: Accepts,
}

impl PeerTls {
    /// The files of the member `name` in `dir`, which do not exist yet.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> Self {
        let file = |kind: &str| dir.join(format!("{name}.{kind}"));
        Self { ca: dir.join("ca.pem"), cert: file("pem"), key: file("key"), accepts: Accepts::Both }
    }
}

/// A member's certificate for its clients.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// `--cert-file`.
    pub cert: PathBuf,
    /// `--key-file`.
    pub key: PathBuf,
    /// The port that has TLS. The other one stays without.
    pub port: u16,
}

/// The flags of one member; what a test does not set has the server's default.
#[derive(Clone, Debug)]
pub struct Flags {
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// Port of the client URL.
    pub client_port: u16,
    /// Port of the peer URL.
    pub peer_port: u16,
    /// `--initial-cluster`.
    pub initial_cluster: String,
    /// `--initial-cluster-state`: `new` or `existing`.
    pub initial_cluster_state: &'static str,
    /// `--initial-cluster-token`.
    pub token: String,
    /// The certificate for peers; without one, the peer port has no TLS.
    pub peer_tls: Option<PeerTls>,
    /// The certificate for clients, if they may use TLS.
    pub client_tls: Option<ClientTls>,
    /// The CA of clients' certificates. If it is set, clients with TLS need one, and only the URL with TLS is
    /// advertised.
    pub client_ca: Option<PathBuf>,
    /// Whether a sole founder listens before it bootstraps, as it does outside the tests.
    pub has_founding_delay: bool,
    /// Any others, as on the command line.
    pub extra: Vec<String>,
    /// The value of `FAILPOINTS`, for a server with failpoints. Not set if empty.
    pub failpoints: String,
}

impl Flags {
    /// A member called `name` on free ports, with its data below `dir`; alone in its cluster until told otherwise.
    ///
    /// # Errors
    /// If there are no free ports.
    pub fn new(dir: &Path, name: &str) -> Outcome<Self> {
        let mut flags = Self {
            name: name.to_owned(),
            data_dir: dir.join(format!("{name}.oarlock")),
            client_port: free_port()?,
            peer_port: free_port()?,
            initial_cluster: String::new(),
            initial_cluster_state: "new",
            token: "oarlock-tests".to_owned(),
            peer_tls: None,
            client_tls: None,
            client_ca: None,
            has_founding_delay: false,
            extra: Vec::new(),
            failpoints: String::new(),
        };
        flags.initial_cluster = flags.as_initial();
        Ok(flags)
    }

    /// `http://127.0.0.1:<client port>`.
    #[must_use]
    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// `https://127.0.0.1:<port>`, if clients may use TLS.
    #[must_use]
    pub fn secure_client_url(&self) -> Option<String> {
        self.client_tls.as_ref().map(|tls| format!("https://127.0.0.1:{}", tls.port))
    }

    /// `http://127.0.0.1:<peer port>`, or `https` once nothing else is accepted there.
    #[must_use]
    pub fn peer_url(&self) -> String {
        let is_secure = self.peer_tls.as_ref().is_some_and(|tls| tls.accepts == Accepts::OnlyTls);
        let scheme = if is_secure { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.peer_port)
    }

    /// This member as a piece of `--initial-cluster`.
    #[must_use]
    pub fn as_initial(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// The command that starts the member.
    #[must_use]
    pub fn command(&self, binary: &Path) -> Command {
        let mut command = Command::new(binary);
        let ours = std::env::vars_os()
            .map(|(name, _)| name)
            .filter(|name| name.to_string_lossy().starts_with("ETCD_"));
        for name in ours {
            command.env_remove(name); // a flag given twice is an error, as in etcd
        }
        command.env("RUST_LOG", std::env::var_os("RUST_LOG").unwrap_or_else(|| "info".into()));
        command.args(["--name", &self.name]).arg("--data-dir").arg(&self.data_dir);

        let urls = [Some(self.client_url()), self.secure_client_url()];
        let listen: Vec<String> = urls.into_iter().flatten().collect();
        command.args(["--listen-client-urls", &listen.join(",")]);
        let secure = self.secure_client_url().filter(|_| self.client_ca.is_some());
        command.arg("--advertise-client-urls").arg(secure.unwrap_or_else(|| self.client_url()));
        if let Some(ca) = &self.client_ca {
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(ca);
        }
        if let Some(ClientTls { cert, key, .. }) = &self.client_tls {
            command.arg("--cert-file").arg(cert).arg("--key-file").arg(key);
        }

        let mut listen = self.peer_url();
        if let Some(PeerTls { ca, cert, key, accepts }) = &self.peer_tls {
            if *accepts == Accepts::Both {
                listen += &format!(",https://127.0.0.1:{}", self.peer_port);
            }
            command.arg("--peer-trusted-ca-file").arg(ca);
            command.arg("--peer-cert-file").arg(cert).arg("--peer-key-file").arg(key);
        }
        command.args(["--listen-peer-urls", &listen]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url()]);

        command.args(["--initial-cluster", &self.initial_cluster]);
        command.args([
            "--initial-cluster-state",
            self.initial_cluster_state,
            "--initial-cluster-token",
            &self.token,
        ]);

        command.args(&self.extra);
        if !self.has_founding_delay {
            command.env("ETCD_FOUNDING_DELAY", "0"); // etcd and earlier releases would refuse the flag
        }
        if !self.failpoints.is_empty() {
            command.env("FAILPOINTS", &self.failpoints);
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_alone_until_told_otherwise() {
        let flags = Flags::new(Path::new("dir"), "m1").expect("ports");
        assert_eq!(flags.initial_cluster, format!("m1=http://127.0.0.1:{}", flags.peer_port));
        let command = flags.command(Path::new("oarlock"));
        let args: Vec<_> =
            command.get_args().map(|arg| arg.to_string_lossy().into_owned()).collect();
        assert!(args.windows(2).any(|pair| pair == ["--data-dir", "dir/m1.oarlock"]), "{args:?}");
    }
}
