//! A listener on `0.0.0.0` beside the default advertised URL: the member advertises the machine's address.
//!
//! Source: `UpdateDefaultClusterFromName` in etcd's `server/embed/config.go`.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, UdpSocket},
};

use oarlock_membership::{Member, UrlParts, member_id};

use super::{Config, ListenUrl};

pub(super) const DEFAULT_PEER_URL: &str = "http://localhost:2380";
pub(super) const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";

/// An address in each of the networks that RFC 5737 reserves for documentation.
const UNASSIGNED: [[u8; 4]; 3] = [[192, 0, 2, 77], [198, 51, 100, 77], [203, 0, 113, 77]];

/// Where a member's advertised URLs come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The flag has them, or its default.
    Flag,
    /// The flag has its default beside a listener on `0.0.0.0`. The machine has this address, if it has a default
    /// route.
    Wildcard(Option<Ipv4Addr>),
}

impl Origin {
    /// Calls `address` only if that is needed. As in etcd, it does not matter whether the `default` is spelled out.
    pub(super) fn of(
        advertised: &[String],
        default: &str,
        listen: &[ListenUrl],
        address: fn() -> Option<Ipv4Addr>,
    ) -> Self {
        if advertised == [default] && wildcard(listen).is_some() {
            Self::Wildcard(address())
        } else {
            Self::Flag
        }
    }

    /// The URLs that replace the default. As in etcd, the scheme stays `http`.
    pub(super) fn derived(self, listen: &[ListenUrl]) -> Option<Vec<String>> {
        let Self::Wildcard(Some(address)) = self else { return None };
        let (_, port) = wildcard(listen)?;
        Some(vec![format!("http://{address}:{port}")])
    }
}

/// The listener on `0.0.0.0` and its port. etcd sorts the listeners, and looks only at the first.
fn wildcard(listen: &[ListenUrl]) -> Option<(&ListenUrl, u16)> {
    let first = listen.iter().min_by_key(|listen| &listen.url)?;
    let address = first.tcp().filter(|address| address.ip() == Ipv4Addr::UNSPECIFIED)?;
    // A URL with `http` does not get the port that the system chooses for `https`.
    let can_be_named = !first.is_secure || address.port() != 0;
    can_be_named.then_some((first, address.port()))
}

/// The source address of the default route for IPv4.
///
/// Connecting a UDP socket sends nothing, and only makes the kernel choose a route. Unlike netlink, that works on every
/// Unix. A laboratory may use one of the reserved networks, so two of them have to agree.
pub(super) fn default_route_address() -> Option<Ipv4Addr> {
    let sources: Vec<_> = UNASSIGNED.into_iter().filter_map(source_towards).collect();
    let is_repeated = |source: &&Ipv4Addr| sources.iter().filter(|it| it == source).count() > 1;
    sources.iter().find(is_repeated).copied()
}

fn source_towards(destination: [u8; 4]) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::from(destination), 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(source) if !source.is_loopback() && !source.is_unspecified() => Some(source),
        _ => None,
    }
}

