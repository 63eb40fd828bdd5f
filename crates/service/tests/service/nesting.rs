//! Recursive commands and states, which must not overflow the stack of a member.

use std::collections::BTreeMap;

use oarlock_service::{Error, Service};
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites};

#[derive(Serialize, Deserialize)]
enum Term {
    Zero,
    Next(Box<Self>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Terms;

impl Service for Terms {
    type Command = Term;
    type Output = ();
    fn apply(&mut self, _: Term) {}
}

/// V3. A caller with a larger stack than the members' could otherwise commit a command that aborts them at each start.
#[test]
fn an_enum_that_is_nested_too_deeply_is_not_proposed() {
    let sites = Sites::new(1);
    let node = &sites.found::<Terms>(1)[0];
    let term = (0..600).fold(Term::Zero, |term, _| Term::Next(Box::new(term)));
    let refused = node.propose(term).wait();
    assert!(matches!(refused, Err(Error::Encoding { .. })), "V3: {refused:?}");
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Folder(BTreeMap<u8, Self>);

impl Service for Folder {
    /// The depth of the only path.
    type Command = u32;
    type Output = ();
    fn apply(&mut self, depth: u32) {
        std::mem::forget(std::mem::take(self)); // dropping it would overflow the stack
        (0..depth).fold(self, |folder, _| folder.0.entry(0).or_default());
    }
}

/// A snapshot is checked before it replaces the log (V4).
#[test]
fn a_state_that_is_nested_too_deeply_is_reported_and_ends_no_member() {
    let sites = Sites::new(1);
    let node = sites.found::<Folder>(1).remove(0);
    node.propose(50_000).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect_err("no member could read it");
    let fault = node.handle().status().snapshot_fault.expect("it is reported");
    assert!(fault.contains("nested more than 127 levels"), "{fault}");
    node.propose(126).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect("it is within the limit");
    drop(node);
    assert_eq!(sites.found::<Folder>(1)[0].read(|root| root.0.len()).wait().ok(), Some(1));
}
