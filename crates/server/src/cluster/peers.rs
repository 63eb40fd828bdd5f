//! The connections to the other members.

use std::net::TcpListener;

use oarlock_admission::{network::PeerPort, tcp::TcpPort};
use oarlock_etcd_config::Config;
use oarlock_transport::{Accepts, Identity, TcpError, TcpOptions, TcpTransport};

use crate::exit::Failure;

/// Holds every entry of any member, whatever its `--max-request-bytes` (C10): a member starts only if its largest
/// request fits a segment of the log, which has this size.
const MEMBER_FRAME_BYTES: usize = 64 << 20;

/// How members connect. Reads the certificates.
///
/// # Errors
/// A certificate cannot be used.
pub(crate) fn options(config: &Config) -> Result<TcpOptions, Failure> {
    let largest = config.max_request_bytes.saturating_mul(2).max(16 << 20);
    let options = TcpOptions::new().max_frame(largest).max_member_frame(MEMBER_FRAME_BYTES);
    Ok(match &config.peer_certificates {
        Some(certificates) => options.tls(certificates.load()?),
        None => options,
    })
}

/// Lets a member that does not run yet answer the others on `ports`, which stay open for its node.
pub(crate) fn port(
    config: &Config,
    network: &TcpOptions,
    ports: &[(TcpListener, Accepts)],
) -> impl PeerPort {
    TcpPort(|identity: Identity| {
        let ports = ports.iter().map(|(listener, accepts)| Ok((listener.try_clone()?, *accepts)));
        let address = config.advertise_peer.join(",");
        let ports = ports
            .collect::<Result<_, _>>()
            .map_err(|source| TcpError::Listen { address, source })?;
        TcpTransport::with_listeners(identity.urls(&config.advertise_peer), ports, network.clone())
    })
}
