//! `oarlock snapshot save`: streams a backup from a member into a file.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use oarlock_etcd_config::{SaveFlags, data_files::is_at};
use oarlock_etcd_proto::etcdserverpb::{
    AuthenticateRequest, SnapshotRequest, auth_client::AuthClient,
    maintenance_client::MaintenanceClient,
};
use oarlock_kv::{auth::AuthError, backup};
use ring::digest;
use tonic::{
    Code, Request, Status,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};

use super::{BackupFile, secure};
use crate::{
    exit::{Failure, Kind},
    tools::{
        print,
        progress::{self, Measure},
    },
};

/// How long the connection may take.
const CONNECT: Duration = Duration::from_secs(5);
/// Bytes of the checksum at the end, a SHA-256 of all before it.
const CHECKSUM: usize = 32;
/// How often the command logs in again, because a change of users or roles has ended its token.
const REPEATED_LOGINS: usize = 3;
/// The advice if a call fails before any byte of the backup.
const AT_FIRST: &str = "make sure that --endpoints is a client URL of the member and not a peer URL; then save it \
    again";

/// The advice if the member has no leader that could confirm its state.
const NO_LEADER: &str = "save from a member that reaches the majority. If that is lost, add --without-leader, and the \
    backup may lack acknowledged writes; or stop the member, and run `oarlock snapshot export`";

/// Saves a backup of a member's state.
///
/// # Errors
/// The member does not answer, breaks off, or sends what is no backup; or the file cannot be written, or holds a backup
/// with a higher revision. A file that was there before is then unchanged.
pub(crate) fn save(flags: &SaveFlags) -> Result<(), Failure> {
    let url = url(flags)?;
    let part = Part::create(&flags.file)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Kind::Internal, error))?;
    let version = runtime.block_on(fetch_in_time(&url, flags, &part))?;
    check_replaceable(&flags.file, &part.path)?;
    part.finish(&flags.file)?;

    print(&format!("Snapshot saved at {}\n", flags.file.display()))?;
    if !version.is_empty() {
        print(&format!("Server version {version}\n"))?;
    }
    Ok(())
}

/// Refuses to replace an intact backup at `target` by the one at `new` if that has a lower revision (D10).
fn check_replaceable(target: &Path, new: &Path) -> Result<(), Failure> {
    let (Ok(old), Ok(new)) = (BackupFile::open(target), BackupFile::open(new)) else {
        return Ok(());
    };
    let (Ok(old_revision), Ok(new_revision)) = (backup::revision(&old), backup::revision(&new))
    else {
        return Ok(());
    };
    if old_revision <= new_revision || backup::status(&old).is_err() {
        return Ok(());
    }

    let error = format!(
        "{} holds a backup at revision {old_revision}, and the member is only at revision {new_revision}",
        target.display()
    );
    let help = "the file is unchanged, since the member may have lost its data, or belong to another cluster. To save \
                its state, choose another name";
    Err(Failure::new(Kind::Usage, error).at(target, None).help(help))
}

/// The one URL to connect to. As for `etcdctl`, the scheme can be left out, and is `https` if there are certificates.
fn url(flags: &SaveFlags) -> Result<String, Failure> {
    let endpoints = &flags.endpoints;
    let mut named = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
    let (Some(one), None) = (named.next(), named.next()) else {
        let error = format!("--endpoints {endpoints:?} does not name exactly one member");
        let help = "choose one: a backup is of the state of a single member";
        return Err(Failure::new(Kind::Usage, error).help(help));
    };

    let has_certificates =
        [&flags.cacert, &flags.cert, &flags.key].into_iter().any(Option::is_some);
    let scheme = if has_certificates { "https" } else { "http" };
    let has_scheme = one.contains("://") || one.starts_with("unix:") || one.starts_with("unixs:");
    Ok(if has_scheme { one.to_owned() } else { format!("{scheme}://{one}") })
}

async fn connect(url: &str, flags: &SaveFlags) -> Result<Channel, Failure> {
    let file = url.strip_prefix("unixs:").map(|rest| rest.strip_prefix("//").unwrap_or(rest));
    let tls_host = if file.is_some() { Some("localhost") } else { url.strip_prefix("https://") };
    let connected = match tls_host {
        Some(host) => {
            let connector = secure::dialler(flags, file)?;
            // With `https` in the URL, tonic would use its own TLS.
            endpoint(format!("http://{host}"), url)?.connect_with_connector(connector).await
        }
        None => endpoint(url.to_owned(), url)?.connect().await,
    };
    connected.map_err(|error| cannot_connect(url, &error))
}

/// The endpoint at `uri`. A failure names the `url` that was given.
fn endpoint(uri: String, url: &str) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(uri).map_err(|error| cannot_connect(url, &error))?;
    Ok(endpoint.connect_timeout(CONNECT))
}

fn cannot_connect(url: &str, error: &tonic::transport::Error) -> Failure {
    Failure::from_error(Kind::Io, error)
        .context(format_args!("cannot connect to {url}"))
        .help("give the client URL of a running member as --endpoints")
}

