//! The crates inside somebody else's program, which changes its working directory or runs an async runtime.

use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use oarlock_host::{Group, Host, HostBuilder};
use oarlock_raftnode::{
    ApplyError, Committed, NodeHandle, NodeSetup, RestoreError, SnapshotId, SnapshotView,
    StartMode, StateMachine,
};
use oarlock_service::{Node, Service};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Handle, Runtime};

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Counts its commands. With a runtime, it waits on that to restore, as one in front of an async database does.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Count(u64, #[serde(skip)] Option<Handle>);

impl StateMachine for Count {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        Ok(Service::apply(self, ()))
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        if let Some(runtime) = &self.1 {
            runtime.block_on(tokio::task::yield_now());
        }
        self.0 = io::read_to_string(content)?.parse()?;
        Ok(())
    }
}

impl SnapshotView for Count {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }
}

impl Service for Count {
    type Command = ();
    type Output = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn url() -> String {
    format!("http://127.0.0.1:{}", oarlock_tests::free_port().expect("a port"))
}

fn start_node(dir: &Path, url: &str, count: Count) -> NodeHandle<u64> {
    NodeSetup::new(dir, url)
        .founding_delay(Duration::ZERO)
        .start(&[url], StartMode::Plain, count)
        .expect("starts")
}

fn start_host(
    dir: &Path,
    url: &str,
    count: Count,
) -> Host<impl oarlock_host::Machines<Machine = Count> + use<>> {
    HostBuilder::new(1, dir)
        .hosts([(1, url.to_owned())])
        .start(move |_: Group| count.clone())
        .expect("starts")
}

/// Proposes a command and takes a snapshot. Returns the count.
async fn step(node: &NodeHandle<u64>) -> u64 {
    let count = node.propose("x").await.expect("applied").output;
    node.snapshot_now(WAIT_TIMEOUT).await.expect("written");
    count
}

/// The other tests of this binary use no relative path, so the working directory is free.
#[test]
fn nodes_services_hosts_and_servers_stay_in_the_directory_of_their_start() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let (urls, runtime) = ([(); 3].map(|()| url()), Runtime::new().expect("a runtime"));
    for start in 1..=2 {
        env::set_current_dir(&first).expect("there");
        let node = start_node("node".as_ref(), &urls[0], Count::default());
        let host = start_host("host".as_ref(), &urls[1], Count::default());
        let server =
            oarlock_server::MemberConfig::new().data_dir("server").flags(["--snapshot-count=2"]);
        let server = server.start().expect("starts");
        let service = Node::<Count>::at("service", &urls[2]).found(&urls[2..]);
        env::set_current_dir(&second).expect("there");

        let (service, group) =
            (service.wait().expect("starts"), host.create(1, [1]).expect("exists"));
        assert_eq!(
            runtime.block_on(async { (step(&node).await, step(&group).await) }),
            (start, start),
            "W10"
        );
        assert_eq!(service.propose(()).wait().expect("applied"), start, "W10");
        service.handle().snapshot_now(WAIT_TIMEOUT).wait().expect("written");
        let client =
            oarlock_tests::Client::new(&server.endpoints()[0], WAIT_TIMEOUT).expect("a client");
        let revisions: Vec<_> = (0..10).map(|_| client.put("k", "v").expect("applied")).collect();
        assert_eq!(revisions[9] as u64, 1 + 10 * start, "W10");
        server.stop().expect("stops");
        node.shutdown();
        assert_eq!(
            fs::read_dir(&second).expect("lists").count(),
            0,
            "W10: files followed the process"
        );
    }
}

#[test]
fn nodes_and_hosts_start_from_a_snapshot_in_async_code() {
    let (dir, urls) = (tempfile::tempdir().expect("a directory"), [url(), url()]);
    Runtime::new().expect("a runtime").block_on(async {
        for start in 1..=2 {
            let count = Count(0, Some(Handle::current()));
            let node = start_node(&dir.path().join("node"), &urls[0], count.clone());
            let host = start_host(&dir.path().join("host"), &urls[1], count);
            assert_eq!(
                (step(&node).await, step(&host.create(1, [1]).expect("exists")).await),
                (start, start)
            );
            node.shutdown();
        }
    });
}

#[test]
fn membership_and_the_transport_accept_the_same_hosts_and_ports() {
    let long = "a".repeat(256);
    let names =
        ["", "a", "A.b-c", "a b", "u@a", "a/b", "a?b", "a#b", "10.0.0.1", &long[1..], &long];
    let addresses =
        ["::1", "fe80::1", "FE80::0:1", "::ffff:10.0.0.1", "10.0.0.1", "a", "", "::1::2"];
    let zones = ["", "%", "%25", "%1", "%eth0", "%25eth0", "%25eth0.7", "%a%b", "%a b", "%a]"];
    let bracketed = addresses.iter().flat_map(|address| {
        zones
            .iter()
            .flat_map(move |zone| [format!("[{address}{zone}]"), format!("{address}{zone}")])
    });

    let mut valid = 0;
    for host in bracketed.chain(names.map(String::from)) {
        for port in ["", ":", ":0", ":1", ":+1", ":65535", ":65536"] {
            let url = format!("http://{host}{port}");
            let is_valid = oarlock_membership::check_peer_url(&url).is_ok();
            assert_eq!(
                oarlock_transport::check_peer_urls(1, std::slice::from_ref(&url)).is_ok(),
                is_valid,
                "{url}"
            );
            valid += usize::from(is_valid);
        }
    }
    assert!(valid > 50, "{valid}");
}
