//! A Compose project of its own, in which the manual's commands run.

use crate::failure::ensure;
use crate::{Cluster, Failure, Outcome, Process, server_binary};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const IMAGE: &str = "localhost/oarlock:local";
const PORTS: [&str; 3] = ["127.0.0.1:12379", "127.0.0.1:22379", "127.0.0.1:32379"];
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);
const BUILD_TIMEOUT: Duration = Duration::from_hours(1);

/// The project's image, containers, networks and volumes are removed on drop.
pub(super) struct Project {
    /// Also names a container, a network and a volume beside the compose file's. Scripts have it as `$NAME`.
    pub(super) name: String,
    dir: PathBuf,
    ports: Vec<u16>,
}

impl Project {
    /// A project in `dir` that publishes the client ports of `cluster`.
    pub(super) fn new(dir: &Path, cluster: &Cluster) -> Self {
        let name = format!("oarlock-prove-{:016x}", fastrand::u64(..));
        let ports = cluster.members.iter().map(|member| member.flags.client_port).collect();
        Self { name, dir: dir.to_owned(), ports }
    }

    /// Reads a file of the repository, with the project's image and ports in place of the usual ones.
    fn read(&self, file: &str) -> Outcome<String> {
        let mut text = fs::read_to_string(Path::new(ROOT).join(file))?;
        for (usual, port) in PORTS.iter().zip(&self.ports) {
            text = replace(&text, usual, &format!("127.0.0.1:{port}"))?;
        }
        replace(&text, IMAGE, &format!("localhost/{}", self.name))
    }

    /// Writes the compose file, with `state` as the initial cluster state.
    pub(super) fn write_file(&self, state: &str) -> Outcome {
        let text = self.read("docs/deploy/compose.yaml")?;
        let text = replace(&text, "STATE: new", &format!("STATE: {state}"))?;
        // The name of a stopped member is then not looked up outside the engine.
        let text = replace(&text, "&member\n", "&member\n  dns: [127.0.0.1]\n")?;
        Ok(fs::write(self.dir.join("compose.yaml"), text)?)
    }

    /// The manual's first block of commands that contains `words`.
    pub(super) fn manual(&self, words: &str) -> Outcome<String> {
        let page = self.read("docs/operate/containers.md")?;
        let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        let block = blocks.find(|block| block.contains(words)).map(|block| block.trim().to_owned());
        block.ok_or_else(|| Failure::new(format!("the manual has no `{words}`")))
    }

    /// Builds the image from source. With `OARLOCK_BASE_IMAGE`, it puts the server under test on that image instead.
    pub(super) fn build(&self) -> Outcome {
        let build = self.manual("docker build")?;
        if std::env::var_os("OARLOCK_BASE_IMAGE").is_none() {
            return self.run_within(&format!("cd \"$ROOT\"; {build}"), BUILD_TIMEOUT).map(drop);
        }
        fs::copy(server_binary()?, self.dir.join("oarlock"))?;
        self.run(&format!(
            r#"mkdir docs; cp -r "$ROOT/docs/deploy" docs; cp "$ROOT"/LICENSE-* .; touch THIRD-PARTY-LICENSES
            {build} --network none --build-arg BINARY=prebuilt --build-arg "BASE_IMAGE=$OARLOCK_BASE_IMAGE""#
        ))
        .map(drop)
    }

    /// Runs a shell script whose commands must all succeed, and returns its output.
    pub(super) fn run(&self, script: &str) -> Outcome<String> {
        self.run_within(script, COMMAND_TIMEOUT)
    }

    fn run_within(&self, script: &str, bound: Duration) -> Outcome<String> {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&self.dir).env_remove("ETCDCTL_ENDPOINTS");
        shell.env("COMPOSE_FILE", "compose.yaml").env("COMPOSE_PROJECT_NAME", &self.name);
        shell.env("NAME", &self.name).env("ROOT", ROOT);
        let mut process = Process::spawn("sh", &mut shell, &self.dir.join("commands.log"))?;
        if !process.wait(bound)?.success() {
            return Err(process.failure(&format!("failed to run `{script}`")));
        }
        Ok(process.log_text().trim().to_owned())
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let script = "set +e; docker compose logs --no-color > members.log
            docker rm --force --volumes $NAME; docker volume rm --force $NAME; docker network rm $NAME
            docker compose down --volumes --remove-orphans && docker image rm localhost/$NAME";
        if let Err(failure) = self.run(script) {
            eprintln!("parts of {} may be left: {failure}", self.name);
        }
    }
}

/// Fails without `from`, because the unchanged text could touch a user's own containers.
pub(super) fn replace(text: &str, from: &str, to: &str) -> Outcome<String> {
    ensure(text.contains(from), || format!("{from:?} is no longer in:\n{text}"))?;
    Ok(text.replace(from, to))
}
