//! A host with one list of numbers, which moves from group to group. The list's group hands it to a child five times a
//! second, and is then deleted.

mod serve;

use oarlock_host::raftnode::{self, ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{
    Error, Group, Host, HostBuilder, Machines, NodeHandle, StateMachine, group_config,
};
use serve::{Member, Outcome};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);

/// Any other command is a number of eight bytes.
const SPLIT: &[u8] = b"split";

#[derive(Clone, Default)]
struct State {
    has_split: bool,
    numbers: Vec<u8>,
}

impl SnapshotView for State {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&[self.has_split.into()])?;
        to.write_all(&self.numbers)
    }
}

struct List(Group, Arc<Mutex<State>>);

impl StateMachine for List {
    /// Whether the command has had an effect.
    type Output = bool;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<bool, ApplyError> {
        let mut state = self.1.lock().unwrap();
        if state.has_split {
            return Ok(false);
        }
        if entry.data == SPLIT {
            self.0.fork(entry, self.0.id + 1, |child| {
                Ok(Self(child, Arc::new(Mutex::new(state.clone()))))
            })?;
            *state = State { has_split: true, numbers: Vec::new() };
        } else {
            state.numbers.extend_from_slice(entry.data);
        }
        Ok(true)
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.1.lock().unwrap().clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let (mut has_split, mut numbers) = ([0], Vec::new());
        content.read_exact(&mut has_split)?;
        content.read_to_end(&mut numbers)?;
        *self.1.lock().unwrap() = State { has_split: has_split == [1], numbers };
        Ok(())
    }
}

#[derive(Default)]
struct Lists(Mutex<BTreeMap<u64, Arc<Mutex<State>>>>);

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        let state = Arc::<Mutex<State>>::default();
        self.0.lock().unwrap().insert(group.id, Arc::clone(&state));
        Ok(List(group, state))
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        self.0.lock().unwrap().remove(&group.id);
        Ok(())
    }

    fn accept(&self, _: Group, _: &[u8]) -> bool {
        true
    }
}

/// The latest group on this host.
fn latest(host: &Host<Lists>) -> Outcome<(u64, NodeHandle<bool>)> {
    let id = host.groups().into_iter().max().ok_or("this host has no group")?;
    Ok((id, host.group(id)?))
}

/// Splits the latest group if this host leads it, and then deletes the groups that are known to have split.
fn split_and_delete(host: &Host<Lists>) -> Outcome {
    let (id, node) = latest(host)?;
    let has_split = node.leader() == node.id() && node.propose(SPLIT).wait().is_ok();
    for parent in host.groups().into_iter().filter(|group| *group < id + u64::from(has_split)) {
        let _ = host.remove_everywhere(parent, PAUSE).wait(); // a host that is down is told when it returns
    }
    Ok(())
}

impl Member for Host<Lists> {
    fn nodes(&self) -> Outcome<Vec<NodeHandle<impl Send + 'static>>> {
        Ok(vec![latest(self)?.1])
    }

    fn append(&self, number: u64) -> Outcome {
        let applied = latest(self)?.1.propose(number.to_le_bytes().to_vec()).wait()?;
        if applied.output { Ok(()) } else { Err("the group has split".into()) }
    }

    fn list(&self) -> Outcome<Vec<u64>> {
        let (id, node) = latest(self)?;
        node.read_index().wait()?;
        let state =
            self.machines().0.lock().unwrap().get(&id).cloned().ok_or("the group is deleted")?;
        let state = state.lock().unwrap();
        if state.has_split {
            return Err("the group has split".into());
        }
        Ok(state.numbers.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    fn stop(&self) -> Outcome {
        self.shutdown();
        Ok(())
    }

    fn groups_seen(&self) -> Outcome<[u64; 2]> {
        let oldest = self.machines().0.lock().unwrap().keys().next().copied();
        Ok([oldest.ok_or("this host has no group")?, latest(self)?.0])
    }
}

fn main() -> Outcome {
    let args = serve::arguments()?;
    let config = serve::with_frequent_snapshots(group_config()).request_timeout(10 * PAUSE);
    let config = config.max_levels(raftnode::Levels::new(7, 0)); // the release's, since all hosts go back to it
    let builder = HostBuilder::new(args.place as u32 + 1, args.dir).hosts((1..).zip(args.urls));
    let host = Arc::new(builder.config(config).start(Lists::default())?);
    match host.create(1, [1, 2, 3]) {
        Ok(_) | Err(Error::Removed { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let splitter = Arc::clone(&host);
    thread::spawn(move || {
        loop {
            thread::sleep(PAUSE);
            let _ = split_and_delete(&splitter); // the next round tries again
        }
    });
    serve::serve(&*host, &args.client_address)
}
