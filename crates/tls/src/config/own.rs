//! Checks this side's certificates as the other side will (C9).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::constraints::Purpose;
use super::options::Trust;
use super::rules::Verifier;
use super::{Certificate, HandshakeFault, TlsError, Usage, Validity};

const LOG_TARGET: &str = "oarlock_transport::tls::own";

/// What this side is to the other one. See [`Tls::check_own`](super::Tls::check_own).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// It only accepts connections. Its clients may trust other CAs than it does.
    Server,
    /// It accepts and dials connections, and its peers are taken to check certificates as it does.
    Member {
        /// The hosts at which it is dialled with TLS.
        hosts: Vec<String>,
    },
}

/// A certificate with its intermediate ones, and their file.
pub(super) type OwnChain = (PathBuf, Vec<CertificateDer<'static>>);

/// This side's certificates, and its checks for those of others.
#[derive(Clone, Debug)]
pub(super) struct OwnCertificates {
    pub(super) accepting: OwnChain,
    pub(super) dialling: OwnChain,
    pub(super) verifier: Option<Arc<Verifier>>,
}

impl OwnCertificates {
    pub(super) fn certificate(&self) -> Certificate {
        Certificate::new(&self.accepting.1[0])
    }

    /// The lives of this side's certificates, and of those that it trusts.
    pub(super) fn validities(&self, trust: &Trust) -> Vec<Validity> {
        let mut chains = vec![&self.accepting, &self.dialling];
        chains.dedup();

        let mut own = Vec::new();
        let mut validities = Vec::new();
        for (file, chain) in chains {
            own.extend(chain);
            let of = |der| Validity::of(file, &Certificate::new(der), Usage::Own);
            validities.extend(chain.iter().filter_map(of));
        }

        if let (Some(verifier), Trust::Authorities(file)) = (&self.verifier, trust) {
            validities.extend(verifier.trusted().validities(file, &own));
        }
        validities
    }

    /// The reasons for which this side would refuse its own certificates, each with the file.
    pub(super) fn faults(&self, role: &Role) -> Vec<(&Path, HandshakeFault)> {
        let Some(verifier) = &self.verifier else { return Vec::new() };

        let as_server = fault_of(verifier, &self.accepting, Purpose::Server);
        let accepting = match role {
            Role::Server => {
                as_server.filter(|fault| matches!(fault, HandshakeFault::UnfitIssuer { .. }))
            }
            Role::Member { hosts } => as_server.or_else(|| wrong_host(&self.certificate(), hosts)),
        };
        let dialling = match role {
            Role::Server => None,
            Role::Member { hosts } => self.dialling_fault(verifier, hosts),
        };

        let both = [(&*self.accepting.0, accepting), (&*self.dialling.0, dialling)];
        let mut faults: Vec<_> =
            both.into_iter().filter_map(|(path, fault)| Some((path, fault?))).collect();
        faults.dedup();
        faults
    }

    fn dialling_fault(&self, verifier: &Verifier, hosts: &[String]) -> Option<HandshakeFault> {
        if let Some(fault) = fault_of(verifier, &self.dialling, Purpose::Client) {
            return Some(fault);
        }

        // A dialler needs to name only one of its hosts (C1).
        let dialler = Certificate::new(&self.dialling.1[0]);
        let is_named = hosts.iter().any(|host| dialler.is_for_host(host));
        if is_named { None } else { wrong_host(&dialler, hosts) }
    }
}

fn fault_of(
    verifier: &Verifier,
    (_, chain): &OwnChain,
    purpose: Purpose,
) -> Option<HandshakeFault> {
    let verified = verifier.verify(&chain[0], &chain[1..], purpose, UnixTime::now());
    verified.err().map(|error| HandshakeFault::from(&error))
}

fn wrong_host(certificate: &Certificate, hosts: &[String]) -> Option<HandshakeFault> {
    let expected = hosts.iter().find(|host| !certificate.is_for_host(host))?.clone();
    Some(HandshakeFault::WrongHost { expected, hosts: certificate.hosts_in_words() })
}

/// The error for a fault that prevents a start: one that an earlier release may have overlooked, so that an upgrade
/// would cut a working member off. With any other fault it starts as before, since its peers may trust other CAs.
pub(super) fn refusal(path: &Path, fault: &HandshakeFault, refuses_all: bool) -> Option<TlsError> {
    let prevents_start = refuses_all
        || matches!(fault, HandshakeFault::UnfitIssuer { .. } | HandshakeFault::Revoked);
    prevents_start.then(|| TlsError::Refused { path: path.into(), fault: fault.clone() })
}

pub(super) fn warn(faults: &[(&Path, HandshakeFault)]) {
    for (path, fault) in faults {
        let path = path.display();
        log::warn!(
            target: LOG_TARGET,
            "{path}: peers that check as this member does will refuse it, because {fault}"
        );
    }
}