/// The token for the user of the flags. `None` if they name none, or the member's users are not enabled.
async fn log_in(
    url: &str,
    flags: &SaveFlags,
    channel: Channel,
) -> Result<Option<AsciiMetadataValue>, Failure> {
    let Some((name, password)) = flags.credentials() else { return Ok(None) };
    let Some(password) = password else {
        let help = "set ETCDCTL_PASSWORD, or give --password or --user NAME:PASSWORD";
        return Err(Failure::new(Kind::Usage, "the password of --user is missing").help(help));
    };

    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let token = match AuthClient::new(channel).authenticate(request).await {
        Ok(answer) => answer.into_inner().token,
        Err(status) if status.message() == AuthError::NotEnabled.to_string() => return Ok(None),
        Err(status) => return Err(refused(url, &status, AT_FIRST)),
    };

    let mut token = AsciiMetadataValue::try_from(token).map_err(|_| {
        Failure::new(Kind::Io, format_args!("{url} has sent a token that is not text"))
    })?;
    token.set_sensitive(true);
    Ok(Some(token))
}

/// The failure of a call. `help` is the advice unless the credentials are at fault.
fn refused(url: &str, status: &Status, help: &'static str) -> Failure {
    let is_denied = match status.code() {
        // The request for a backup has no arguments, so `InvalidArgument` is about credentials too.
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => true,
        _ => status.message().starts_with("auth: "), // etcd 3.5 gives these no code
    };
    let (kind, help) = if status.message() == AuthError::OldRevision.to_string() {
        (Kind::Io, "users or roles have changed after each login: save it again")
    } else if is_denied {
        (Kind::Usage, "give a user with the role root as --user, and its password")
    } else if status.message().contains("no leader") {
        (Kind::Io, NO_LEADER)
    } else if status.code() == Code::FailedPrecondition {
        (Kind::Io, "do as the member says, or save from another one")
    } else {
        (Kind::Io, help)
    };
    let failure = Failure::new(kind, format!("{:?}: {}", status.code(), status.message()));
    failure.context(format_args!("{url} has sent no complete backup")).help(help)
}

/// As [`fetch_with_logins`], within `--command-timeout`.
async fn fetch_in_time(url: &str, flags: &SaveFlags, part: &Part) -> Result<String, Failure> {
    let fetched = fetch_with_logins(url, flags, part);
    let Some(limit) = flags.command_timeout else { return fetched.await };
    tokio::time::timeout(limit, fetched).await.unwrap_or_else(|_| {
        let error = format_args!("{url} has not sent the whole backup within {limit:?}");
        Err(Failure::new(Kind::Io, error).help("give it more --command-timeout, or none"))
    })
}

/// As [`fetch`], which it repeats if a change of users or roles has ended the token before the first byte.
async fn fetch_with_logins(url: &str, flags: &SaveFlags, part: &Part) -> Result<String, Failure> {
    let outdated = AuthError::OldRevision.to_string();
    for _ in 0..REPEATED_LOGINS {
        match fetch(url, flags, part).await {
            Err(failure) if failure.text().ends_with(&outdated) && part.is_empty() => {}
            fetched => return fetched,
        }
    }
    fetch(url, flags, part).await
}

/// Writes what the member sends to `part`, and returns the version that it names.
async fn fetch(url: &str, flags: &SaveFlags, part: &Part) -> Result<String, Failure> {
    let channel = connect(url, flags).await?;
    let mut request = Request::new(SnapshotRequest {});
    if !flags.without_leader {
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
    }
    if let Some(token) = log_in(url, flags, channel.clone()).await? {
        request.metadata_mut().insert("token", token);
    }

    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
    let bar = progress::show("saving the backup", Measure::ShareOf(u64::MAX));
    let parts = client.snapshot(request).await;
    let mut parts = parts.map_err(|status| refused(url, &status, AT_FIRST))?.into_inner();

    let mut version = String::new();
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut tail = Vec::new();
    let mut len = 0;
    while let Some(next) =
        parts.message().await.map_err(|status| refused(url, &status, "save it again"))?
    {
        part.write(&next.blob)?;
        len += next.blob.len() as u64;

        // The last bytes may be the checksum, which is not part of what it covers.
        tail.extend_from_slice(&next.blob);
        let covered = tail.len().saturating_sub(CHECKSUM);
        hash.update(&tail[..covered]);
        tail.drain(..covered);

        if !next.version.is_empty() {
            version = next.version;
        }
        bar.set_length(next.remaining_bytes.saturating_add(len));
        bar.set_position(len);
    }

    if hash.finish().as_ref() != tail {
        let error = format!("{url} has sent {len} bytes whose checksum does not match");
        return Err(Failure::new(Kind::Io, error).help("save the backup again"));
    }
    Ok(version)
}

