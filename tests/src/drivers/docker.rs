//! The image, the compose file and the manual's commands under Docker, while clients write.

mod project;

use crate::cluster::CALL_TIMEOUT;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Cluster, Failure, Ledger, Outcome, Scratch, Writers};
use project::{Project, replace};
use std::path::Path;
use std::time::Duration;

const BOUND: Duration = Duration::from_mins(2);
/// The writes that must be acknowledged before, during and after a fault.
const WRITES: u64 = 100;
const UP: &str = "docker compose up --wait";

type Fault = fn(&Deployment, &Writers) -> Outcome;

const FAULTS: [(&str, Fault); 4] = [
    ("the leader is killed", Deployment::kill),
    ("the leader returns at another address", Deployment::change_address),
    ("the leader loses its volume", Deployment::delete_volume),
    ("each container is recreated", Deployment::roll_out),
];

/// Builds the image, and takes its containers through faults and a restore. `say` gets a line for each step.
///
/// # Errors
/// If a command fails, the members do not recover, or an acknowledged write is lost.
pub fn docker(scratch: &Scratch, say: &mut dyn FnMut(&str)) -> Outcome {
    let cluster = Cluster::prepare(scratch.path(), 3, &[], Path::new("oarlock"))?;
    let deployment = Deployment { project: Project::new(scratch.path(), &cluster), cluster };
    let project = &deployment.project;
    say(&format!("building the image of the project {}", project.name));
    project.write_file("new")?;
    project.build()?;
    deployment.run_alone()?;
    say("a single member keeps its data in a new container");

    project.run(UP)?;
    let mut ledger = Ledger::default();
    for (round, (name, fault)) in (1..).zip(FAULTS) {
        let acked = deployment.under_writes(round, &mut ledger, fault)?;
        say(&format!("{name}: none of {acked} writes is lost"));
    }
    let revision = deployment.back_up_and_restore(5, &mut ledger)?;
    say(&format!("a backup is restored: no write up to revision {revision} is lost"));
    let acked = deployment.under_writes(6, &mut ledger, Deployment::kill)?;
    say(&format!("the restored leader is killed: none of {acked} writes is lost"));
    Ok(())
}

struct Deployment {
    project: Project,
    /// Provides names, ports and clients. Its own processes are never started.
    cluster: Cluster,
}

impl Deployment {
    fn run_alone(&self) -> Outcome {
        let script = self.project.manual("docker run")?;
        let script =
            replace(&script, "--name oarlock ", "--name $NAME --network $NAME --dns 127.0.0.1 ")?;
        let script = replace(&script, "-v oarlock:", "-v $NAME:")?;
        self.project.run("docker network create $NAME")?;
        for puts in 1..=2 {
            self.project.run(&script)?;
            let found = self.cluster.client(0)?.get("boat")?;
            let version = found.map(|found| found.version);
            ensure(version == Some(puts), || format!("{puts} puts have left version {version:?}"))?;
            self.project.run("docker rm --force --volumes $NAME")?;
        }
        Ok(())
    }

    /// Runs `step` under writes, and reads all writes back. Returns how many this round has had acknowledged.
    fn under_writes(
        &self,
        round: u32,
        ledger: &mut Ledger,
        step: impl FnOnce(&Self, &Writers) -> Outcome,
    ) -> Outcome<u64> {
        let writers =
            Writers::start(&self.cluster, 3, round, CALL_TIMEOUT, &mut fastrand::Rng::new());
        writers.wait_for(WRITES, BOUND)?;
        step(self, &writers)?;
        writers.wait_for(WRITES, BOUND)?;
        let (acked, _) = writers.collect(ledger)?;
        self.read_back(ledger)?;
        Ok(acked)
    }

    fn read_back(&self, ledger: &mut Ledger) -> Outcome {
        for member in &self.cluster.members {
            let lost = ledger.read_back(&member.client()?, "r")?;
            ensure(lost.is_empty(), || {
                format!("{} has lost writes: {lost:#?}", member.flags.name)
            })?;
        }
        Ok(())
    }

