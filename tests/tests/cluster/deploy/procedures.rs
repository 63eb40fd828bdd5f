//! The procedures of `docs/operate/containers.md`, step by step.

use super::{Deployment, Replica};
use crate::repair::{BOUND, answer, voters};
use crate::util::{EX_CONFIG, accepted, files};
use oarlock_tests::{Outcome, Scratch, server_binary};
use std::fs::File;
use std::path::Path;
use std::process::{Command, Output};

const RESTORE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/deploy/oarlock-restore");

impl Deployment {
    /// From three members to five.
    pub(super) fn grow(&mut self, scratch: &Scratch) -> Outcome {
        for last in [2, 3] {
            self.add(scratch, self.replicas[last].container.successor())?;
        }
        self.list_all_replicas();
        self.set_state("existing");
        self.roll_out()?;
        self.start_together(3..5)?;
        self.check_voters()
    }

    /// From five members to three.
    pub(super) fn shrink(&mut self) -> Outcome {
        let client = self.cluster.client(0)?;
        for at in [4, 3] {
            let leaving = self.cluster.client(at)?;
            let id = answer("the member's id", || leaving.status())?.id;
            accepted("the removal", || client.member_remove(id))?;
        }
        // A removed member exits, and is restarted while it is still listed. It must not join again.
        if std::env::var_os("OARLOCK_FULL").is_some() {
            assert_eq!(self.replicas[4].process().wait(BOUND)?.code(), Some(EX_CONFIG));
            self.start(4)?;
            assert_eq!(self.replicas[4].process().wait(BOUND)?.code(), Some(EX_CONFIG));
        }
        let mut removed = self.replicas.split_off(3);
        removed.iter_mut().try_for_each(Replica::lose_volume)?;
        self.cluster.members.truncate(3);
        self.list_all_replicas();
        self.roll_out()?;
        self.check_voters()
    }

    pub(super) fn back_up(&self, backup: &Path) -> Outcome {
        let url = self.cluster.members[0].flags.client_url();
        let mut save = Command::new(server_binary()?);
        let saved = save
            .env_clear()
            .args(["snapshot", "save", "--endpoints", &url])
            .arg(backup)
            .output()?;
        assert!(saved.status.success(), "{saved:?}");
        Ok(())
    }

    pub(super) fn restore(&mut self, backup: &Path) -> Outcome {
        self.replicas.iter_mut().try_for_each(Replica::stop)?;
        for replica in &self.replicas {
            let old = files(&replica.volume)?;
            let refuse = |input: &Path, cause: &str| -> Outcome {
                let refused = self.restore_volume(replica, input)?;
                let said = String::from_utf8_lossy(&refused.stderr);
                assert!(!refused.status.success() && said.contains(cause), "{refused:?}");
                assert_eq!(files(&replica.volume)?, old, "a failed restore has moved the data");
                Ok(())
            };
            refuse(Path::new("/dev/null"), "standard input is empty")?;
            refuse(Path::new(RESTORE), "not an etcd backup")?;
            // A container with another `--data-dir` would go on with its own directory.
            for (other, below) in
                [("default.oarlock", ""), ("member", ""), ("etcd", "member"), ("a", "b/member")]
            {
                let path = replica.volume.join(other);
                std::fs::create_dir_all(path.join(below))?;
                refuse(backup, &format!("to {other}.old"))?;
                std::fs::rename(path, replica.volume.join(format!("{other}.old")))?;
            }
            // A member that starts holds this lock before it has a log.
            let starting = File::open(replica.volume.join("data"))?;
            starting.lock_shared()?;
            refuse(backup, "stop it first")?;
            starting.unlock()?;

            let restored = self.restore_volume(replica, backup)?;
            assert!(restored.status.success(), "{restored:?}");
            let mut kept = files(&replica.volume)?;
            kept.retain(|file| !file.starts_with(replica.volume.join("data")));
            assert_eq!(kept.len(), old.len(), "the old data is not kept");
        }
        self.start_together(0..3)?;
        self.check_voters()
    }

    /// Runs the image's script, with the container's variables and in its working directory.
    fn restore_volume(&self, replica: &Replica, backup: &Path) -> Outcome<Output> {
        let (container, binary) = (&replica.container, server_binary()?);
        let programs = binary.parent().expect("a directory").display();
        let mut command = Command::new(RESTORE);
        command.env_clear().env("PATH", format!("{programs}:{}", std::env::var("PATH")?));
        command
            .envs(container.env.iter().map(|(name, value)| (name, self.localize(replica, value))));
        command.args(["--name", &container.name, "--initial-cluster-token", "restored"]);
        command.arg("--initial-cluster").arg(self.localize(replica, &self.list()));
        command
            .arg("--initial-advertise-peer-urls")
            .arg(self.localize(replica, &container.peer_url()));
        Ok(command.current_dir(&replica.volume).stdin(File::open(backup)?).output()?)
    }

    pub(super) fn start_over(&mut self) -> Outcome {
        self.replicas.iter_mut().try_for_each(Replica::lose_volume)?;
        self.set_state("new");
        self.start_together(0..3)?;
        let client = self.cluster.client(0)?;
        assert_eq!(answer("the revision", || client.status())?.revision, 1);
        self.check_voters()
    }

    fn list(&self) -> String {
        let containers = self.replicas.iter().map(|replica| &replica.container);
        let entries =
            containers.map(|container| format!("{}={}", container.name, container.peer_url()));
        entries.collect::<Vec<_>>().join(",")
    }

    fn list_all_replicas(&mut self) {
        let list = self.list();
        for replica in &mut self.replicas {
            replica.container.set_list(&list);
        }
    }

    /// Checks that the cluster has one voter for each replica, and no other member.
    fn check_voters(&self) -> Outcome {
        let client = self.cluster.client(0)?;
        let members = answer("the members", || client.members())?;
        assert_eq!(
            [voters(&members).len(), members.len()],
            [self.replicas.len(); 2],
            "{members:?}"
        );
        Ok(())
    }
}
