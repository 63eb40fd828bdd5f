//! A member of a service whose state is a list of numbers.

mod serve;

use oarlock_service::raftnode::{self, NodeHandle};
use oarlock_service::{Node, Service};
use serde::{Deserialize, Serialize};
use serve::{Member, Outcome};

#[derive(Clone, Default, Serialize, Deserialize)]
struct List(Vec<u64>);

impl Service for List {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, number: u64) {
        self.0.push(number);
    }
}

impl Member for Node<List> {
    fn nodes(&self) -> Outcome<Vec<NodeHandle<impl Send + 'static>>> {
        Ok(vec![self.handle().clone()])
    }

    fn append(&self, number: u64) -> Outcome {
        Ok(self.propose(number).wait()?)
    }

    fn list(&self) -> Outcome<Vec<u64>> {
        Ok(self.read(|list| list.0.clone()).wait()?)
    }

    fn stop(&self) -> Outcome {
        Ok(Self::stop(self).wait()?)
    }
}

fn main() -> Outcome {
    let args = serve::arguments()?;
    let setup = Node::<List>::at(args.dir, &args.urls[args.place]);
    let node = setup.config(serve::with_frequent_snapshots).found(&args.urls).wait()?;
    serve::serve(&node, &args.client_address)
}
