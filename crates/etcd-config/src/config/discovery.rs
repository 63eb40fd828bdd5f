//! `--discovery-srv`: the founders come from SRV records. Source: `GetCluster` in etcd's `client/pkg/srv/srv.go`.
//!
//! etcd leaves out a service whose lookup fails, and a target without an address. Founders could then have different
//! lists, and bootstrap several clusters. Here a failed lookup fails the start, and every target counts.

use super::{
    Config, DEFAULT_CLUSTER,
    addresses::Lookup,
    resolver::Resolver,
    wildcard::{DEFAULT_PEER_URL, Origin},
};
use crate::{
    cli::ServeFlags,
    error::{ConfigError, ErrorKind, invalid},
};

/// The names of the SRV records for members with TLS, and without.
#[derive(Clone, Debug)]
pub struct Discovery {
    secure: String,
    plain: String,
}

impl Discovery {
    /// `None` without `--discovery-srv`.
    pub(super) fn new(flags: &ServeFlags) -> Result<Option<Self>, ConfigError> {
        let domain = &flags.discovery_srv;
        if domain.is_empty() {
            return Ok(None);
        }
        let listed = flags.initial_cluster.as_deref().unwrap_or_default();
        if !listed.is_empty() && listed != DEFAULT_CLUSTER {
            return Err(invalid("--discovery-srv and --initial-cluster exclude each other")
                .help("let either DNS or the list name the founders"));
        }

        let suffix = match flags.discovery_srv_name.as_str() {
            "" => String::new(),
            name => format!("-{name}"),
        };
        let plain = format!("_etcd-server{suffix}._tcp.{domain}");
        if let Err(error) = plain.parse::<rsdns::names::Name>() {
            return Err(invalid(format!("--discovery-srv: {plain:?} is not a DNS name: {error}"))
                .help("give a domain, such as example.com"));
        }
        Ok(Some(Self { secure: format!("_etcd-server-ssl{suffix}._tcp.{domain}"), plain }))
    }

    /// The peer URLs of all founders, sorted.
    fn urls(&self, resolver: &Resolver) -> Result<Vec<String>, ConfigError> {
        let mut urls = Vec::new();
        for (scheme, name) in [("https", &self.secure), ("http", &self.plain)] {
            let targets = resolver.srv(name).map_err(|error| {
                failed(format_args!("cannot look up {name}: {error}"))
                    .help("no cluster was bootstrapped: start again when DNS answers")
            })?;
            urls.extend(targets.iter().map(|(host, port)| format!("{scheme}://{host}:{port}")));
        }
        urls.sort_unstable();
        urls.dedup();
        Ok(urls)
    }
}

/// The records may yet appear, so a service manager should try again.
fn failed(message: std::fmt::Arguments<'_>) -> ConfigError {
    ConfigError::new(ErrorKind::Io, format_args!("--discovery-srv: {message}"))
}

impl Config {
    /// The configuration of a member without data, with the founders that `--discovery-srv` finds. Blocks for as long
    /// as the timeouts in `/etc/resolv.conf` allow, and for the lookup of the targets.
    ///
    /// # Errors
    /// A lookup failed, or no record is this member's.
    pub fn with_discovered_members(&self) -> Result<Self, ConfigError> {
        match &self.discovery {
            Some(discovery) => self.with_founders(discovery, &Resolver::of_system()),
            None => Ok(self.clone()),
        }
    }

    fn with_founders(
        &self,
        discovery: &Discovery,
        resolver: &Resolver,
    ) -> Result<Self, ConfigError> {
        let urls = discovery.urls(resolver)?;
        let Discovery { secure, plain } = discovery;
        if urls.is_empty() {
            return Err(failed(format_args!("neither {secure} nor {plain} has an SRV record"))
                .help("add a record for each founder"));
        }
        let found = urls.join(",");
        log::info!(target: "oarlock_server::discovery", "the SRV records name the members {found}");

        let mut own = at_addresses_of(&self.advertise_peer, &urls);
        if own.is_empty() && self.peer_origin != Origin::Flag {
            own = at_addresses_of(&[DEFAULT_PEER_URL.to_owned()], &urls); // as in a list
        }
        if own.is_empty() {
            let name = &self.name;
            let advertised = self.advertise_peer.join(",");
            return Err(failed(format_args!(
                "cannot find the local member {name:?} in the SRV records: {advertised} is none of {found}"
            ))
            .help("scheme, address and port of a record must be those of --initial-advertise-peer-urls"));
        }

        // Records have no names. Each member publishes its own, and the ids depend only on URLs and token.
        let others = urls.into_iter().filter(|url| !own.contains(url));
        let others = others.map(|url| (url.clone(), vec![url]));
        let initial_cluster = others.chain([(self.name.clone(), own.clone())]).collect();
        Ok(Self { initial_cluster, advertise_peer: own, ..self.clone() })
    }
}

