//! The upgrade of members that speak TLS, and whose CA has expired (C9). They start with `--ignore-ca-limits`, which
//! docs/operate/secure.md, *Replace an invalid CA certificate*, offers until there are new certificates.

use super::Version;
use crate::cluster::{Cluster, START_TIMEOUT};
use crate::server::{Accepts, PeerTls};
use crate::{Failure, Member, Outcome, eventually};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const FLAG: &str = "--ignore-ca-limits";

/// Upgrades two members with their data below `dir`. A write needs both, so it shows that they accept each other.
///
/// # Errors
/// If the new version starts without the flag or changes the data meanwhile, or if the members lose each other.
pub fn upgrade_with_expired_ca(
    dir: &Path,
    from: &Version,
    to: &Version,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    let with_flag = |version: &Version| Version {
        flags: [&version.flags[..], &[FLAG.to_owned()]].concat(),
        ..version.clone()
    };
    let (from, lenient) = (with_flag(from), with_flag(to));

    fs::create_dir_all(dir)?;
    let files = PeerTls { accepts: Accepts::OnlyTls, ..PeerTls::new(dir, "member") };
    let renewed = write_certificates(&files)?;
    let mut cluster = Cluster::prepare(dir, 2, &[], &from.binary)?;
    for member in &mut cluster.members {
        member.flags.peer_tls = Some(files.clone());
        member.flags.initial_cluster = member.flags.initial_cluster.replace("http:", "https:");
        install(member, &from);
    }
    cluster.start_all()?;
    write(&cluster.members[0])?;

    for member in &mut cluster.members {
        expect_refusal(member, to)?;
        install(member, &lenient);
        member.start()?;
        write(member)?;
    }
    say("with an expired CA the new version starts only with --ignore-ca-limits, and says so");

    fs::write(&files.ca, renewed)?;
    for member in &mut cluster.members {
        install(member, to);
        member.start()?;
        write(member)?;
    }
    say("the CA was renewed, and the members run without the flag");
    Ok(())
}

/// Writes an expired CA and a valid certificate from it. Returns the CA's renewed certificate.
fn write_certificates(files: &PeerTls) -> Outcome<String> {
    let (ca_key, key) = (KeyPair::generate()?, KeyPair::generate()?);
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "an old CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let renewed = ca.self_signed(&ca_key)?.pem();
    ca.not_after = date_time_ymd(2001, 1, 1);
    fs::write(&files.ca, ca.self_signed(&ca_key)?.pem())?;
    let member = CertificateParams::new(["127.0.0.1".to_owned()])?;
    fs::write(&files.cert, member.signed_by(&key, &Issuer::new(ca, ca_key))?.pem())?;
    fs::write(&files.key, key.serialize_pem())?;
    Ok(renewed)
}

fn install(member: &mut Member, version: &Version) {
    member.binary.clone_from(&version.binary);
    let timing = ["--heartbeat-interval=20", "--election-timeout=200"].map(str::to_owned);
    member.flags.extra = [&timing, &version.flags[..]].concat();
}

fn write(member: &Member) -> Outcome {
    let client = member.client()?;
    eventually("a write", START_TIMEOUT, || client.put("k", "v").ok()).map(drop)
}

fn expect_refusal(member: &mut Member, version: &Version) -> Outcome {
    member.kill();
    let dir = member.flags.data_dir.clone();
    let before = contents(&dir)?;
    install(member, version);
    let process = member.spawn()?;
    let code = process.wait(START_TIMEOUT)?.code();
    let log = process.log_text();
    let last = log.lines().last().unwrap_or_default();
    if code != Some(64)
        || !["member.pem", "expired on 2001-", FLAG].iter().all(|it| last.contains(it))
    {
        return Err(process.failure("did not exit with file, cause and remedy"));
    }
    if contents(&dir)? != before {
        return Err(Failure::new(format!(
            "a start that was refused has changed {}",
            dir.display()
        )));
    }
    Ok(())
}

/// The length and the time of the last change of each file below `dir`.
fn contents(dir: &Path) -> Outcome<BTreeMap<PathBuf, (u64, std::time::SystemTime)>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        all.insert(entry.path(), (metadata.len(), metadata.modified()?));
        if metadata.is_dir() {
            all.extend(contents(&entry.path())?);
        }
    }
    Ok(all)
}
