//! A host that has never met a peer admits it only if that can be dialled at its URL (H29).

use std::sync::Arc;
use std::time::Instant;

use oarlock_host::ManualHost;
use oarlock_host::raftnode::transport::{MemNetwork, PeerInfo, Refusal};

use crate::support::{Lists, Sites};

fn start(sites: &Sites, host: u32) -> ManualHost<Lists> {
    let connect = |identity| Arc::new(MemNetwork::new(1).endpoint(identity));
    sites.builder(host).start_manual(sites.lists(host), Instant::now, connect).expect("it starts")
}

/// What host `to` answers when host `from` dials it without a certificate.
fn dial(from: (u64, &ManualHost<Lists>), to: (u64, &ManualHost<Lists>)) -> Result<(), Refusal> {
    let mut peer = PeerInfo::new(from.0, 0);
    peer.hello = from.1.handler().hello(to.0);
    peer.is_anonymous = true;
    to.1.handler().admit(&peer)
}

#[test]
fn a_new_host_is_admitted_once_it_echoes_what_was_sent_to_its_url() {
    let (sites, elsewhere) = (Sites::new(2), Sites::new(2));
    let (one, two, outsider) = (start(&sites, 1), start(&sites, 2), start(&elsewhere, 2));
    let other_one = start(&elsewhere, 1);

    assert_eq!(dial((2, &outsider), (1, &one)), Err(Refusal::NoSecret), "H29: no echo");
    dial((1, &other_one), (2, &outsider)).expect_err("they have not met");
    assert_eq!(dial((2, &outsider), (1, &one)), Err(Refusal::NoSecret), "H29: a wrong echo");

    // Nothing of the outsider was recorded, or the real host would now look wiped.
    assert_eq!(dial((1, &one), (2, &two)), Err(Refusal::NoSecret));
    assert_eq!(dial((2, &two), (1, &one)), Ok(()), "H29: the echo");
    assert_eq!(dial((1, &one), (2, &two)), Ok(()));
    assert!(matches!(dial((2, &outsider), (1, &one)), Err(Refusal::Rejected { .. })));
}
