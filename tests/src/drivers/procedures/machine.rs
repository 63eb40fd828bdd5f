//! One machine of a sequence: its process, its files, and what the operator has done to them.

use super::Programs;
use super::action::{self, MACHINES, Setting};
use super::differences::{Fact, Start};
use super::directory::{Directory, Event, Origin};
use crate::failure::ensure;
use crate::http::HttpClient;
use crate::server::{Accepts, PeerTls};
use crate::wait::retry;
use crate::{Client, Flags, Member, Outcome, eventually, free_port};
use oarlock_transport::query_members;
use oarlock_transport::tls::{Authority, Request};
use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// A short timeout keeps a sequence short. With the strict check, each change of members would wait for five seconds.
/// No machine loses power here, so syncs would only make the sequences wait for each other.
const FLAGS: [&str; 3] =
    ["--election-timeout=700", "--strict-reconfig-check=false", "--unsafe-no-fsync"];

/// The exit code with which the server reports a bug.
const EXIT_BUG: i32 = 70;

/// The deadline of one call.
const CALL_BOUND: Duration = Duration::from_millis(1500);

/// How long a member has after SIGTERM. A leader of etcd without a majority would take seven seconds.
const STOP_BOUND: Duration = Duration::from_secs(1);

/// How long a process may take to open its peer port, or to serve alone.
const START_BOUND: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum System {
    Etcd,
    Oarlock,
}

/// The names and ports of a run. A job keeps them for all its sequences, since ports are never given back.
#[derive(Debug)]
pub(super) struct Site {
    machines: Vec<Flags>,
    /// The peer ports for [`Setting::NewAddress`].
    second_ports: Vec<u16>,
    /// The default flags, except that ports of the run stand in for 2379 and 2380, which may be someone else's.
    pub(super) defaults: Flags,
}

impl Site {
    pub(super) fn new() -> Outcome<Self> {
        let flags = |name: &str| Flags::new(Path::new(""), name);
        Ok(Self {
            machines: (0..MACHINES).map(|at| flags(&action::name(at))).collect::<Outcome<_>>()?,
            second_ports: (0..MACHINES).map(|_| free_port()).collect::<Result<_, _>>()?,
            defaults: Flags { token: "etcd-cluster".to_owned(), ..flags("default")? },
        })
    }

    /// The machine with these peer URLs.
    pub(super) fn machine_at(&self, urls: &[String]) -> Option<usize> {
        let [url] = urls else { return None };
        let port = url.rsplit(':').next()?.parse().ok()?;
        (0..MACHINES).find(|&at| self.peer_ports(at).contains(&port))
    }

    fn peer_ports(&self, at: usize) -> [u16; 2] {
        [self.machines[at].peer_port, self.second_ports[at]]
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    system: System,
    pub(super) member: Member,
    pub(super) client: Client,
    pub(super) directory: Directory,
    pub(super) settings: BTreeSet<Setting>,
    /// The settings that the last start had.
    pub(super) in_effect: BTreeSet<Setting>,
    /// The machines in `--initial-cluster`.
    pub(super) list: Vec<usize>,
    /// The token that the operator means to give.
    pub(super) token: String,
    /// Whether the machine has served under an id that the operator has not replaced since.
    pub(super) has_served: bool,
    peer_ports: [u16; 2],
    tls: PeerTls,
    copy: Option<Directory>,
    starts: Vec<Start>,
}

impl Machine {
    pub(super) fn new(
        programs: &Programs,
        system: System,
        dir: &Path,
        site: &Site,
        at: usize,
        authority: &Authority,
    ) -> Outcome<Self> {
        let flags = &site.machines[at];
        let tls = PeerTls { accepts: Accepts::OnlyTls, ..PeerTls::new(dir, &flags.name) };
        authority.write_ca(&tls.ca)?;
        authority.issue(&Request::new(["127.0.0.1"]))?.write(&tls.cert, &tls.key)?;

        let binary = if system == System::Etcd { &programs.etcd } else { &programs.oarlock };
        let own = Flags { data_dir: dir.join(&flags.name), ..flags.clone() };
        let member = Member::with_binary(dir, own, binary.clone());

        Ok(Self {
            system,
            client: member.impatient_client(CALL_BOUND)?,
            member,
            directory: Directory::default(),
            settings: BTreeSet::new(),
            in_effect: BTreeSet::new(),
            list: Vec::new(),
            token: flags.token.clone(),
            has_served: false,
            peer_ports: site.peer_ports(at),
            tls,
            copy: None,
            starts: Vec::new(),
        })
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.member.process().is_ok_and(|process| process.ended().is_none())
    }

