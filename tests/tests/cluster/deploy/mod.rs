//! The command lines, variables and probes of `docs/deploy`, on real processes.
//!
//! Only the addresses and the volume's path are replaced, by loopback ports and a scratch directory.

mod files;
mod procedures;
mod yaml;

use crate::repair::{BOUND, answer, await_history, voters};
use files::{Container, Probe};
use oarlock_tests::{
    Cluster, Flags, Ledger, Member, Outcome, Process, Scratch, Writers, eventually, free_port,
    http_get, scenario, server_binary,
};
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// A container, played by a process.
struct Replica {
    container: Container,
    /// The loopback port for each port of the container.
    ports: BTreeMap<u16, u16>,
    volume: PathBuf,
    process: Option<Process>,
}

impl Replica {
    fn passes(&self, probe: &Probe) -> bool {
        match probe {
            Probe::Http { port, path } => {
                http_get(self.ports[port], path).is_ok_and(|answer| answer.status == 200)
            }
            Probe::Command(words) => {
                let (script, shell) = words.split_last().expect("a command");
                let socket = |port: u16| format!("/dev/tcp/127.0.0.1/{port} ");
                let known = self.ports.iter().find(|(port, _)| script.contains(&socket(**port)));
                let (&port, &local) = known.expect("the probe uses a port of its container");
                let script = script.replace(&socket(port), &socket(local));
                let output = Command::new(&shell[0]).args(&shell[1..]).arg(script).output();
                output.expect("the probe's shell").status.success()
            }
        }
    }

    fn is_live(&self) -> bool {
        self.container.liveness.iter().all(|probe| self.passes(probe))
    }

    fn is_ready(&self) -> bool {
        self.passes(&self.container.readiness)
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("it was started")
    }

    fn await_ready(&mut self) -> Outcome {
        eventually(&format!("{} is ready", self.container.host), BOUND, || {
            std::thread::sleep(Duration::from_millis(100)); // a probe may cost a process
            if self.process().ended().is_some() {
                return Some(Err(self.process().failure("ended before it was ready")));
            }
            (self.is_live() && self.is_ready()).then_some(Ok(()))
        })?
    }

    fn stop(&mut self) -> Outcome {
        let process = self.process();
        process.terminate()?;
        assert!(process.wait(BOUND)?.success(), "{}", process.failure("did not stop in order"));
        Ok(())
    }

    fn lose_volume(&mut self) -> Outcome {
        self.process = None;
        Ok(fs::remove_dir_all(&self.volume)?)
    }
}

struct Deployment {
    replicas: Vec<Replica>,
    /// Provides the ports and the clients. Its own members are never started.
    cluster: Cluster,
}

impl Deployment {
    fn new(scratch: &Scratch, containers: Vec<Container>) -> Outcome<Self> {
        assert_eq!(containers.len(), 3);
        let mut this = Self { replicas: Vec::new(), cluster: Cluster { members: Vec::new() } };
        for container in containers {
            this.add(scratch, container)?;
        }
        Ok(this)
    }

    /// Gives a container its ports and its volume.
    fn add(&mut self, scratch: &Scratch, container: Container) -> Outcome {
        let flags = Flags::new(scratch.path(), &container.name)?;
        let ports = [(2379, flags.client_port), (2380, flags.peer_port), (2381, free_port()?)];
        let volume = flags.data_dir.clone();
        self.replicas.push(Replica { container, ports: ports.into(), volume, process: None });
        self.cluster.members.push(Member::new(scratch, flags)?);
        Ok(())
    }

    /// Moves the addresses and paths in a setting of `own` to this machine.
    fn localize(&self, own: &Replica, setting: &str) -> String {
        let mut local = setting.to_owned();
        let mut unknown = setting.matches("://").count();
        let hosts = self.replicas.iter().map(|replica| (replica.container.host.as_str(), replica));
        for (host, replica) in hosts.chain([("0.0.0.0", own)]) {
            for (port, local_port) in &replica.ports {
                let address = format!("://{host}:{port}");
                unknown -= local.matches(&address).count();
                local = local.replace(&address, &format!("://127.0.0.1:{local_port}"));
            }
        }
        assert_eq!(unknown, 0, "{setting} has an address of no container");
        local.replace(&own.container.mount, &own.volume.to_string_lossy())
    }

    fn start(&mut self, at: usize) -> Outcome {
        let replica = &self.replicas[at];
        let Container { host, args, env, mount, .. } = &replica.container;
        let flag = args.iter().find_map(|arg| arg.strip_prefix("--data-dir="));
        let data_dir = flag.unwrap_or_else(|| env["ETCD_DATA_DIR"].as_str());
        assert!(data_dir.starts_with(&format!("{mount}/")), "{data_dir} is not on the volume");
        fs::create_dir_all(replica.volume.join("lost+found"))?;

        let mut command = Command::new(server_binary()?);
        command.args(args.iter().map(|arg| self.localize(replica, arg))).env_clear();
        command.envs(env.iter().map(|(name, value)| (name, self.localize(replica, value))));
        let process = Process::spawn(host, &mut command, &replica.volume.with_extension("log"))?;
        self.replicas[at].process = Some(process);
        Ok(())
    }

