//! The libraries inside another program (O60 to O62, W23). Each test has a process of its own.

use std::net::TcpListener;
use std::os::fd::{FromRawFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use oarlock_host::{Group, HostBuilder};
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::hosted::random_id;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Identity, MemNetwork, TcpOptions, TcpTransport};
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeSetup, RestoreError, SnapshotId, SnapshotView,
    StartMode, StateMachine,
};
use oarlock_service::{Node, Service};
use oarlock_tests::{assert_nothing_remains, in_own_process, scenario};
use oarlock_wal::{Error, Options};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.0 += 1;
        Ok(self.0)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("these tests take no snapshot".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn io::Read) -> Result<(), RestoreError> {
        unreachable!("these tests take no snapshot")
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl Service for Counter {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, step: u64) -> u64 {
        self.0 += step;
        self.0
    }
}

/// Runs the test `name` of this module in a process of its own, with a directory.
fn alone(name: &str, body: impl FnOnce(&Path)) {
    in_own_process(&format!("guests::{name}"), || {
        scenario(name, |scratch| {
            body(scratch.path());
            Ok(())
        });
    });
}

fn url() -> String {
    format!("http://127.0.0.1:{}", oarlock_ports::free_port().expect("a port"))
}

fn two_services(dir: &Path, urls: &[String; 2]) -> [Node<Counter>; 2] {
    let starts = [0, 1].map(|at| Node::at(dir.join(at.to_string()), &urls[at]).start(urls));
    starts.map(|start| start.wait().expect("started"))
}

/// Forks, and runs `child` in the copy. The result waits for it, and tells whether it has returned.
fn fork(child: impl FnOnce()) -> impl FnOnce() -> bool {
    // SAFETY: the copy runs only `child`, for a bounded time, and never returns from this function.
    let id = unsafe { libc::fork() };
    if id == 0 {
        // SAFETY: the call takes no pointer.
        unsafe { libc::alarm(20) };
        let has_failed = catch_unwind(AssertUnwindSafe(child)).is_err();
        // SAFETY: the call takes no pointer.
        unsafe { libc::_exit(has_failed.into()) };
    }

    move || {
        let mut status = -1;
        // SAFETY: `status` outlives the call.
        unsafe { libc::waitpid(id, &raw mut status, 0) };
        status == 0
    }
}

#[test]
fn a_node_from_the_setup_is_freed() {
    alone("a_node_from_the_setup_is_freed", |dir| {
        let url = url();
        assert_nothing_remains(|| {
            let node =
                NodeSetup::new(dir.join("a"), &url).start(&[&url], StartMode::Plain, Counter(0));
            node.expect("started").propose("add").wait().expect("applied");
        });
    });
}

#[test]
fn a_node_with_another_transport_is_freed_also_after_a_failed_start() {
    alone("a_node_with_another_transport_is_freed_also_after_a_failed_start", |_| {
        for fails in [false, true] {
            let snapshots = Arc::new(MemSnapshots::new());
            assert_nothing_remains(|| {
                let cluster =
                    Cluster::from_initial("token", &[("a", ["http://a:1"])]).expect("valid");
                let id = cluster.member_by_name("a").expect("listed").id;
                let mut log = MemStore::new();
                let recovered =
                    boot(&mut log, &*snapshots, &Boot::New { id, cluster }).expect("boots");
                let transport = Arc::new(MemNetwork::new(7).endpoint(recovered.identity()));
                let in_callback = Arc::clone(&transport);

                let config = Config::new().founding_delay(Duration::ZERO);
                let node = NodeBuilder::new(config, recovered, Box::new(log), snapshots.clone())
                    .queries(move |_, _| Some(format!("{in_callback:?}").into()))
                    .start(Counter(0), |handler| {
                        transport.start(handler);
                        if fails { Err("no network".into()) } else { Ok(transport) }
                    });
                assert_eq!(node.is_err(), fails);
            });
            assert_eq!(Arc::strong_count(&snapshots), 1, "the node's memory remains");
        }
    });
}