fn is_of_this_machine(address: IpAddr) -> bool {
    !UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

impl Config {
    /// The peer URLs of the flag, also if a derived one has replaced them.
    pub fn given_peer_urls(&self) -> Vec<String> {
        self.default_peer_urls().unwrap_or_else(|| self.advertise_peer.clone())
    }

    /// The default peer URLs, if a derived one replaces them whenever the machine has a default route.
    pub fn default_peer_urls(&self) -> Option<Vec<String>> {
        (self.peer_origin != Origin::Flag).then(|| vec![DEFAULT_PEER_URL.to_owned()])
    }

    /// Logs what has become of the default advertised URLs.
    pub fn log_derived_urls(&self) {
        for (flag, origin, listen, advertised) in [
            (
                "--initial-advertise-peer-urls",
                self.peer_origin,
                &self.listen_peer,
                &self.advertise_peer,
            ),
            (
                "--advertise-client-urls",
                self.client_origin,
                &self.listen_client,
                &self.advertise_client,
            ),
        ] {
            let urls = advertised.join(",");
            if origin == Origin::Wildcard(None) {
                log::warn!(
                    target: "oarlock_server::urls",
                    "{flag} stays {urls} beside a listener on 0.0.0.0, because no default route for IPv4 was \
                     found: if other machines are to connect, give that flag an address that they reach"
                );
            } else if origin.derived(listen).as_ref() == Some(advertised) {
                log::info!(
                    target: "oarlock_server::urls",
                    "detected default host for advertise: {flag} becomes {urls} beside a listener on 0.0.0.0"
                );
            }
        }
    }

    /// The warning for a member that listens for other machines, while its cluster has recorded it as `own` with a
    /// URL that they cannot dial.
    pub fn undialable_warning(&self, own: &Member) -> Option<String> {
        self.undialable_warning_by(own, is_of_this_machine)
    }

    fn undialable_warning_by(&self, own: &Member, is_local: fn(IpAddr) -> bool) -> Option<String> {
        let Origin::Wildcard(address) = self.peer_origin else { return None };
        let (listener, port) = wildcard(&self.listen_peer)?;

        // After `member update`, a proxy or a translation of addresses may lead here.
        let is_derived = member_id(&own.peer_urls, &self.token, None) == own.id;
        let needs_tls = self.listen_peer.iter().all(|listen| listen.is_secure);
        let is_undialable = |url: &String| {
            let Some(parts) = UrlParts::of(url) else { return false };
            let has_moved = parts.address().is_some_and(|recorded| {
                !is_local(recorded) || !self.listens_for_peers_at(recorded, &parts)
            });
            let lacks_tls = needs_tls && !parts.is_secure();
            parts.host() == "localhost" || (is_derived && (has_moved || lacks_tls))
        };
        if !own.peer_urls.iter().all(is_undialable) {
            return None;
        }

        let scheme = if listener.is_secure { "https" } else { "http" };
        let host = address.map_or_else(|| "ADDRESS".to_owned(), |address| address.to_string());
        let flag = if self.claimed_peer.is_empty() {
            ""
        } else {
            ", and give that URL to --initial-advertise-peer-urls"
        };
        Some(format!(
            "this member listens for peers on 0.0.0.0, but its cluster has recorded {}, which other machines cannot \
             dial. Before you add a member on another machine, run `etcdctl member update {:x} \
             --peer-urls={scheme}://{host}:{port}`{flag}",
            own.peer_urls.join(","),
            own.id
        ))
    }

    /// Whether a listener for peers has the scheme and the port of `url`, whose host is the local `address`.
    fn listens_for_peers_at(&self, address: IpAddr, url: &UrlParts<'_>) -> bool {
        let with_scheme = self.listen_peer.iter().filter(|it| it.is_secure == url.is_secure());
        with_scheme.filter_map(ListenUrl::tcp).any(|bound| {
            Some(bound.port()) == url.port()
                && (bound.ip().is_unspecified() || bound.ip() == address)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cli;

    const WIDE: &str = "--listen-peer-urls http://0.0.0.0:7";

    fn config(line: &str, address: fn() -> Option<Ipv4Addr>) -> Config {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        let flags = cli::parse(args, []).expect(line).cli.serve;
        Config::on_machine(&flags, address).expect(line)
    }

    fn routed(line: &str) -> Config {
        config(line, || Some(Ipv4Addr::new(10, 0, 0, 1)))
    }

    #[test]
    fn the_default_client_url_follows_the_first_of_the_sorted_listeners() {
        for (listen, advertised, expected) in [
            ("http://0.0.0.0:7", DEFAULT_CLIENT_URL, "http://10.0.0.1:7"),
            ("http://127.0.0.1:6,http://0.0.0.0:7", DEFAULT_CLIENT_URL, "http://10.0.0.1:7"),
            ("http://0.0.0.0:0", DEFAULT_CLIENT_URL, "http://10.0.0.1:0"),
            ("https://0.0.0.0:7", DEFAULT_CLIENT_URL, "http://10.0.0.1:7"),
            ("https://0.0.0.0:0", DEFAULT_CLIENT_URL, DEFAULT_CLIENT_URL),
            ("https://0.0.0.0:7,http://127.0.0.1:6", DEFAULT_CLIENT_URL, DEFAULT_CLIENT_URL),
            ("http://[::]:7", DEFAULT_CLIENT_URL, DEFAULT_CLIENT_URL),
            ("http://0.0.0.0:7", "http://127.0.0.1:2379", "http://127.0.0.1:2379"),
            ("http://0.0.0.0:7", "http://localhost:7", "http://localhost:7"),
        ] {
            let line = format!(
                "--auto-tls --listen-client-urls {listen} --advertise-client-urls {advertised}"
            );
            assert_eq!(routed(&line).advertise_client, [expected], "{line}");
        }
    }

    #[test]
    fn a_list_that_is_not_given_follows_the_derived_peer_url_which_is_never_claimed() {
        for (more, name) in [
            ("", "default"),
            ("--name m", "m"),
            ("--initial-advertise-peer-urls http://localhost:2380", "default"),
            ("--name m --initial-cluster default=http://localhost:2380", "m"),
        ] {
            let config = routed(&format!("{WIDE} {more}"));
            let derived = vec!["http://10.0.0.1:7".to_owned()];
            assert_eq!(config.advertise_peer, derived, "{more}");
            assert_eq!(config.initial_cluster, [(name.to_owned(), derived)], "{more}");
            assert_eq!(config.claimed_peer, [""; 0], "{more}");
        }
    }

    #[test]
    fn a_member_that_is_listed_with_the_default_url_keeps_it() {
        for more in [
            "--initial-cluster default=http://localhost:2380",
            "--name m --initial-cluster m=http://localhost:2380,n=http://localhost:2381",
        ] {
            let config = routed(&format!("{WIDE} {more}")).with_listed_urls().expect(more);
            assert_eq!(config.advertise_peer, [DEFAULT_PEER_URL], "{more}");
        }

        let listed = routed(&format!("{WIDE} --initial-cluster default=http://10.0.0.1:7"));
        listed.with_listed_urls().expect("the machine's address");
        let other = routed(&format!("{WIDE} --initial-cluster default=http://10.0.0.2:7"));
        other.with_listed_urls().expect_err("another machine's address");
    }

    #[test]
    fn a_founder_that_other_machines_can_reach_has_the_usual_delay() {
        assert_eq!(routed("").founding_delay, Some(Duration::ZERO));
        assert_eq!(routed(WIDE).founding_delay, None, "M9: another machine may have joined");
        for urls in
            ["http://10.0.0.1:2380", "http://[::]:2380", "http://127.0.0.1:1,http://10.0.0.1:1"]
        {
            let listening = routed(&format!("--listen-peer-urls {urls}"));
            assert_eq!(listening.founding_delay, None, "M9: another machine reaches {urls}");
        }

        let unrouted = config(WIDE, || None);
        assert_eq!(unrouted.advertise_peer, [DEFAULT_PEER_URL]);
        assert_eq!(unrouted.founding_delay, None, "M9: the route may only be late");
    }

    #[test]
    fn a_derived_url_is_warned_of_if_the_machine_has_moved_or_demands_tls() {
        const TLS: &str = "--listen-peer-urls https://0.0.0.0:7 --peer-auto-tls";
        const BOTH: &str = "--listen-peer-urls http://0.0.0.0:7,http://10.0.0.1:8";
        for (line, bootstrapped, recorded, advice) in [
            (WIDE, "http://10.0.0.1:7", "http://10.0.0.1:7", None),
            (WIDE, "http://10.0.0.9:7", "http://10.0.0.9:7", Some("=http://10.0.0.1:7`")),
            (WIDE, "http://10.0.0.1:7", "http://192.0.2.1:7", None),
            (WIDE, "http://10.0.0.1:8", "http://10.0.0.1:8", Some("=http://10.0.0.1:7`")),
            (WIDE, "http://10.0.0.1:7", "http://10.0.0.1:8", None),
            (BOTH, "http://10.0.0.1:8", "http://10.0.0.1:8", None),
            (TLS, "http://10.0.0.1:7", "http://10.0.0.1:7", Some("=https://10.0.0.1:7`")),
            (TLS, "http://10.0.0.1:7", "https://10.0.0.1:7", None),
        ] {
            let config = routed(line);
            let own =
                Member::new(member_id(&[bootstrapped.into()], &config.token, None), [recorded]);
            let warning = config.undialable_warning_by(&own, |it| it == Ipv4Addr::new(10, 0, 0, 1));

            assert_eq!(warning.is_some(), advice.is_some(), "{recorded} with {line}");
            assert!(warning.unwrap_or_default().contains(advice.unwrap_or_default()), "{recorded}");
        }
    }

    #[test]
    fn a_member_with_data_keeps_its_recorded_url_and_warns_of_localhost() {
        let config = routed(WIDE);
        for (recorded, is_warned) in [("http://10.0.0.9:7", false), (DEFAULT_PEER_URL, true)] {
            let own = Member { id: 0xab, peer_urls: vec![recorded.into()], ..Member::default() };
            let running = config.with_recorded_urls(&config, own.id, std::slice::from_ref(&own));
            assert_eq!(running.advertise_peer, [recorded]);
            assert_eq!(running.claimed_peer, [""; 0]);

            let warning = running.undialable_warning(&own).unwrap_or_default();
            let advice = "`etcdctl member update ab --peer-urls=http://10.0.0.1:7`";
            assert_eq!(warning.contains(advice), is_warned, "{warning}");
            assert_eq!(routed("").undialable_warning(&own), None, "it listens on loopback");
        }
    }
}
