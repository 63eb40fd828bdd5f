//! Opens all ports of a member, and divides the connection slots between them.

use std::net::TcpListener;

use oarlock_etcd_api::{ClientPorts, Metrics, MonitorPorts};
use oarlock_etcd_config::{Certificates, Config};
use oarlock_grpc::{ConnectionSlots, ListenSocket, Listeners};
use oarlock_transport::Accepts;
use tokio::runtime::Handle;

use super::api_config::browser_access;
use super::listen::{Begin, listen};
use crate::exit::{Failure, Kind};

/// The number of connections that `--listen-metrics-urls` can always have, however many clients there are.
const MONITOR_CONNECTIONS: usize = 64;

/// The open ports for the other members.
pub(super) type PeerPorts = Vec<(TcpListener, Accepts)>;

/// Binds the ports of all URLs, and puts the ports that the system has chosen into `config`. Probes are answered
/// from now on, unless the member may repair itself.
///
/// # Errors
/// A certificate cannot be used, or a port not be opened.
pub(super) fn open(
    config: &mut Config,
    slots: ConnectionSlots,
    metrics: &Metrics,
    workers: &Handle,
) -> Result<(PeerPorts, ClientPorts), Failure> {
    let (peers, peer_urls) = listen("--listen-peer-urls", &config.listen_peer, Begin::Now)?;
    let tls = config.client_certificates.as_ref().map(Certificates::load).transpose()?;
    // A rollout takes an open port for a member that is back, and goes on to replace the next disk.
    let begin = if config.self_repair { Begin::WhenServed } else { Begin::Now };
    let (clients, client_urls) = listen("--listen-client-urls", &config.listen_client, begin)?;
    let (http, http_urls) = listen("--listen-client-http-urls", &config.listen_client_http, begin)?;
    let (monitors, monitor_urls) = listen("--listen-metrics-urls", &config.listen_metrics, begin)?;

    config.set_bound_ports(peer_urls, client_urls)?;
    config.listen_client_http = http_urls;
    config.listen_metrics = monitor_urls;

    let peers = peers.into_iter().filter_map(|port| match port.listener {
        ListenSocket::Tcp(listener) => Some((listener, port.accepts)),
        ListenSocket::Unix(_) => None, // refused with the flags
    });

    let wanted = if monitors.is_empty() { 0 } else { MONITOR_CONNECTIONS };
    let monitor_slots = ConnectionSlots::new(slots.set_aside(wanted) as u64);
    let monitors = Listeners { ports: monitors, tls: tls.clone(), slots: monitor_slots };
    let access = browser_access(config);
    let mut monitors = MonitorPorts::new(monitors, config.max_streams, &access, metrics, workers);
    if begin == Begin::Now {
        monitors
            .serve()
            .map_err(|error| Failure::new(Kind::Io, error).context("cannot listen for probes"))?;
    }

    let clients = ClientPorts {
        monitors,
        http: Listeners { ports: http, tls: tls.clone(), slots: slots.clone() },
        clients: Listeners { ports: clients, tls, slots },
        max_streams: config.max_streams,
    };
    Ok((peers.collect(), clients))
}
