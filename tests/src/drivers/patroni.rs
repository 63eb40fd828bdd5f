//! PostgreSQL under Patroni, whose leader lock and configuration are in `oarlock`: two databases and three members.
//!
//! 1. The databases come up, and switch over.
//! 2. The leader of the members is killed. Then every member gets another version, one after the other. The databases
//!    must not notice: the primary stays, and takes every write.
//! 3. Users are enabled, and Patroni is restarted with a user and a password. The leader of the members is killed
//!    again, which the databases must not notice.
//! 4. The primary is killed, with its Patroni. The other database takes over, and the former primary follows it.
//!
//! With [`Connections::Tls`], members and databases use TLS, and each has a certificate.
//!
//! The databases replicate synchronously, so every acknowledged row must be there in the end, on both.

mod database;

use crate::certificates::ClientFiles;
use crate::drivers::foreign::find;
use crate::{
    Administrator, Cluster, Credentials, Failure, KeyRange, Member, Outcome, Scratch, Version,
    eventually,
};
use database::{Database, Home};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Where Patroni and PostgreSQL are.
#[derive(Clone, Debug)]
pub struct PatroniPrograms {
    /// `patroni`.
    pub patroni: PathBuf,
    /// `patronictl`.
    pub patronictl: PathBuf,
    /// The directory of `postgres`, `initdb` and `psql`.
    pub postgresql: PathBuf,
}

impl PatroniPrograms {
    /// Finds the programs on the `PATH`. For PostgreSQL it prefers the latest version in Debian's directory.
    ///
    /// # Errors
    /// The name of a program that is not installed.
    pub fn find() -> Result<Self, &'static str> {
        let on_path = || Some(find("pg_controldata").ok()?.parent()?.to_owned());
        let postgresql = latest(Path::new("/usr/lib/postgresql")).or_else(on_path);
        Ok(Self {
            patroni: find("patroni")?,
            patronictl: find("patronictl")?,
            postgresql: postgresql.ok_or("postgresql")?,
        })
    }
}

/// The directory of programs of the latest version below `versions`.
fn latest(versions: &Path) -> Option<PathBuf> {
    let all = fs::read_dir(versions).ok()?.flatten().map(|entry| entry.path());
    let numbered =
        all.filter_map(|dir| Some((dir.file_name()?.to_str()?.parse::<u32>().ok()?, dir)));
    let programs = numbered.map(|(version, dir)| (version, dir.join("bin")));
    programs.filter(|(_, bin)| bin.join("postgres").is_file()).max().map(|(_, bin)| bin)
}

/// How long the lock of a primary lasts without renewal, in seconds: Patroni's `ttl`. Its default; a busy machine needs
/// it.
const LOCK_TTL_SECONDS: u64 = 30;
/// Seconds between two looks of Patroni at its lock: `loop_wait`.
const LOOP_WAIT_SECONDS: u64 = 2;

/// How long a step may take: a lock that runs out, and a database that starts, on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);

/// Patroni's user, and the keys that it may read and write: those of its `namespace` and `scope`.
const USER: &str = "patroni";
const KEYS: &str = "/service/boats/";

struct FailoverTest<'a> {
    cluster: Cluster,
    databases: [Database; 2],
    /// The database that takes writes.
    primary: usize,
    /// Rows that were acknowledged: the numbers from 1 to this one.
    rows: u32,
    say: &'a mut dyn FnMut(&str),
}

/// How the members are connected with one another, and the databases with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// By HTTP.
    Plain,
    /// By TLS, and both sides show a certificate.
    Tls,
}

