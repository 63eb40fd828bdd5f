//! Hosts of previews 7 to 11 can answer a leaving member with the lifecycle message `Needed`, which this release never
//! sends (H13).

use oarlock_host::Awaited;
use oarlock_host::raftnode::transport::Lane;
use prost::Message;

use super::last_copies::{awaited, with_key};
use super::site::Site;

const NEEDED: u32 = 7;
const NOT_NEEDED: u32 = 8;

/// A message between two founders, as `src/peers/message.rs` defines it.
#[derive(Message)]
struct HostMessage {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(message, optional, tag = "15")]
    lifecycle: Option<LifecycleMessage>,
}

#[derive(Message)]
struct LifecycleMessage {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(fixed64, tag = "2")]
    cluster: u64,
}

/// Lets host 1 receive a lifecycle message about group 1 from host 2.
fn send_lifecycle(site: &Site, cluster: u64, kind: u32) {
    let message = HostMessage { group: 1, lifecycle: Some(LifecycleMessage { kind, cluster }) };
    let bundle = message.encode_length_delimited_to_vec().into();
    site.processes[&1].handler().receive(2, Lane::Message, bundle, Vec::new()).expect("a bundle");
}

#[test]
fn a_removed_member_stays_while_a_host_of_an_earlier_release_needs_it() {
    let mut site = with_key(3, 3);
    let cluster = site.node(1, 1).expect("it runs").cluster().id();
    site.stop(2);
    site.host(1).remove(1).expect("it exists");
    send_lifecycle(&site, cluster, NEEDED);
    site.steps(200);
    assert_eq!(awaited(&site, 1), [Awaited::Majority { hosts: vec![2, 3] }], "(H13)");
    send_lifecycle(&site, cluster, NOT_NEEDED);
    site.until("it has left", |it| it.host(1).status().removals == 0);
}
