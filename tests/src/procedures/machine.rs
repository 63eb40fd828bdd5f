//! One machine of a sequence: its process, its files, and what the operator has done to them.

use super::Programs;
use super::differences::{Fact, Start};
use super::plan::{self, NEW};
use crate::failure::ensure;
use crate::{Flags, Member, Outcome, eventually};
use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Short timeouts keep a sequence short. With the strict check, each change of members would wait for five seconds.
const FLAGS: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];

/// How long a member has after SIGTERM. A leader of etcd without a majority would take seven seconds.
const STOP_BOUND: Duration = Duration::from_secs(1);

/// How long a process may take to open its peer port.
const LISTEN_BOUND: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum System {
    Etcd,
    Oarlock,
}

/// What is known of a data directory. It is copied and reverted with the directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    /// The cluster for which a member on this directory has last answered.
    pub(super) cluster: Option<u64>,
    /// Whether that member was its cluster's only one, and none has been added since.
    pub(super) is_alone: bool,
    pub(super) facts: BTreeSet<Fact>,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) member: Member,
    pub(super) directory: Directory,
    /// Whether the machine has served under an id that the operator has not replaced since.
    pub(super) has_served: bool,
    copy: Option<Directory>,
    starts: Vec<Start>,
}

impl Machine {
    pub(super) fn new(dir: &Path, number: usize, binary: &Path) -> Outcome<Self> {
        let flags = Flags::new(dir, &plan::name(number))?;
        Ok(Self {
            member: Member::with_binary(dir, flags, binary.to_owned()),
            directory: Directory::default(),
            has_served: false,
            copy: None,
            starts: Vec::new(),
        })
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.member.process().is_ok_and(|process| process.ended().is_none())
    }

    /// Every start so far, with its log up to now.
    pub(super) fn starts(&mut self) -> &[Start] {
        if let (Ok(process), Some(start)) = (self.member.process(), self.starts.last_mut()) {
            start.exit_code = process.ended().and_then(|status| status.code());
            start.log = process.log_text();
        }
        &self.starts
    }

    /// Starts the process, and waits until it listens or has ended. `facts` are those that the directory does not know.
    pub(super) fn start(&mut self, is_forced: bool, facts: &[Fact]) -> Outcome {
        self.stop()?;
        let mut all = self.directory.facts.clone();
        all.extend(facts);
        if self.has_served && self.directory.cluster.is_none() {
            all.insert(Fact::Wiped);
        }
        let force = is_forced.then_some("--force-new-cluster");
        self.member.flags.extra = FLAGS.into_iter().chain(force).map(str::to_owned).collect();
        if is_forced {
            self.directory.facts.insert(Fact::ForcedBefore);
        } else {
            self.directory.facts.remove(&Fact::ForcedBefore);
        }
        if !is_forced || self.directory.is_alone {
            all.remove(&Fact::ForcedBefore);
        }
        self.starts.push(Start { facts: all, log: String::new(), exit_code: None });

        let address = (Ipv4Addr::LOCALHOST, self.member.flags.peer_port);
        let process = self.member.spawn()?;
        let is_up =
            || (process.ended().is_some() || TcpStream::connect(address).is_ok()).then_some(());
        let _ = eventually("the peer port", LISTEN_BOUND, is_up); // a member may wait before it listens
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Outcome {
        if self.is_running() {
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

    pub(super) fn copy(&mut self) -> Outcome {
        self.stop()?;
        if self.member.flags.data_dir.exists() {
            self.copy = Some(self.directory.clone());
            remove(&self.copy_path())?;
            succeed(
                Command::new("cp").arg("-a").arg(&self.member.flags.data_dir).arg(self.copy_path()),
            )?;
        }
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
        }
        Ok(())
    }

    /// Restores `backup` with the system's own tool, for the founders and the token in the member's flags.
    pub(super) fn restore(
        &mut self,
        programs: &Programs,
        system: System,
        backup: &Path,
    ) -> Outcome {
        self.wipe()?;
        self.has_served = false;
        self.member.flags.initial_cluster_state = NEW;
        let flags = &self.member.flags;
        let mut command = Command::new(match system {
            System::Etcd => &programs.etcdutl,
            System::Oarlock => &programs.oarlock,
        });
        command.env_clear().args(["snapshot", "restore"]).arg(backup);
        command.args(["--name", &flags.name]).arg("--data-dir").arg(&flags.data_dir);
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
