//! Looks SRV records up at the name servers, and in the search domains, of `/etc/resolv.conf`.

use std::{net::SocketAddr, time::Duration};

use rsdns::{
    Error,
    clients::{ClientConfig, std::Client},
    message::RCode,
    records::{Class, data::Srv},
};

/// The limits of resolv.conf(5).
const MAX_SERVERS: usize = 3;
const MAX_ATTEMPTS: u32 = 5;
const MAX_TIMEOUT_SECS: u32 = 30;

pub(super) struct Resolver {
    pub(super) servers: Vec<SocketAddr>,
    options: resolv_conf::Config,
}

/// Why the last name server that was asked gave no answer.
#[derive(Debug, thiserror::Error)]
#[error("{server}: {}", describe(cause))]
pub(super) struct LookupError {
    server: SocketAddr,
    cause: Error,
}

/// rsdns leaves the system's reason out of the text of an error.
fn describe(error: &Error) -> String {
    match error {
        Error::IoError(error) => error.to_string(),
        other => other.to_string(),
    }
}

/// `None` for the target ".", which says that there is no such service (RFC 2782).
fn host_and_port(record: &Srv) -> Option<(String, u16)> {
    let host = record.target.as_str().trim_end_matches('.');
    if host.is_empty() { None } else { Some((host.to_owned(), record.port)) }
}

impl Resolver {
    /// Without the file, the name server is on this machine, as in resolv.conf(5).
    pub(super) fn of_system() -> Self {
        Self::new(&std::fs::read("/etc/resolv.conf").unwrap_or_default())
    }

    /// Skips lines that are not understood, as the C library does.
    pub(super) fn new(resolv_conf: &[u8]) -> Self {
        let (options, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let servers = options.get_nameservers_or_local().into_iter().take(MAX_SERVERS);
        Self { servers: servers.map(|ip| SocketAddr::new(ip.into(), 53)).collect(), options }
    }

    /// The hosts and ports of the first spelling of `name` that has records; none if DNS denies all spellings.
    pub(super) fn srv(&self, name: &str) -> Result<Vec<(String, u16)>, LookupError> {
        for name in self.spellings(name) {
            let records = self.ask(&name)?;
            if !records.is_empty() {
                return Ok(records.iter().filter_map(host_and_port).collect());
            }
        }
        Ok(Vec::new())
    }

    /// The name itself and in each search domain, in the order that `ndots` asks for.
    fn spellings(&self, name: &str) -> Vec<String> {
        let domains = self.options.get_last_search_or_domain();
        let domains = domains.filter(|domain| !name.ends_with('.') && *domain != ".");
        let mut names: Vec<_> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let is_first = name.matches('.').count() >= self.options.ndots as usize;
        names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
        names
    }

    fn ask(&self, name: &str) -> Result<Vec<Srv>, LookupError> {
        let timeout = Duration::from_secs(self.options.timeout.clamp(1, MAX_TIMEOUT_SECS).into());
        let rounds = 0..self.options.attempts.clamp(1, MAX_ATTEMPTS);
        let mut failure = None;
        for &server in rounds.flat_map(|_| &self.servers) {
            let client =
                Client::new(ClientConfig::with_nameserver(server).set_query_lifetime(timeout));
            match client.and_then(|mut client| client.query_rrset::<Srv>(name, Class::IN)) {
                Ok(records) => return Ok(records.rdata),
                Err(Error::NoAnswer | Error::BadResponseCode(RCode::NXDOMAIN)) => {
                    return Ok(Vec::new());
                }
                Err(cause) => failure = Some(LookupError { server, cause }),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }
}
