//! Quiesced groups, the host heartbeats that replace their own, and the order of their elections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use oarlock_host::ManualHost;
use oarlock_host::raftnode::error::AskError;
use oarlock_host::raftnode::status::Role;
use oarlock_host::raftnode::transport::MemNetwork;
use oarlock_host::raftnode::wal::{self, testing::SimDisk};

use crate::support::{
    Lists, Quirk, Sites, append, leader, log_options, steady, wait_asleep, wait_until,
};

#[test]
fn idle_groups_get_no_pass_and_hold_no_entries_and_a_call_wakes_them() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=30, steady);

    for round in 1..=2 {
        for group in 1..=30 {
            assert!(append(&hosts[round], group, 5) >= round as u64);
        }
        wait_asleep(&hosts);

        let passes = || hosts.iter().map(|host| host.status().passes).sum::<u64>();
        wait_until("ten heartbeats pass without a pass (H7)", || {
            let (before, messages) = (passes(), hosts[0].status().rows_sent);
            wait_until("the host heartbeats", || hosts[0].status().rows_sent > messages + 20);
            passes() == before
        });
        assert!(hosts.iter().all(|host| host.status().memory.cache == 0));
        assert!(
            (1..=30).all(|group| sites.lists(3).commands(group) == sites.lists(1).commands(group))
        );
    }

    hosts[2].group(7).expect("it runs").read_index().wait().expect("a read wakes the leader");
}

#[test]
fn a_question_to_the_leader_times_out_on_a_quiesced_member() {
    let sites = Sites::new(1);
    let hosts = [sites.start(1)];
    let node = hosts[0].create(1, [1]).expect("it is bootstrapped");
    wait_asleep(&hosts);
    sites.lists(1).set(1, Quirk::HangsInAnswer, true);
    let question = node.ask_leader_by("?", Instant::now() + Duration::from_millis(100));
    wait_until("the question ends (H7)", || question.is_ready());
    assert_eq!(question.wait(), Err(AskError::TimedOut));
    sites.lists(1).set(1, Quirk::HangsInAnswer, false);
}

#[test]
fn a_leader_that_is_cut_off_in_its_sleep_steps_down_and_is_replaced() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=1, |it| it);
    wait_asleep(&hosts);
    let old = leader(&hosts, 1);
    let (cut, others): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|it| u64::from(it.id()) == old.id());
    for other in others.iter() {
        cut[0].remove_host(other.id());
    }
    wait_until("it steps down (H7)", || old.vitals().role != Role::Leader);
    leader(&others, 1);
    wait_asleep(&others);
    for (id, url) in sites.urls.iter().filter(|(id, _)| *id != cut[0].id()) {
        cut[0].add_host(*id, url).expect("its URL");
    }
    wait_asleep(&[cut, others].concat());
}

#[test]
fn a_host_with_a_stuck_worker_loses_its_links() {
    let sites = Sites::new(2);
    let hosts = [1, 2].map(|host| sites.start(host));
    wait_until("they are linked", || hosts[1].status().linked == [1]);
    sites.lists(1).set(1, Quirk::HangsInObserver, true);
    hosts[0].create(1, [1]).expect("it is bootstrapped");
    wait_until("the link ends (H7)", || hosts[1].status().linked.is_empty());
    sites.lists(1).set(1, Quirk::HangsInObserver, false);
    wait_until("it begins again", || hosts[1].status().linked == [1]);
}

/// Two hosts on a simulated clock. The second sends heartbeats and answers hellos, but runs no node.
struct Unanswered {
    hosts: [ManualHost<Lists>; 2],
    millis: Arc<AtomicU64>,
}

impl Unanswered {
    fn new(groups: u64) -> Self {
        let (sites, network, millis) =
            (Sites::new(2), MemNetwork::new(1), Arc::<AtomicU64>::default());

        let start = |id| {
            let (epoch, millis, mut transport) = (Instant::now(), Arc::clone(&millis), None);
            let log = log_options()
                .wal(wal::Options::new().vfs(Arc::new(SimDisk::new())).segment_size(1 << 20));
            let clock = move || epoch + Duration::from_millis(millis.load(Relaxed));
            let connect = |own| Arc::clone(transport.insert(Arc::new(network.endpoint(own))));

            let host = sites
                .builder(id)
                .log(log)
                .start_manual(sites.lists(id), clock, connect)
                .expect("it starts");
            for group in 1..=groups {
                drop(host.host().create(group, [1, 2]).expect("it is bootstrapped"));
            }
            transport.expect("it has connected").start(host.handler());
            host
        };

        let mut this = Self { hosts: [1, 2].map(start), millis };
        wait_until("the hosts are linked", || {
            this.millis.fetch_add(50, Relaxed);
            this.work();
            this.hosts[0].host().status().linked == [2]
        });

        // The clock stands still, and the hellos are answered.
        let is_greeted = |host: &mut ManualHost<Lists>, group| {
            let status = host.host().group(group).expect("it runs").request_status();
            while host.pass() {}
            status.wait().expect("it runs").links.iter().all(|link| link.connected_ms.is_some())
        };
        for group in 1..=groups {
            wait_until("it is greeted", || {
                this.work();
                is_greeted(&mut this.hosts[0], group)
            });
        }
        this
    }

    fn work(&mut self) {
        for host in &self.hosts {
            host.tick();
        }
        let host = &mut self.hosts[0];
        while host.pass() | host.write() | host.sync() | host.job() | host.apply(|_| true) {}
    }

    /// Lets some ticks pass, and returns the groups that have campaigned.
    fn candidates_after(&mut self, ticks: u64) -> Vec<u64> {
        for _ in 0..ticks {
            self.millis.fetch_add(50, Relaxed);
            self.work();
            self.work();
        }
        let host = self.hosts[0].host();
        let campaigns =
            |group: &u64| host.group(*group).expect("it runs").vitals().role != Role::Follower;
        host.groups().into_iter().filter(campaigns).collect()
    }
}

#[test]
fn half_of_the_groups_campaign_first_on_each_of_two_hosts() {
    let mut hosts = Unanswered::new(100);
    assert_eq!(hosts.candidates_after(1).len(), 0, "a leader may still be heard (H8)");
    let first = hosts.candidates_after(1).len();
    assert!((30..=70).contains(&first), "{first} groups campaign at once (H8)");
    assert_eq!(hosts.candidates_after(4).len(), first);
    assert_eq!(hosts.candidates_after(1).len(), 100);
}

#[test]
fn at_most_512_groups_without_callers_campaign_at_a_time() {
    let mut hosts = Unanswered::new(600);
    let candidates = hosts.candidates_after(7);
    assert_eq!(candidates.len(), 512, "(H8)");
    let waiting = (1..=600).find(|group| !candidates.contains(group)).expect("88 wait");
    let _read = hosts.hosts[0].host().group(waiting).expect("it runs").read_index();
    assert!(hosts.candidates_after(1).contains(&waiting));
}
