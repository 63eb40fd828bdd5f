//! The ports of a member: no two listeners have the same, and for port 0 the member advertises what the system chooses.

use std::net::SocketAddr;

use super::{
    Config, ListenUrl,
    urls::{is_secure, with_port},
};
use crate::error::{ConfigError, invalid};

/// Refuses two listeners that cannot both be opened. `flags` has the name of each flag, and its URLs.
pub(super) fn check_distinct(flags: &[(&str, &[ListenUrl])]) -> Result<(), ConfigError> {
    let mut earlier: Vec<(&str, &ListenUrl)> = Vec::new();
    for &(flag, urls) in flags {
        for url in urls {
            let taken = earlier.iter().find(|(other, known)| collide(known, url, *other == flag));
            if let Some((other, known)) = taken {
                let error = format!("{other} has {}, and {flag} has {}", known.url, url.url);
                return Err(invalid(format!("{error}: only one of them can be listened on"))
                    .help("give one of them another port, or leave it out"));
            }
            earlier.push((flag, url));
        }
    }
    Ok(())
}

/// The URLs of one flag share the listener of their address, and there `[::]` leaves IPv4 to an address beside it.
fn collide(one: &ListenUrl, other: &ListenUrl, is_one_flag: bool) -> bool {
    let Some((one, other)) = one.tcp().zip(other.tcp()) else {
        return one.address == other.address && !is_one_flag;
    };
    if one.port() != other.port() || one.port() == 0 {
        return false;
    }
    if one == other {
        return !is_one_flag;
    }

    // The BSDs let a single address stand beside the unspecified one.
    let covers = |wide: SocketAddr, narrow: SocketAddr| {
        let serves_both = wide.is_ipv6() && !is_one_flag;
        wide.ip().is_unspecified() && (wide.is_ipv6() == narrow.is_ipv6() || serves_both)
    };
    cfg!(target_os = "linux") && (covers(one, other) || covers(other, one))
}

impl Config {
    /// Gives the advertised URLs with port 0 the ports that the system has chosen. `peer` and `client` are
    /// `listen_peer` and `listen_client` with their real ports.
    ///
    /// # Errors
    /// A URL is advertised with port 0, and none of its scheme is listened on with port 0.
    pub fn set_bound_ports(
        &mut self,
        peer: Vec<ListenUrl>,
        client: Vec<ListenUrl>,
    ) -> Result<(), ConfigError> {
        // The port is another one after each start, and says nothing about the identity of this member.
        self.claimed_peer.retain(|url| with_port(url, 1) == *url);

        let own = self.initial_cluster.iter_mut().filter(|(name, _)| *name == self.name);
        for urls in own.map(|(_, urls)| urls).chain([&mut self.advertise_peer]) {
            fill_in(urls, &self.listen_peer, &peer)?;
        }
        fill_in(&mut self.advertise_client, &self.listen_client, &client)?;

        self.listen_peer = peer;
        self.listen_client = client;
        Ok(())
    }
}

impl ListenUrl {
    /// This URL with `port` in place of port 0.
    #[must_use]
    pub fn bound_to(&self, port: u16) -> Self {
        let mut bound = Self { url: with_port(&self.url, port), ..self.clone() };
        if let super::ListenAddress::Tcp(address) = &mut bound.address {
            address.set_port(port);
        }
        bound
    }
}

/// Each URL takes the port of the listener that is spelled alike, or else of the first with its scheme.
fn fill_in(
    urls: &mut [String],
    asked: &[ListenUrl],
    bound: &[ListenUrl],
) -> Result<(), ConfigError> {
    for url in urls.iter_mut().filter(|url| with_port(url, 1) != **url) {
        let is_secure = is_secure(url);
        let chosen = asked.iter().zip(bound).filter(|(asked, _)| {
            asked.is_secure == is_secure && asked.tcp().is_some_and(|address| address.port() == 0)
        });
        let address =
            chosen.min_by_key(|(asked, _)| asked.url != *url).and_then(|(_, bound)| bound.tcp());
        let Some(address) = address else {
            return Err(invalid(format!("{url} is advertised, and no such URL is listened on"))
                .help("advertise the port that this member listens on"));
        };
        *url = with_port(url, address.port());
    }
    Ok(())
}