/// Runs the steps of this module, with the logs in `scratch`. The members are upgraded from `from` to `to`.
///
/// # Errors
/// If a step times out or a check fails.
pub fn patroni(
    scratch: &Scratch,
    programs: &PatroniPrograms,
    from: &Version,
    to: &Version,
    connections: Connections,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    let flags: Vec<&str> = from.flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::prepare(scratch.path(), 3, &flags, &from.binary)?;
    let home = Home::new()?;
    let files = match connections {
        Connections::Plain => None,
        Connections::Tls => Some(home.secure(&mut cluster, scratch.path())?),
    };
    cluster.start_all()?;
    let etcd3 = etcd3(&cluster, files.as_ref());
    let database = |name| Database::new(name, &home, scratch.path(), programs, &etcd3);
    let databases = [database("pg1")?, database("pg2")?];
    let mut test = FailoverTest { cluster, databases, primary: 0, rows: 0, say };
    test.run(to, &etcd3)?;
    test.databases.iter_mut().try_for_each(Database::stop)
}

/// Patroni's section `etcd3`.
fn etcd3(cluster: &Cluster, files: Option<&ClientFiles>) -> String {
    let urls = cluster.members.iter().map(|Member { flags, .. }| {
        flags.secure_client_url().unwrap_or_else(|| flags.client_url())
    });
    let hosts: Vec<_> = urls.filter_map(|url| Some(url.split_once("://")?.1.to_owned())).collect();
    let hosts = format!("hosts: \"{}\"", hosts.join(", "));
    let Some(ClientFiles { ca, cert, key }) = files else { return hosts };
    let (ca, cert, key) = (ca.display(), cert.display(), key.display());
    format!(r#"{hosts}, protocol: https, cacert: "{ca}", cert: "{cert}", key: "{key}""#)
}

impl FailoverTest<'_> {
    fn run(&mut self, to: &Version, etcd3: &str) -> Outcome {
        self.start_databases()?;
        self.databases[self.primary].sql("create table rows (number int primary key)")?;
        self.write()?;
        (self.say)("two databases are up, and replicate");

        let next = 1 - self.primary;
        self.databases[next].take_over()?;
        self.primary = next;
        self.wait_for_roles()?;
        self.write()?;
        (self.say)("they have switched over");

        self.kill_leader()?;
        (self.say)("the leader of the members was killed, and the primary stayed");

        let before = levels(&self.cluster)?;
        self.expect_same_primary(|cluster| {
            cluster.members.iter_mut().try_for_each(|member| upgrade(member, to))
        })?;
        let after = levels(&self.cluster)?;
        (self.say)(&format!(
            "the members were upgraded from level {before} to {after}, and the primary stayed"
        ));

        self.enable_users(etcd3)?;
        (self.say)("users are enabled, and the databases are up with a user and a password");
        self.kill_leader()?;
        (self.say)("the leader of the members was killed again, and the primary stayed");

        self.databases[self.primary].kill();
        self.primary = 1 - self.primary;
        let primary = &self.databases[self.primary];
        eventually("the other database to take over", STEP_TIMEOUT, || {
            primary.takes_writes().then_some(())
        })?;
        self.write()?;
        (self.say)("the primary was killed, and the other database has taken over");

        self.databases[1 - self.primary].start()?;
        self.wait_for_roles()?;
        self.write()?;
        (self.say)("the former primary follows it");
        let all = self.rows.to_string();
        eventually("every acknowledged row in both databases", STEP_TIMEOUT, || {
            let has_all = |database: &Database| {
                database.sql("select count(*) from rows").is_ok_and(|found| found == all)
            };
            self.databases.iter().all(has_all).then_some(())
        })?;
        (self.say)(&format!("both have all {} acknowledged rows", self.rows));
        Ok(())
    }

    fn start_databases(&mut self) -> Outcome {
        self.databases.iter_mut().try_for_each(Database::start)?;
        self.primary = eventually("a primary", STEP_TIMEOUT, || {
            self.databases.iter().position(|database| database.has_role("primary"))
        })?;
        self.wait_for_roles()
    }

    /// Enables users while the databases are stopped, and adds Patroni's user to its section `etcd3`.
    fn enable_users(&mut self, etcd3: &str) -> Outcome {
        let Credentials { name, password } = Credentials::of(USER);
        // Without `use_proxies`, Patroni 3.0 lists the members before it logs in, which etcd 3.5.30 refuses too.
        let etcd3 = format!("{etcd3}, username: {name}, password: {password}, use_proxies: true");
        for at in [1 - self.primary, self.primary] {
            self.databases[at].stop()?;
            self.databases[at].configure(&etcd3)?;
        }
        Administrator::enable(&mut self.cluster, &[(USER, &[KeyRange::prefix(KEYS)])])?;
        self.start_databases()?;
        self.write()
    }

    /// Kills the leader of the members, which the databases must not notice, and starts it again.
    fn kill_leader(&mut self) -> Outcome {
        let leader = self.cluster.leader(STEP_TIMEOUT)?;
        self.expect_same_primary(|cluster| {
            cluster.members[leader].kill();
            Ok(())
        })?;
        self.cluster.members[leader].start()
    }

    /// Waits until the primary has the lock, and the other database replicates synchronously.
    fn wait_for_roles(&self) -> Outcome {
        let (primary, other) = (&self.databases[self.primary], &self.databases[1 - self.primary]);
        eventually("a primary and a synchronous replica", STEP_TIMEOUT, || {
            (primary.takes_writes() && other.has_role("synchronous")).then_some(())
        })
    }

    fn write(&mut self) -> Outcome {
        self.rows += 1;
        self.databases[self.primary].insert(self.rows)
    }

    /// Runs `act` on the members, and then waits long enough for a lock to expire unless it is renewed. Meanwhile the
    /// primary must take every write, and in the end it must be the same process on the same timeline.
    fn expect_same_primary(&mut self, act: impl FnOnce(&mut Cluster) -> Outcome) -> Outcome {
        let Self { cluster, databases, primary, rows, .. } = self;
        let primary = &databases[*primary];
        let before = primary.history()?;

        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            let writer = scope.spawn(|| -> Outcome {
                while !done.load(Ordering::Relaxed) {
                    *rows += 1;
                    primary.insert(*rows)?;
                    thread::sleep(Duration::from_millis(200));
                }
                Ok(())
            });

            let acted = act(cluster);
            let until = Instant::now() + Duration::from_secs(LOCK_TTL_SECONDS + LOOP_WAIT_SECONDS);
            while acted.is_ok() && !writer.is_finished() && Instant::now() < until {
                thread::sleep(Duration::from_millis(100));
            }

            done.store(true, Ordering::Relaxed);
            let written =
                writer.join().unwrap_or_else(|_| Err(Failure::new("the writer panicked")));
            acted.and(written)
        })?;

        let after = primary.history()?;
        if before == after && primary.has_role("primary") {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{} had start and timeline {before}, and has {after}",
            primary.name
        )))
    }
}

/// Stops a member in order, and starts it with another version.
fn upgrade(member: &mut Member, to: &Version) -> Outcome {
    member.stop(STEP_TIMEOUT)?;
    member.binary.clone_from(&to.binary);
    member.flags.extra.clone_from(&to.flags);
    member.start()
}

/// The levels that the first member is at.
fn levels(cluster: &Cluster) -> Outcome<String> {
    let metric = |name| cluster.members[0].metric(name);
    Ok(format!("{}.{}", metric("oarlock_library_level")?, metric("oarlock_machine_level")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_postgresql_is_taken() {
        let scratch = Scratch::new("postgresql").expect("a directory");
        for (version, program) in [("9", "postgres"), ("15", "postgres"), ("16", "psql")] {
            let bin = scratch.path().join(version).join("bin");
            fs::create_dir_all(&bin).expect("writable");
            fs::write(bin.join(program), "").expect("writable");
        }
        assert_eq!(latest(scratch.path()), Some(scratch.path().join("15/bin")));
        assert_eq!(latest(&scratch.path().join("16")), None);
    }
}
