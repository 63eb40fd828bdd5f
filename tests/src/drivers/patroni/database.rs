//! One database: a Patroni, and the PostgreSQL that it starts.

use super::{LOCK_TTL_SECONDS, LOOP_WAIT_SECONDS, PatroniPrograms, STEP_TIMEOUT};
use crate::certificates::{ClientFiles, secure};
use crate::drivers::foreign;
use crate::{Cluster, Failure, Outcome, Process, eventually, free_port, http_get};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// How long `psql` may take for one statement, and PostgreSQL to quit.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(1);

/// The directory of the databases. It is deleted on drop, also after a failure: their output is in the test's logs.
///
/// It is in the system's temporary directory, because PostgreSQL's user may not reach the target directory, and the
/// path of a socket must be short.
#[derive(Debug)]
pub(super) struct Home {
    path: PathBuf,
    /// User and group for PostgreSQL, which does not run as root.
    user: Option<(u32, u32)>,
}

impl Home {
    pub(super) fn new() -> Outcome<Self> {
        let user = match id(&["-u"])? {
            0 => Some((id(&["-u", "postgres"])?, id(&["-g", "postgres"])?)),
            _ => None,
        };
        let path = std::env::temp_dir().join(format!("oarlock-patroni-{}", std::process::id()));
        let home = Self { path, user };
        fs::create_dir(&home.path)?;
        fs::set_permissions(&home.path, fs::Permissions::from_mode(0o700))?;
        if let Some((user, group)) = user {
            chown(&home.path, Some(user), Some(group))?;
        }
        Ok(home)
    }

    /// Configures the members for TLS, with their files in `dir`. Returns client files that the databases can read.
    pub(super) fn secure(&self, cluster: &mut Cluster, dir: &Path) -> Outcome<ClientFiles> {
        let files = secure(cluster, dir, &self.path)?;
        if let Some((user, group)) = self.user {
            for file in [&files.ca, &files.cert, &files.key] {
                chown(file, Some(user), Some(group))?;
            }
        }
        Ok(files)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Runs `id`, and returns the user or group id that it prints.
fn id(args: &[&str]) -> Outcome<u32> {
    let output = Command::new("id").args(args).output()?;
    let number = String::from_utf8_lossy(&output.stdout).trim().parse();
    number.map_err(|_| Failure::new(String::from_utf8_lossy(&output.stderr)))
}

/// A database, which cannot outlive its test.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) name: String,
    programs: PatroniPrograms,
    home: PathBuf,
    user: Option<(u32, u32)>,
    config: PathBuf,
    data: PathBuf,
    log: PathBuf,
    port: u16,
    /// The port of Patroni's REST API.
    api_port: u16,
    patroni: Option<Process>,
}

impl Database {
    /// A database that does not run yet. `etcd3` is Patroni's section of this name.
    pub(super) fn new(
        name: &str,
        home: &Home,
        logs: &Path,
        programs: &PatroniPrograms,
        etcd3: &str,
    ) -> Outcome<Self> {
        let this = Self {
            name: name.to_owned(),
            programs: programs.clone(),
            home: home.path.clone(),
            user: home.user,
            config: home.path.join(format!("{name}.yml")),
            data: home.path.join(name),
            log: logs.join(format!("{name}.log")),
            port: free_port()?,
            api_port: free_port()?,
            patroni: None,
        };
        this.configure(etcd3)?;
        Ok(this)
    }

    /// Writes the configuration for the next start.
    pub(super) fn configure(&self, etcd3: &str) -> Outcome {
        Ok(fs::write(&self.config, self.configuration(etcd3))?)
    }

    fn configuration(&self, etcd3: &str) -> String {
        let Self { name, port, api_port, .. } = self;
        let home = self.home.display();
        let (data, programs) = (self.data.display(), self.programs.postgresql.display());
        format!(
            r#"scope: boats
name: {name}
restapi: {{listen: "127.0.0.1:{api_port}", connect_address: "127.0.0.1:{api_port}"}}
etcd3: {{{etcd3}}}
bootstrap:
  dcs:
    ttl: {LOCK_TTL_SECONDS}
    loop_wait: {LOOP_WAIT_SECONDS}
    retry_timeout: 10
    synchronous_mode: true
    postgresql: {{use_pg_rewind: true}}
  initdb: [{{encoding: UTF8}}, {{locale: C}}, data-checksums]
postgresql:
  listen: "127.0.0.1:{port}"
  connect_address: "127.0.0.1:{port}"
  data_dir: "{data}"
  bin_dir: "{programs}"
  pgpass: "{data}.pass"
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}
  pg_hba: [local all all trust, host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
  parameters: {{unix_socket_directories: "{home}", dynamic_shared_memory_type: mmap, shared_buffers: 16MB}}
"#
        )
    }

    /// A command that runs `program` as the user of the databases, with a clean environment.
    fn command(&self, program: &Path) -> Command {
        let mut command = foreign::command(program, &self.home);
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        command
    }

