//! A state machine that lists its commands and misbehaves on request, and hosts that run it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host::grouplog::{Options, wal};
use oarlock_host::raftnode::status::{Observer, Role, Vitals};
use oarlock_host::raftnode::{
    ApplyError, Committed, NodeBuilder, RestoreError, SnapshotId, SnapshotView,
};
use oarlock_host::{
    Config, Group, Host, HostBuilder, Machines, NodeHandle, StateMachine, group_config,
};
pub(crate) use oarlock_ports::{wait_for, wait_until};
use parking_lot::Mutex;
use tempfile::TempDir;

pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// A fault or special behaviour of a group's state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Quirk {
    HangsInApply,
    HangsInSnapshot,
    HangsInAnswer,
    HangsInObserver,
    PanicsInApply,
    FailsToOpen,
    FailsToRestore,
    FailsToDestroy,
    FailsToWriteSnapshot,
    RefusesInvitation,
    IgnoresForkError,
    /// Its snapshots have 4 MiB.
    IsLarge,
}

/// The state machines of one host.
#[derive(Clone, Default)]
pub(crate) struct Lists(Arc<Shared>);

#[derive(Default)]
pub(crate) struct Shared {
    commands: Mutex<BTreeMap<u64, Vec<u64>>>,
    quirks: Mutex<BTreeSet<(u64, Quirk)>>,
    /// The quirks that have taken effect.
    shown: Mutex<BTreeSet<(u64, Quirk)>>,
    destroyed: Mutex<BTreeSet<u64>>,
    /// The descriptors that were accepted.
    accepted: Mutex<Vec<Vec<u8>>>,
    /// The groups of which a view was taken.
    viewed: Mutex<BTreeSet<u64>>,
}

impl Lists {
    pub(crate) fn commands(&self, group: u64) -> Vec<u64> {
        self.0.commands.lock().get(&group).cloned().unwrap_or_default()
    }

    pub(crate) fn set(&self, group: u64, quirk: Quirk, on: bool) {
        let mut quirks = self.0.quirks.lock();
        _ = if on { quirks.insert((group, quirk)) } else { quirks.remove(&(group, quirk)) };
    }

    pub(crate) fn has_shown(&self, group: u64, quirk: Quirk) -> bool {
        self.0.shown.lock().contains(&(group, quirk))
    }

    pub(crate) fn has_destroyed(&self, group: u64) -> bool {
        self.0.destroyed.lock().contains(&group)
    }

    pub(crate) fn take_accepted(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.0.accepted.lock())
    }

    pub(crate) fn viewed(&self) -> usize {
        self.0.viewed.lock().len()
    }

    fn has(&self, group: u64, quirk: Quirk) -> bool {
        let has = self.0.quirks.lock().contains(&(group, quirk));
        self.0.shown.lock().extend(has.then_some((group, quirk)));
        has
    }

    fn hang(&self, group: u64, quirk: Quirk) {
        while self.has(group, quirk) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        if self.has(group.id, Quirk::FailsToOpen) {
            return Err("its file is missing".into());
        }
        self.0.commands.lock().insert(group.id, Vec::new());
        group.describe(group.id.to_string())?;
        Ok(List(self.clone(), group.id, group))
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        if self.has(group.id, Quirk::FailsToDestroy) {
            return Err("not now".into());
        }
        self.0.destroyed.lock().insert(group.id);
        Ok(())
    }

    fn customize(&self, group: Group, builder: NodeBuilder) -> NodeBuilder {
        let lists = self.clone();
        builder.observer(Arc::new(Roles(self.clone(), group.id))).answer_questions(
            move |question| {
                lists.hang(group.id, Quirk::HangsInAnswer);
                question.reply.answer(question.data);
            },
        )
    }

    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let accepts = !self.has(group.id, Quirk::RefusesInvitation);
        self.0.accepted.lock().extend(accepts.then(|| descriptor.to_vec()));
        accepts
    }
}

struct Roles(Lists, u64);

impl Observer for Roles {
    fn role_changed(&self, _: &Vitals) {
        self.0.hang(self.1, Quirk::HangsInObserver);
    }
}

/// The command that forks `child` with a copy of the list.
pub(crate) fn split(child: u64) -> Vec<u8> {
    [&b"split"[..], &child.to_le_bytes()].concat()
}

pub(crate) struct List(Lists, u64, Group);

impl StateMachine for List {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        let Self(lists, group, host) = self;
        if let Some(child) = entry.data.strip_prefix(b"split") {
            let make = |child: Group| {
                let copy = lists.commands(*group);
                lists.0.commands.lock().insert(child.id, copy);
                Ok(Self(lists.clone(), child.id, child))
            };
            let forked = host.fork(entry, u64::from_le_bytes(child.try_into()?), make);
            if lists.has(*group, Quirk::IgnoresForkError) {
                return Ok(0);
            }
            return Ok(forked?.into());
        }
        lists.hang(*group, Quirk::HangsInApply);
        assert!(!lists.has(*group, Quirk::PanicsInApply), "as the test asks");
        let mut all = lists.0.commands.lock();
        let commands = all.entry(*group).or_default();
        commands.push(u64::from_le_bytes(entry.data[..8].try_into()?));
        Ok(commands.len() as u64)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        self.0.0.viewed.lock().insert(self.1);
        Ok(Box::new(View(self.0.clone(), self.1, self.0.commands(self.1))))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        if self.0.has(self.1, Quirk::FailsToRestore) {
            return Err("not now".into());
        }
        let commands = io::read_to_string(content)?
            .split_whitespace()
            .map(str::parse)
            .collect::<Result<_, _>>()?;
        self.0.0.commands.lock().insert(self.1, commands);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

struct View(Lists, u64, Vec<u64>);

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let Self(lists, group, commands) = self;
        lists.hang(*group, Quirk::HangsInSnapshot);
        if lists.has(*group, Quirk::FailsToWriteSnapshot) {
            return Err(io::Error::other("the view is gone"));
        }
        commands.iter().try_for_each(|command| write!(to, "{command} "))?;
        to.write_all(&vec![b' '; usize::from(lists.has(*group, Quirk::IsLarge)) << 22])
    }
}