    /// Whether the process has ended although the operator has not stopped it. Fails if Oarlock has crashed.
    pub(super) fn has_exited(&mut self) -> Outcome<bool> {
        let Ok(process) = self.member.process() else { return Ok(false) };
        let Some(status) = process.ended() else { return Ok(false) };
        if self.system == System::Oarlock && status.code().is_none_or(|code| code == EXIT_BUG) {
            return Err(process.failure("has crashed"));
        }
        Ok(true)
    }

    pub(super) fn passes_probe(&self) -> bool {
        let port = self.member.flags.client_port;
        let client = HttpClient { port, tls: None, timeout: CALL_BOUND };
        client.send("GET", "/readyz", &[], "").is_ok_and(|answer| answer.status == 200)
    }

    /// Every start so far, with its log up to now.
    pub(super) fn starts(&mut self) -> &[Start] {
        if let (Ok(process), Some(start)) = (self.member.process(), self.starts.last_mut()) {
            start.exit_code = process.ended().and_then(|status| status.code());
            start.log = process.log_text();
        }
        &self.starts
    }

    /// Notes what is true of the last start.
    pub(super) fn add_fact(&mut self, fact: Fact) {
        if let Some(start) = self.starts.last_mut() {
            start.facts.insert(fact);
        }
    }

    /// The flags that follow from the settings.
    pub(super) fn flags(&self) -> Flags {
        let has = |setting| self.settings.contains(&setting);
        let is_ours = self.system == System::Oarlock;
        let mut extra = FLAGS.to_vec();
        if has(Setting::Force) {
            extra.push("--force-new-cluster");
            extra.extend((is_ours && has(Setting::SkipCheck)).then_some("--skip-rescue-check"));
        }
        extra.extend((is_ours && has(Setting::SelfRepair)).then_some("--self-repair"));
        let typo = if has(Setting::MistypedToken) { "x" } else { "" };
        extra.extend(has(Setting::Https).then_some("--peer-client-cert-auth"));
        let mut extra: Vec<_> = extra.into_iter().map(str::to_owned).collect();
        // `Flags::peer_tls` would listen for both schemes on one port, which etcd cannot.
        if has(Setting::Certificate) && !has(Setting::Https) {
            let PeerTls { ca, cert, key, .. } = &self.tls;
            for (kind, file) in [("trusted-ca", ca), ("cert", cert), ("key", key)] {
                extra.push(format!("--peer-{kind}-file={}", file.display()));
            }
        }
        Flags {
            extra,
            peer_port: self.peer_ports[usize::from(has(Setting::NewAddress))],
            peer_tls: has(Setting::Https).then(|| self.tls.clone()),
            token: format!("{}{typo}", self.token),
            ..self.member.flags.clone()
        }
    }

    /// The peer URLs of each member that this one lists. Until it has met a leader, it tells them only to peers (U10).
    pub(super) fn listed_urls(&self) -> Option<Vec<Vec<String>>> {
        if let Ok(members) = self.client.members_serializable() {
            return Some(members.into_iter().map(|member| member.peer_urls).collect());
        }

        let answer = query_members(&[self.member.flags.peer_url()], CALL_BOUND).ok()?;
        let cluster = oarlock_core::membership::Cluster::decode(&answer).ok()?;
        Some(cluster.members().map(|member| member.peer_urls.clone()).collect())
    }

    /// Starts the process, and waits until it listens or has ended.
    pub(super) fn start(&mut self) -> Outcome {
        let is_forced = self.settings.contains(&Setting::Force);
        let mut all = self.directory.facts.clone();
        if self.has_served && self.directory.view.is_none() {
            all.insert(Fact::Wiped);
        }
        if is_forced {
            self.directory.facts.insert(Fact::ForcedBefore);
        } else {
            self.directory.facts.remove(&Fact::ForcedBefore);
        }
        if !is_forced || self.directory.is_alone {
            all.remove(&Fact::ForcedBefore);
        }
        self.starts.push(Start { facts: all, log: String::new(), exit_code: None });
        self.in_effect.clone_from(&self.settings);
        self.member.flags = self.flags();
        self.client = self.member.impatient_client(CALL_BOUND)?;

        let address = (Ipv4Addr::LOCALHOST, self.member.flags.peer_port);
        let process = self.member.spawn()?;
        let is_up =
            || (process.ended().is_some() || TcpStream::connect(address).is_ok()).then_some(());
        let _ = eventually("the peer port", START_BOUND, is_up); // a member may wait before it listens
        Ok(())
    }

