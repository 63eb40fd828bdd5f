//! Settings that are allowed, and may not be what the operator wants.

use super::{Config, ListenUrl};

/// The warnings about combinations of flags, which are logged at the start.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = config.users.warnings.clone();
    let has_only_http = |urls: &[ListenUrl]| urls.iter().all(|url| !url.is_secure);
    if config.client_certificates.is_some()
        && has_only_http(&config.listen_client)
        && has_only_http(&config.listen_client_http)
        && has_only_http(&config.listen_metrics)
    {
        warnings.push(unused("--listen-client-urls", "--cert-file"));
    }
    if config.listen_client.iter().all(|url| url.is_secure)
        && let Some(url) = config.advertise_client.iter().find(|url| url.starts_with("http://"))
    {
        warnings.push(format!(
            "clients are told {url}, and are served only with TLS: let --advertise-client-urls begin with https"
        ));
    }
    let ours =
        [&config.listen_peer[..], &config.listen_client, &config.listen_client_http].concat();
    let is_public = |url: &ListenUrl| url.tcp().is_some_and(|address| !address.ip().is_loopback());
    let open = ours.iter().filter(|url| !url.is_secure && is_public(url));
    let open: Vec<_> = open.map(|url| url.url.as_str()).collect();
    if !open.is_empty() {
        warnings.push(format!(
            "serving without TLS on {}: whoever reaches this port can read and change all keys, and so can whoever \
             sees the traffic",
            open.join(" and ")
        ));
    }
    if config.self_repair && config.force_new.is_some() {
        let warning = "--self-repair does not repair this member while --force-new-cluster is set: take that flag out \
                       after the rescue, and restart the member";
        warnings.push(warning.to_owned());
    }
    warnings
}

fn unused(urls: &str, cert: &str) -> String {
    format!("{cert} has no effect, because no URL in {urls} begins with https")
}