pub(crate) fn config() -> Config {
    group_config()
        .heartbeat_interval(Duration::from_millis(50))
        .max_request_bytes(64 << 10)
        .request_timeout(WAIT_TIMEOUT)
}

/// A configuration for tests that need stable leaders. A busy machine can delay a host beyond the usual election
/// timeout.
pub(crate) fn steady(builder: HostBuilder) -> HostBuilder {
    builder.config(config().election_ticks(100))
}

pub(crate) fn log_options() -> Options {
    Options::new().wal(wal::Options::new().segment_size(1 << 20)).sweep_bytes(0)
}

/// The directories, URLs and machines of some hosts.
pub(crate) struct Sites {
    pub(crate) dir: TempDir,
    pub(crate) urls: Vec<(u32, String)>,
    lists: Vec<Lists>,
}

impl Sites {
    pub(crate) fn new(count: u32) -> Self {
        let url = |host| {
            (host, format!("http://127.0.0.1:{}", oarlock_ports::free_port().expect("a port")))
        };
        let (urls, lists) = (1..=count).map(|host| (url(host), Lists::default())).unzip();
        Self { dir: tempfile::tempdir().expect("a directory"), urls, lists }
    }

    pub(crate) fn path(&self, host: u32) -> PathBuf {
        self.dir.path().join(host.to_string())
    }

    pub(crate) fn lists(&self, host: u32) -> Lists {
        self.lists[host as usize - 1].clone()
    }

    pub(crate) fn builder(&self, host: u32) -> HostBuilder {
        HostBuilder::new(host, self.path(host))
            .hosts(self.urls.clone())
            .config(config())
            .log(log_options())
            .workers(2)
    }

    pub(crate) fn start(&self, host: u32) -> Host<Lists> {
        self.builder(host).start(self.lists(host)).expect("it starts")
    }

    pub(crate) fn start_steady(&self, host: u32) -> Host<Lists> {
        steady(self.builder(host)).start(self.lists(host)).expect("it starts")
    }

    /// Starts the hosts 1 to 3, with these groups.
    pub(crate) fn bootstrap(
        &self,
        groups: impl Iterator<Item = u64> + Clone,
        change: impl Fn(HostBuilder) -> HostBuilder,
    ) -> Vec<Host<Lists>> {
        let start = |id| {
            let host = change(self.builder(id)).start(self.lists(id)).expect("it starts");
            for group in groups.clone() {
                drop(host.create(group, 1..=3).expect("it is bootstrapped"));
            }
            host
        };
        (1..=3).map(start).collect()
    }
}

/// Waits until all members of these hosts know a leader, and sleep.
#[track_caller]
pub(crate) fn wait_asleep(hosts: &[Host<Lists>]) {
    // Do not shorten this wait under a planted bug, because a split vote with the long election timeout takes up to ten
    // seconds.
    let slept = oarlock_ports::poll(WAIT_TIMEOUT, || {
        hosts
            .iter()
            .map(Host::status)
            .all(|it| it.asleep == it.groups && it.leaderless == 0)
            .then_some(())
    });
    assert!(slept.is_some(), "waited in vain until all groups sleep (H7)");
}

pub(crate) fn leader(hosts: &[Host<Lists>], group: u64) -> NodeHandle<u64> {
    let nodes = || hosts.iter().filter_map(|host| host.group(group).ok());
    wait_for("the group has a leader", || nodes().find(|node| node.vitals().role == Role::Leader))
}

/// Adds a member on the host `to`, and returns its id when it votes.
pub(crate) fn add_voter(host: &Host<Lists>, group: u64, to: u32) -> u64 {
    let cluster = host.add_member(group, to).expect("it runs").wait().expect("it is added");
    let id = cluster.members().map(|member| member.id).max().expect("it has members");
    host.group(group).expect("it runs").until_voter(id, WAIT_TIMEOUT).wait().expect("it catches up")
}

/// Appends a command, and returns the length of the list. A leader change may duplicate the command.
#[track_caller]
pub(crate) fn append(host: &Host<Lists>, group: u64, command: u64) -> u64 {
    let node = host.group(group).expect("it runs");
    let propose = || {
        node.propose_by(command.to_le_bytes().to_vec(), Instant::now() + WAIT_TIMEOUT / 12).wait()
    };
    wait_for(&format!("group {group} takes a write"), || propose().ok()).output
}