    /// Starts Patroni, which makes the database if there is none, and starts it.
    pub(super) fn start(&mut self) -> Outcome {
        let mut command = self.command(&self.programs.patroni);
        command.arg(&self.config).process_group(0);
        self.patroni = Some(Process::spawn(&self.name, &mut command, &self.log)?);
        Ok(())
    }

    /// Whether Patroni says that its database is `primary`, which includes that it has the lock; or `synchronous`, a
    /// replica that has every acknowledged row.
    pub(super) fn has_role(&self, role: &str) -> bool {
        http_get(self.api_port, &format!("/{role}")).is_ok_and(|answer| answer.status == 200)
    }

    /// Whether it is the primary, and its promotion is complete, which Patroni does not wait for.
    pub(super) fn takes_writes(&self) -> bool {
        self.has_role("primary")
            && self.sql("select pg_is_in_recovery()").is_ok_and(|answer| answer == "f")
    }

    /// Has this database take over from the primary.
    pub(super) fn take_over(&self) -> Outcome {
        let mut command = self.command(&self.programs.patronictl);
        command.arg("-c").arg(&self.config);
        command.args(["switchover", "boats", "--force", "--candidate", &self.name]);
        foreign::run("patronictl", &mut command, &self.log, STEP_TIMEOUT)
    }

    pub(super) fn insert(&self, row: u32) -> Outcome {
        self.sql(&format!("insert into rows values ({row})")).map(drop)
    }

    /// When the database was started, and its timeline, which a promotion changes.
    pub(super) fn history(&self) -> Outcome<String> {
        self.sql(
            "select pg_postmaster_start_time(), left(pg_walfile_name(pg_current_wal_lsn()), 8)",
        )
    }

    /// Runs `statement` with `psql`, and returns the rows without headings.
    pub(super) fn sql(&self, statement: &str) -> Outcome<String> {
        let mut command = self.command(&self.programs.postgresql.join("psql"));
        command.args(["--host=127.0.0.1", &format!("--port={}", self.port), "--username=postgres"]);
        command.args(["--dbname=postgres", "--no-psqlrc", "--no-align", "--tuples-only"]);
        command.args(["--quiet", "--command", statement]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let ended = eventually("an answer", COMMAND_TIMEOUT, || child.try_wait().ok().flatten());
        if ended.is_err() {
            let _ = child.kill();
        }
        let output = child.wait_with_output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        let error = String::from_utf8_lossy(&output.stderr);
        Err(Failure::new(format!("{}: `{statement}`: {} {error}", self.name, output.status)))
    }

    /// `kill -9` of Patroni, its helpers, and the database.
    pub(super) fn kill(&mut self) {
        let postmaster = self.postmaster();
        if let Some(mut patroni) = self.patroni.take() {
            let _ = signal("KILL", &format!("-{}", patroni.id())); // its process group
            patroni.kill();
        }
        if let Some(id) = postmaster {
            let _ = signal("KILL", &id);
        }
    }

    /// Stops Patroni in order, which stops the database.
    pub(super) fn stop(&mut self) -> Outcome {
        let Some(patroni) = &mut self.patroni else { return Ok(()) };
        patroni.terminate()?;
        patroni.wait(STEP_TIMEOUT)?;
        if self.postmaster().is_some() {
            return Err(Failure::new(format!("{} still runs without its Patroni", self.name)));
        }
        Ok(())
    }

    /// The id of the database's first process, which is no child of Patroni, while it runs.
    fn postmaster(&self) -> Option<String> {
        let file = fs::read_to_string(self.data.join("postmaster.pid")).ok()?;
        let id = file.lines().next()?.trim().to_owned();
        let shown = Command::new("ps").args(["-o", "args=", "-p", &id]).output().ok()?;
        // After a crash another process may have this number.
        let is_ours =
            String::from_utf8_lossy(&shown.stdout).contains(&*self.data.to_string_lossy());
        is_ours.then_some(id)
    }

    /// The id of the System V shared memory that a killed database leaves behind: the last word of the file's seventh
    /// line.
    fn shared_memory(&self) -> Option<String> {
        let file = fs::read_to_string(self.data.join("postmaster.pid")).ok()?;
        Some(file.lines().nth(6)?.split_whitespace().nth(1)?.to_owned())
    }
}

impl Drop for Database {
    /// Kills the processes that a failed test has left. The database first gets time to remove its shared memory.
    fn drop(&mut self) {
        if let Some(patroni) = &self.patroni {
            let _ = signal("KILL", &format!("-{}", patroni.id()));
        }
        if let Some(id) = self.postmaster() {
            let _ = signal("QUIT", &id);
            let ended = eventually("its end", COMMAND_TIMEOUT, || {
                self.postmaster().is_none().then_some(())
            });
            if ended.is_err() {
                let _ = signal("KILL", &id);
            }
        }
        if let Some(id) = self.shared_memory() {
            let _ = Command::new("ipcrm").args(["-m", &id]).status();
        }
    }
}

/// Sends a signal to a process, or to a group if its number is negative.
fn signal(name: &str, id: &str) -> Outcome {
    let status =
        Command::new("kill").args(["-s", name, "--", id]).stderr(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(Failure::new(format!("no process {id}"))) }
}
