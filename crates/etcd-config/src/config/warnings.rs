//! Settings that are allowed, and may not be what the operator wants.

use std::net::Ipv4Addr;

use oarlock_membership::UrlParts;

use super::{Config, ListenUrl};

/// The warnings about combinations of flags, which are logged at the start.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = config.users.warnings.clone();
    let for_clients = [&config.listen_client[..], &config.listen_client_http].concat();

    let serves_tls = for_clients.iter().chain(&config.listen_metrics).any(|url| url.is_secure);
    if config.client_certificates.is_some() && !serves_tls {
        let warning =
            "--cert-file has no effect, because no URL in --listen-client-urls begins with https";
        warnings.push(warning.to_owned());
    }

    if config.listen_client.iter().all(|url| url.is_secure)
        && let Some(url) = config.advertise_client.iter().find(|url| url.starts_with("http://"))
    {
        warnings.push(format!(
            "clients are told {url}, and are served only with TLS: let --advertise-client-urls begin with https"
        ));
    }

    warnings.extend(lacks_ipv6("--listen-peer-urls", &config.listen_peer, &config.advertise_peer));
    warnings.extend(lacks_ipv6("--listen-client-urls", &for_clients, &config.advertise_client));

    let ours = [&config.listen_peer[..], &for_clients].concat();
    let open = ours.iter().filter(|url| !url.is_secure && url.is_public());
    let open: Vec<_> = open.map(|url| url.url.as_str()).collect();
    if !open.is_empty() {
        warnings.push(format!(
            "serving without TLS on {}: whoever sees the traffic can read and change all keys, and without users so \
             can whoever reaches a port for clients",
            open.join(" and ")
        ));
    }

    if config.self_repair && config.force_new.is_some() {
        let warning = "--self-repair does not repair this member while --force-new-cluster is set: take that flag out \
                       after the rescue, and restart the member";
        warnings.push(warning.to_owned());
    }
    if config.given_request_bytes > config.max_request_bytes {
        warnings.push(format!(
            "--max-request-bytes={} is more than a segment of the log takes, so the limit is {}",
            config.given_request_bytes, config.max_request_bytes
        ));
    }
    warnings
}

/// In etcd, `0.0.0.0` serves IPv6 too, so its users may rely on that.
fn lacks_ipv6(flag: &str, listen: &[ListenUrl], advertised: &[String]) -> Option<String> {
    let mut addresses = listen.iter().filter_map(ListenUrl::tcp);
    let has_ipv4_wildcard = addresses.clone().any(|address| address.ip() == Ipv4Addr::UNSPECIFIED);
    let has_ipv6 = addresses.any(|address| address.is_ipv6());
    if !has_ipv4_wildcard || has_ipv6 {
        return None;
    }

    let url = advertised.iter().find(|url| is_ipv6(url))?;
    Some(format!(
        "this member advertises {url}, but 0.0.0.0 accepts only IPv4, unlike in etcd: write [::] in {flag}, which \
         accepts IPv6 too"
    ))
}

/// Whether the host of `url` is an IPv6 address that stands for no IPv4 one.
fn is_ipv6(url: &str) -> bool {
    let address = UrlParts::of(url).and_then(|parts| parts.address());
    address.is_some_and(|address| address.to_canonical().is_ipv6())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    #[test]
    fn an_advertised_ipv6_address_is_warned_of_if_only_ipv4_is_served() {
        for (listen_flag, advertise_flag) in [
            ("--listen-peer-urls", "--initial-advertise-peer-urls"),
            ("--listen-client-urls", "--advertise-client-urls"),
        ] {
            for (listen, advertised, warns) in [
                ("http://0.0.0.0:1", "http://[::1]:1", true),
                ("http://0.0.0.0:1", "http://127.0.0.1:1,http://[fd00::1]:2", true),
                ("http://0.0.0.0:1", "http://[fe80::5%25eth0]:1", true),
                ("http://0.0.0.0:1", "http://localhost:1", false),
                ("http://0.0.0.0:1", "http://[::ffff:127.0.0.1]:1", false),
                ("http://0.0.0.0:1,http://[::1]:1", "http://[::1]:1", false),
                ("http://[::]:1", "http://[::1]:1", false),
            ] {
                let args = ["oarlock", listen_flag, listen, advertise_flag, advertised];
                let flags = cli::parse(args.map(String::from), []).expect("valid").cli.serve;
                let found = warnings(&Config::new(&flags).expect("allowed"));

                let advice = format!("write [::] in {listen_flag}");
                assert_eq!(found.iter().any(|it| it.contains(&advice)), warns, "{args:?}");
            }
        }
    }
}
