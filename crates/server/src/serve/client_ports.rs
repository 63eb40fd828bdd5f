//! Opens the ports for clients, and divides the connection slots between them.

use oarlock_etcd_api::ClientPorts;
use oarlock_etcd_config::{Certificates, Config};
use oarlock_grpc::{ConnectionSlots, Listeners};

use super::listen::listen;
use crate::exit::Failure;

/// The number of connections that `--listen-metrics-urls` can always have, however many clients there are.
const MONITOR_CONNECTIONS: usize = 64;

/// Listens on all URLs for clients and monitors.
///
/// # Errors
/// A certificate cannot be used, or a port not be opened.
pub(super) fn open(config: &Config, slots: ConnectionSlots) -> Result<ClientPorts, Failure> {
    let tls = config.client_certificates.as_ref().map(Certificates::load).transpose()?;
    let clients = listen("--listen-client-urls", &config.listen_client)?;
    let monitors = listen("--listen-metrics-urls", &config.listen_metrics)?;
    let wanted = if monitors.is_empty() { 0 } else { MONITOR_CONNECTIONS };
    let monitor_slots = ConnectionSlots::new(slots.set_aside(wanted) as u64);
    Ok(ClientPorts {
        monitors: Listeners { ports: monitors, tls: tls.clone(), slots: monitor_slots },
        clients: Listeners { ports: clients, tls, slots },
    })
}