    /// The leader's service and member id.
    fn leader(&self) -> Outcome<(&str, u64)> {
        retry("a leader", BOUND, || {
            for member in &self.cluster.members {
                let status = member.client()?.status()?;
                if status.leader == status.id {
                    return Ok((member.flags.name.as_str(), status.id));
                }
            }
            Err(Failure::new("no member leads"))
        })
    }

    fn kill(&self, writers: &Writers) -> Outcome {
        self.project.run(&format!("docker compose kill {}", self.leader()?.0))?;
        writers.wait_for(WRITES, BOUND)?;
        self.project.run(UP).map(drop)
    }

    fn change_address(&self, writers: &Writers) -> Outcome {
        const ADDRESS: &str = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let (project, (service, _)) = (&self.project, self.leader()?);
        let (network, container) = ("${NAME}_default", format!("$NAME-{service}-1"));
        let address = || project.run(&format!("docker inspect --format '{ADDRESS}' {container}"));
        let old = address()?;
        // An idle container takes the address that has become free.
        project.run(&format!(
            "docker network disconnect {network} {container}
            docker run -d --name $NAME --network {network} --dns 127.0.0.1 --entrypoint sleep localhost/$NAME 600"
        ))?;
        writers.wait_for(WRITES, BOUND)?;
        project.run(&format!("docker network connect --alias {service} {network} {container}"))?;
        ensure(address()? != old, || format!("{service} is still at {old}"))?;
        // Compose does not wait for a container that has become unhealthy meanwhile.
        retry("healthy containers", BOUND, || project.run(UP)).map(drop)
    }

    fn delete_volume(&self, writers: &Writers) -> Outcome {
        let (service, old_id) = self.leader()?;
        self.project.run(&format!(
            "docker rm --force $NAME-{service}-1; docker volume rm ${{NAME}}_{service}"
        ))?;
        writers.wait_for(WRITES, BOUND)?;
        self.project.run(UP)?;
        let members = retry("the members", BOUND, || Ok(self.cluster.client(0)?.members()?))?;
        let is_replaced = members.iter().all(|member| member.id != old_id && !member.is_learner);
        ensure(is_replaced && members.len() == 3, || {
            format!("{old_id} is not replaced: {members:?}")
        })
    }

    fn roll_out(&self, _: &Writers) -> Outcome {
        let containers = || self.project.run("docker compose ps --quiet");
        let old = containers()?;
        self.project.write_file("existing")?;
        self.project.run(&replace(&self.project.manual("for member in")?, "break", "exit")?)?;
        let kept = containers()?.lines().filter(|id| old.contains(id)).count();
        ensure(kept == 0, || format!("{kept} containers are not recreated"))
    }

    /// Returns the revision of the backup.
    fn back_up_and_restore(&self, round: u32, ledger: &mut Ledger) -> Outcome<i64> {
        let revision =
            || retry("a read", BOUND, || Ok(self.cluster.client(0)?.prefix("none")?.revision));
        let mut during_backup = 0..=0;
        self.under_writes(round, ledger, |_, _| {
            let before = revision()?;
            self.project.run(&self.project.manual("snapshot save")?)?;
            during_backup = before..=revision()?;
            Ok(())
        })?;
        self.project.run("cp backup-*.db backup.db")?;
        self.project.run(&self.project.manual("--entrypoint oarlock-restore")?)?;
        self.project.run(UP)?;
        let restored = revision()? - 1_000_000_000; // the revisions that a restore skips (D9)
        ensure(during_backup.contains(&restored), || {
            format!("revision {restored} is restored from a backup of {during_backup:?}")
        })?;
        ledger.forget_after(restored);
        self.read_back(ledger)?;
        Ok(restored)
    }
}