/// The `records` that lead to one of the `advertised` URLs.
fn at_addresses_of(advertised: &[String], records: &[String]) -> Vec<String> {
    let addresses = Lookup::PATIENT.addresses(advertised, records);
    let is_own = |record: &&String| advertised.iter().any(|own| addresses.are_same(own, record));
    records.iter().filter(is_own).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::{
        net::{SocketAddr, UdpSocket},
        thread,
        time::Duration,
    };

    use super::*;

    /// The targets of a name, or the code of an error.
    type Answer = Result<&'static [(&'static str, u16)], u8>;
    const SERVFAIL: u8 = 2;
    const NXDOMAIN: u8 = 3;

    /// The size of a message's header, in bytes.
    const HEADER: usize = 12;
    /// The size of the type and the class that follow a question's name, in bytes.
    const TYPE_AND_CLASS: usize = 4;
    /// The flags of a response to a query that asked for recursion.
    const RESPONSE: u8 = 0x81;
    /// The start of a record: a pointer to the question's name, the type SRV, the class IN, and a TTL of 60 s.
    const SRV_RECORD: [u8; 10] = [0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60];
    const PRIORITY_AND_WEIGHT: &[u8] = &[0; 4];

    fn encoded(name: &str) -> Vec<u8> {
        let labels = name.split('.').chain([""]);
        labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes())).collect()
    }

    /// Runs a name server on loopback (RFC 1035, 4.1), until it has been idle for a while.
    fn name_server(zone: Vec<(&'static str, Answer)>) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        let address = socket.local_addr().expect("bound");

        thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((_, client)) = socket.recv_from(&mut query) {
                let name =
                    query[HEADER..].split_inclusive(|byte| *byte == 0).next().expect("a name");
                let known = zone.iter().find(|(known, _)| encoded(known) == name);
                let answer = known.map_or(Err(NXDOMAIN), |(_, answer)| *answer);
                let (code, targets) = (answer.err().unwrap_or(0), answer.unwrap_or_default());

                let mut reply = query[..HEADER + name.len() + TYPE_AND_CLASS].to_vec();
                reply[2..HEADER].copy_from_slice(&[
                    RESPONSE,
                    code,
                    0,
                    1,
                    0,
                    targets.len() as u8,
                    0,
                    0,
                    0,
                    0,
                ]);
                for (host, port) in targets {
                    let data = [PRIORITY_AND_WEIGHT, &port.to_be_bytes(), &encoded(host)].concat();
                    reply.extend(SRV_RECORD);
                    reply.extend([0, data.len() as u8]);
                    reply.extend(data);
                }
                socket.send_to(&reply, client).expect("sent");
            }
        });
        address
    }

    fn config(line: &str) -> Result<Config, ConfigError> {
        let line =
            format!("oarlock --name m --initial-advertise-peer-urls http://127.0.0.1:1 {line}");
        crate::parse(line.split_whitespace().map(String::from), []).expect(&line).config()
    }

    fn discover(line: &str, servers: &[SocketAddr]) -> Result<Config, ConfigError> {
        let config = config(line)?;
        config.with_listed_urls().expect_err("nothing is bootstrapped without the lookup");
        let mut resolver =
            Resolver::new(b"search other.test svc.test\noptions timeout:5 attempts:1");
        resolver.servers = servers.to_vec();
        config.with_founders(config.discovery.as_ref().expect("given"), &resolver)
    }

    #[test]
    fn the_founders_are_the_targets_of_both_services() {
        let failing = name_server(vec![("_etcd-server-a._tcp.db", Err(SERVFAIL))]);
        let server = name_server(vec![
            ("_etcd-server-a._tcp.db", Ok(&[("b.test", 2), ("localhost", 1), ("b.test", 2)])),
            ("_etcd-server-ssl-a._tcp.db.svc.test", Ok(&[("c.test", 1)])),
        ]);
        let line = "--discovery-srv db --discovery-srv-name a";
        let config = discover(line, &[server]).expect("found");
        assert_eq!(config.other_peer_urls(), ["http://b.test:2", "https://c.test:1"]);
        assert_eq!(config.advertise_peer, ["http://localhost:1"], "as the other founders spell it");
        config.with_listed_urls().expect("listed");
        let config = discover(line, &[failing, server]).expect("the second server answers");
        assert_eq!(config.other_peer_urls(), ["http://b.test:2"]);
    }

    #[test]
    fn a_failed_lookup_bootstraps_nothing() {
        let (plain, secure) = ("_etcd-server._tcp.db", "_etcd-server-ssl._tcp.db");
        let own: Answer = Ok(&[("localhost", 1)]);
        // A socket that is connected to itself hears nobody else, and keeps its port from the name servers.
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let closed = socket.local_addr().expect("bound");
        socket.connect(closed).expect("connected");
        for (server, expected) in [
            (name_server(vec![(plain, own), (secure, Err(SERVFAIL))]), "cannot look up"),
            (closed, "cannot look up"),
            (name_server(vec![(plain, Ok(&[]))]), "has an SRV record"),
            (name_server(vec![(plain, Ok(&[("localhost", 2)]))]), "cannot find the local member"),
            (name_server(vec![(secure, own)]), "cannot find the local member"),
        ] {
            let error =
                discover("--discovery-srv db", &[server]).expect_err("a cluster is bootstrapped");
            assert!(error.message.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn flags_that_cannot_work_are_refused_without_a_lookup() {
        for line in
            ["--discovery-srv db --initial-cluster m=http://a:1", "--discovery-srv http://db"]
        {
            assert_eq!(config(line).expect_err(line).kind, ErrorKind::Invalid);
        }
    }
}
