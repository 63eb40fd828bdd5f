//! Recursive commands, whose decoding must not overflow the stack of a member.

use oarlock_service::{Error, Service};
use serde::{Deserialize, Serialize};

use crate::support::Sites;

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