    /// Bootstraps a cluster with the `defaults`, and stops it. Only stops the process if the machine has a directory.
    pub(super) fn run_with_defaults(&mut self, defaults: &Flags) -> Outcome {
        self.stop()?;
        let data_dir = self.member.flags.data_dir.clone();
        if data_dir.exists() {
            return Ok(());
        }
        let own = std::mem::replace(&mut self.member.flags, Flags { data_dir, ..defaults.clone() });
        self.starts.push(Start { facts: BTreeSet::new(), log: String::new(), exit_code: None });
        self.member.spawn()?;
        retry("a start with default flags", 3 * START_BOUND, || {
            ensure(self.passes_probe(), || "it is not ready".to_owned())
        })?;
        self.member.flags = own;
        let origin = Origin::new(Event::RunWithDefaults);
        self.directory = Directory { origin, is_alone: true, ..Directory::default() };
        self.stop()
    }

    pub(super) fn stop(&mut self) -> Outcome {
        if self.is_running() {
            self.client = self.member.impatient_client(CALL_BOUND)?; // a server waits for open connections
            let process = self.member.process()?;
            process.terminate()?;
            let _ = process.wait(STOP_BOUND); // it is killed otherwise
        }
        self.starts();
        self.member.kill();
        Ok(())
    }

    pub(super) fn wipe(&mut self) -> Outcome {
        self.stop()?;
        self.directory = Directory::default();
        remove(&self.member.flags.data_dir)
    }

    /// Copies the data directory to `path`, if there is one.
    pub(super) fn copy_to(&mut self, path: &Path) -> Outcome<Option<Directory>> {
        self.stop()?;
        remove(path)?;
        if !self.member.flags.data_dir.exists() {
            return Ok(None);
        }
        succeed(Command::new("cp").arg("-a").arg(&self.member.flags.data_dir).arg(path))?;
        Ok(Some(self.directory.clone()))
    }

    pub(super) fn copy(&mut self) -> Outcome {
        self.copy = self.copy_to(&self.copy_path())?;
        Ok(())
    }

    /// Only stops the process if there is no copy.
    pub(super) fn revert(&mut self) -> Outcome {
        self.stop()?;
        if let Some(copy) = self.copy.take() {
            self.wipe()?;
            fs::rename(self.copy_path(), &self.member.flags.data_dir)?;
            self.directory = copy;
            self.directory.facts.insert(Fact::OldCopy);
            self.directory.set_origin(Origin::new(Event::Revert));
        }
        Ok(())
    }

    /// Restores `backup` with the system's own tool, for the member, the founders and the token in `flags`.
    pub(super) fn restore(&mut self, programs: &Programs, backup: &Path, flags: &Flags) -> Outcome {
        self.wipe()?;
        self.has_served = false;
        self.directory.origin = Origin::new(Event::Restore);
        self.directory.is_alone = flags.initial_cluster == flags.as_initial();
        let mut command = Command::new(match self.system {
            System::Etcd => &programs.etcdutl,
            System::Oarlock => &programs.oarlock,
        });
        command.env_clear().args(["snapshot", "restore"]).arg(backup);
        command.args(["--name", &flags.name]).arg("--data-dir").arg(&self.member.flags.data_dir);
        command.args(["--initial-cluster", &flags.initial_cluster]);
        command.args(["--initial-cluster-token", &flags.token]);
        succeed(command.args(["--initial-advertise-peer-urls", &flags.peer_url()]))
    }

    fn copy_path(&self) -> PathBuf {
        self.member.flags.data_dir.with_extension("copy")
    }
}

fn remove(dir: &Path) -> Outcome {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    Ok(())
}

fn succeed(command: &mut Command) -> Outcome {
    let output = command.stdin(Stdio::null()).output()?;
    ensure(output.status.success(), || {
        format!("{command:?}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr))
    })
}