#[test]
fn a_service_is_freed() {
    alone("a_service_is_freed", |dir| {
        let urls = [url(), url()];
        assert_nothing_remains(|| {
            for node in &two_services(dir, &urls) {
                node.propose(1).wait().expect("applied");
            }
        });
    });
}

#[test]
fn a_host_is_freed() {
    alone("a_host_is_freed", |dir| {
        let url = url();
        assert_nothing_remains(|| {
            let builder = HostBuilder::new(1, dir.join("a")).hosts([(1, &url)]);
            let host = builder.start(|_: Group| Counter(0)).expect("started");
            host.create(7, [1]).expect("created");
            host.group(7).expect("there").propose("add").wait().expect("applied");
        });
    });
}

#[test]
fn a_forked_copy_writes_nothing_and_unlocks_nothing() {
    alone("a_forked_copy_writes_nothing_and_unlocks_nothing", |dir| {
        let options = || Options::new().segment_size(1 << 20);
        let log = options().create(dir.join("wal"), b"").expect("created");
        let (_, ticket) = log.push(1, 0, "first").expect("appended");

        let mut inherited = Some(log);
        let has_returned = fork(|| {
            let log = inherited.take().expect("a copy");
            assert!(matches!(log.push(1, 0, "second"), Err(Error::Forked { .. })));
            assert!(matches!(log.wait(ticket), Err(Error::Forked { .. })));
            assert!(matches!(log.release(1), Err(Error::Forked { .. })));
            assert!(matches!(log.close(), Err(Error::Forked { .. })));
        });
        assert!(has_returned());

        assert!(matches!(options().open(dir.join("wal")), Err(Error::Locked { .. })));
        drop(inherited);
        assert_eq!(options().open(dir.join("wal")).expect("opened").last_index(), 1);
    });
}

#[test]
fn forked_workers_draw_different_ids() {
    alone("forked_workers_draw_different_ids", |dir| {
        let _before_the_forks = random_id();
        let ids = ["a", "b"].map(|name| {
            let file = dir.join(name);
            let has_returned = fork(|| fs::write(&file, random_id().to_string()).expect("written"));
            assert!(has_returned());
            fs::read(file).expect("written")
        });
        assert_ne!(ids[0], ids[1]);
    });
}

#[test]
fn a_forked_child_does_not_keep_the_port() {
    alone("a_forked_child_does_not_keep_the_port", |dir| {
        let url = url();
        let node = Node::<Counter>::at(dir.join("a"), &url).start(&[&url]).wait().expect("started");
        let has_returned = fork(|| thread::sleep(Duration::from_secs(3)));

        drop(node);
        TcpListener::bind(url.trim_start_matches("http://")).expect("the port is free");
        assert!(has_returned());
    });
}

#[test]
fn nothing_stays_on_a_closed_standard_stream() {
    alone("nothing_stays_on_a_closed_standard_stream", |dir| {
        // SAFETY: nothing in this process reads its input.
        drop(unsafe { OwnedFd::from_raw_fd(0) });

        let _log = Options::new().maintainer(false).create(dir.join("wal"), b"").expect("created");
        let _transport = TcpTransport::bind(Identity::new(1, 7), "127.0.0.1:0", TcpOptions::new())
            .expect("a port");
        assert_eq!(fs::read_link("/proc/self/fd/0").ok(), None);
    });
}

#[test]
fn services_work_with_a_logger_that_always_panics() {
    struct BrokenPipe;

    impl log::Log for BrokenPipe {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, _: &log::Record<'_>) {
            // A panic while the start opens the log becomes the start's error.
            assert!(thread::current().name() == Some("oarlock-call"), "failed printing to stderr");
        }

        fn flush(&self) {}
    }

    alone("services_work_with_a_logger_that_always_panics", |dir| {
        log::set_logger(&BrokenPipe).expect("the first logger");
        log::set_max_level(log::LevelFilter::Debug);

        let [first, second] = two_services(dir, &[url(), url()]);
        first.propose(1).wait().expect("applied");
        assert_eq!(second.propose(2).wait().expect("applied"), 3);
    });
}