    /// Starts some replicas at once, and waits for their probes.
    fn start_together(&mut self, positions: Range<usize>) -> Outcome {
        for at in positions.clone() {
            self.start(at)?;
        }
        self.replicas[positions].iter_mut().try_for_each(Replica::await_ready)
    }

    fn set_state(&mut self, state: &str) {
        for replica in &mut self.replicas {
            replica.container.env.insert("ETCD_INITIAL_CLUSTER_STATE".into(), state.into());
        }
    }

    /// Checks that every member has every acknowledged write.
    fn read_back(&self, ledger: &mut Ledger) -> Outcome {
        for member in &self.cluster.members {
            let lost = ledger.read_back(&member.client()?, "r")?; // the keys of all rounds
            assert!(lost.is_empty(), "{} has lost writes: {lost:#?}", member.flags.name);
        }
        Ok(())
    }

    /// Carries out `procedure` while clients write to the first three replicas.
    fn under_writes(
        &mut self,
        round: u32,
        ledger: &mut Ledger,
        procedure: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let timeout = Duration::from_secs(8);
        let writers = Writers::start(&self.cluster, 3, round, timeout, &mut fastrand::Rng::new());
        writers.wait_for(20, BOUND)?;
        procedure(self)?;
        writers.wait_for(20, BOUND)?;
        writers.collect(ledger)?;
        self.read_back(ledger)
    }

    /// Restarts the first three replicas one by one, and waits only for their probes.
    fn roll_out(&mut self) -> Outcome {
        for at in (0..3).rev() {
            self.replicas[at].stop()?;
            self.start(at)?;
            self.replicas[at].await_ready()?;
        }
        Ok(())
    }

    /// Gives a replica an empty volume. Once it is ready, it must be a voter with a new id.
    fn replace_volume(&mut self, at: usize) -> Outcome {
        await_history(&self.cluster)?;
        let client = self.cluster.client(at)?;
        let old_id = answer("the member's id", || client.status())?.id;
        self.replicas[at].lose_volume()?;
        self.start(at)?;
        self.replicas[at].await_ready()?;
        let ids = voters(&answer("the members", || client.members())?);
        assert!(ids.len() == 3 && !ids.contains(&old_id), "{old_id} is not replaced in {ids:?}");
        for replica in &mut self.replicas {
            let log = replica.process().log_text();
            assert!(!log.contains("cluster 0 "), "a repair looks like a wrong cluster:\n{log}");
        }
        Ok(())
    }

    /// Gives the first `count` replicas empty volumes at once. No replica may become ready.
    fn lose_majority(&mut self, count: usize) -> Outcome {
        for replica in &mut self.replicas[..count] {
            replica.lose_volume()?;
        }
        for at in 0..count {
            self.start(at)?;
        }
        std::thread::sleep(Duration::from_secs(5)); // longer than a first start takes
        for replica in &self.replicas {
            let host = &replica.container.host;
            assert!(!replica.is_ready(), "{host} is ready after the loss of {count} volumes");
        }
        Ok(())
    }
}

fn play(scratch: &Scratch, containers: Vec<Container>) -> Outcome {
    let mut deployment = Deployment::new(scratch, containers)?;
    let (ledger, backup) = (&mut Ledger::default(), scratch.path().join("backup.db"));
    deployment.start_together(0..3)?;
    deployment.under_writes(0, ledger, |deployment| deployment.replace_volume(0))?;
    deployment.under_writes(1, ledger, |deployment| deployment.grow(scratch))?;
    deployment.under_writes(2, ledger, Deployment::shrink)?;
    deployment.back_up(&backup)?;

    // One volume still holds its member when the backup is restored.
    deployment.lose_majority(2)?;
    eventually("the survivor is live", BOUND, || deployment.replicas[2].is_live().then_some(()))?;
    deployment.restore(&backup)?;
    deployment.read_back(ledger)?;
    deployment.under_writes(3, ledger, |deployment| deployment.replace_volume(1))?;

    deployment.lose_majority(3)?;
    deployment.start_over()?;
    deployment.under_writes(0, &mut Ledger::default(), |_| Ok(()))
}

#[test]
fn the_stateful_set_keeps_its_writes_through_lost_volumes_and_all_procedures() {
    scenario("deploy-kubernetes", |scratch| play(scratch, files::stateful_set()));
}

#[test]
fn the_compose_file_keeps_its_writes_through_lost_volumes_and_all_procedures() {
    scenario("deploy-compose", |scratch| play(scratch, files::compose()));
}