/// An incomplete backup: a file beside the target, which only its owner can read. It is removed unless it is finished.
///
/// The file is locked, because a second writer would damage it, even after the rename.
pub(super) struct Part {
    pub(super) file: File,
    path: PathBuf,
}

impl Part {
    pub(super) fn create(target: &Path) -> Result<Self, Failure> {
        if fs::metadata(target).is_ok_and(|found| !found.is_file()) {
            let error =
                format!("{} is no regular file, and the backup would replace it", target.display());
            let help = "give the name of a file, which is written beside it first and then renamed";
            return Err(Failure::new(Kind::Usage, error).at(target, None).help(help));
        }

        let path = PathBuf::from(format!("{}.part", target.display()));
        let failed = |error| cannot("create", &path, error);
        let in_use = || {
            let error = format!("another process is saving a backup to {}", target.display());
            let help = "wait until it has ended, or give another file";
            Failure::new(Kind::InUse, error).at(&path, None).help(help)
        };

        // Others may be able to read a file that was left here, whatever its mode becomes.
        if let Ok(left) = fs::symlink_metadata(&path) {
            let file = if left.is_file() { File::open(&path).ok() } else { None };
            if file.as_ref().is_some_and(|file| !lock(file, &path)) {
                return Err(in_use());
            }
            fs::remove_file(&path).map_err(failed)?;
        }

        let mut options = OpenOptions::new();
        match options.read(true).write(true).create_new(true).mode(0o600).open(&path) {
            Ok(file) if lock(&file, &path) => Ok(Self { file, path }),
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(failed(error)),
            _ => Err(in_use()),
        }
    }

    fn is_empty(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.len() == 0)
    }

    fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        (&self.file).write_all(bytes).map_err(|error| cannot("write", &self.path, error))
    }

    /// Gives the file its name once it is durable.
    pub(super) fn finish(self, target: &Path) -> Result<(), Failure> {
        self.file.sync_all().map_err(|error| cannot("sync", &self.path, error))?;
        fs::rename(&self.path, target).map_err(|error| cannot("replace", target, error))?;
        let dir = target.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.unwrap_or(Path::new("."));
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| cannot("sync", dir, error))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // After the rename, another process may have created a new file at this path.
        if is_at(&self.file, &self.path) {
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Locks `file`. Returns whether no other process holds it, or has renamed or removed it since it was opened at `path`.
fn lock(file: &File, path: &Path) -> bool {
    // Any other error means that the file system has no locks.
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    !is_locked && is_at(file, path)
}

fn cannot(what: &str, path: &Path, error: io::Error) -> Failure {
    let usual = "give a file in a directory that has room and that you may write to";
    let help = oarlock_etcd_config::file_advice(&error, usual);
    Failure::new(Kind::Io, error)
        .context(format_args!("cannot {what} {}", path.display()))
        .at(path, None)
        .help(help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let [socket, link] = ["socket", "link"].map(|name| dir.path().join(name));
        drop(std::os::unix::net::UnixListener::bind(&socket).expect("a socket"));
        std::os::unix::fs::symlink(&socket, &link).expect("a link");

        for target in [&socket, &link] {
            let refusal = Part::create(target).err().expect("refused");
            assert!(refusal.text().contains("no regular file"), "{}", refusal.text());
        }
    }

    /// Two jobs that save to the same file would otherwise write into each other's backup, and both report success.
    #[test]
    fn one_process_at_a_time_saves_to_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let target = dir.path().join("backup.db");
        let first = Part::create(&target).expect("a new file");
        first.write(b"first").expect("room");
        assert!(Part::create(&target).is_err(), "a second one writes to the same file");
        first.finish(&target).expect("the same directory");
        assert_eq!(fs::read(&target).expect("it has its name"), b"first");

        let second = Part::create(&target).expect("the first has ended");
        second.write(b"2").expect("room");
        drop(second);
        assert_eq!(fs::read(&target).expect("unchanged"), b"first", "the second was not finished");
        assert_eq!(fs::read_dir(dir.path()).expect("there").count(), 1, "a part is left");
    }

    #[test]
    fn a_file_or_link_that_was_left_gets_no_byte_of_the_backup() {
        use std::os::unix::fs::{PermissionsExt, symlink};

        let dir = tempfile::tempdir().expect("a directory");
        let [target, part, public] =
            ["backup.db", "backup.db.part", "public"].map(|name| dir.path().join(name));
        fs::write(&public, "old").expect("room");
        fs::set_permissions(&public, fs::Permissions::from_mode(0o666)).expect("its owner");

        for leave in [fs::hard_link::<&Path, &Path>, symlink] {
            leave(&public, &part).expect("a link");
            let backup = Part::create(&target).expect("nobody holds it");
            backup.write(b"secret").expect("room");
            backup.finish(&target).expect("the same directory");

            let mode = fs::symlink_metadata(&target).expect("saved").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "D8");
            assert_eq!(fs::read(&public).expect("there"), b"old", "D8");
        }
    }
}
