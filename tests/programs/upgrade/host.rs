//! A host whose groups each have a list of numbers.

mod serve;

use oarlock_host::raftnode::{self, ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Host, HostBuilder, Machines, NodeHandle, StateMachine, group_config};
use serve::{Member, Outcome, TIMEOUT};
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

const GROUPS: u64 = 4;

/// Each number takes eight bytes.
#[derive(Clone, Default)]
struct List(Arc<Mutex<Vec<u8>>>);

struct View(Vec<u8>);

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)
    }
}

impl StateMachine for List {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.0.lock().unwrap().extend_from_slice(entry.data);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(View(self.0.lock().unwrap().clone())))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        *self.0.lock().unwrap() = bytes;
        Ok(())
    }
}

#[derive(Default)]
struct Lists([List; GROUPS as usize]);

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        let list = self.0[group.id as usize - 1].clone();
        list.0.lock().unwrap().clear();
        Ok(list)
    }

    fn destroy(&self, _: Group) -> Result<(), ApplyError> {
        Ok(()) // no group is removed
    }

    fn accept(&self, _: Group, _: &[u8]) -> bool {
        true
    }
}

impl Member for Host<Lists> {
    fn nodes(&self) -> Outcome<Vec<NodeHandle<impl Send + 'static>>> {
        (1..=GROUPS).map(|group| Ok(self.group(group)?)).collect::<Outcome<Vec<_>>>()
    }

    fn append(&self, number: u64) -> Outcome {
        self.group(number % GROUPS + 1)?.propose(number.to_le_bytes().to_vec()).wait()?;
        Ok(())
    }

    fn list(&self) -> Outcome<Vec<u64>> {
        let mut numbers = Vec::new();
        for (node, list) in self.nodes()?.iter().zip(&self.machines().0) {
            node.read_index().wait()?;
            let bytes = list.0.lock().unwrap();
            numbers.extend(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        }
        Ok(numbers)
    }

    fn stop(&self) -> Outcome {
        self.hand_over(TIMEOUT).wait()?;
        self.shutdown();
        Ok(())
    }
}

fn main() -> Outcome {
    let args = serve::arguments()?;
    let host = HostBuilder::new(args.place as u32 + 1, args.dir)
        .hosts((1..).zip(args.urls))
        .config(serve::with_frequent_snapshots(group_config()))
        .start(Lists::default())?;
    for group in 1..=GROUPS {
        host.create(group, [1, 2, 3])?;
    }
    serve::serve(&host, &args.client_address)
}
