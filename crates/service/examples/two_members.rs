//! A replicated counter with two members. It keeps its data in `data/`, and counts on when it is run again.
#![allow(clippy::print_stdout)]

use oarlock_service::{Error, Node, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl Service for Counter {
    type Command = u64; // any type with serde, such as an enum of your commands
    type Output = u64;
    fn apply(&mut self, step: u64) -> u64 {
        self.0 = self.0.saturating_add(step);
        self.0
    }
}

fn main() -> Result<(), Error> {
    let peers = ["http://127.0.0.1:7001", "http://127.0.0.1:7002"];
    let a = Node::<Counter>::at("data/a", peers[0]).start(&peers);
    let b = Node::<Counter>::at("data/b", peers[1]).start(&peers);
    let (a, b) = (a.wait()?, b.wait()?); // a new cluster needs all of its members
    let sum = a.propose(42).wait()?; // on disk, and applied exactly once
    assert_eq!(b.read(|counter| counter.0).wait()?, sum); // linearizable
    println!("the counter is at {sum}");
    Ok(())
}
