//! Connects to a member over TLS.

use std::{io, path::Path, pin::Pin, sync::Arc, task::Poll};

use hyper_util::rt::TokioIo;
use oarlock_etcd_config::SaveFlags;
use oarlock_transport::tls::{HandshakeFault, Tls, TlsError, TlsOptions, anonymous_dialler};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, pki_types::ServerName},
};
use tonic::codegen::{Service, http::Uri};

use crate::exit::{Failure, Kind};

/// Opens connections for tonic.
#[derive(Clone)]
pub(super) struct Connector(Arc<ClientConfig>);

impl Connector {
    /// # Errors
    /// The flags do not say whom to trust, or a file cannot be used.
    pub(super) fn new(flags: &SaveFlags) -> Result<Self, Failure> {
        let usage = |error| Err(Failure::new(Kind::Usage, error));
        let ca = match (&flags.cacert, flags.insecure_skip_tls_verify) {
            (_, true) => None,
            (Some(ca), false) => Some(ca.as_path()),
            (None, false) => {
                return usage(
                    "the member's certificate needs a CA: give --cacert, or --insecure-skip-tls-verify to \
                     trust anybody",
                );
            }
        };
        let config = match (&flags.cert, &flags.key) {
            (Some(cert), Some(key)) => with_certificate(cert, key, ca),
            (None, None) => anonymous_dialler(ca),
            _ => return usage("--cert and --key must both be present or both absent"),
        };
        let config = config.map_err(|error| Failure::from_error(Kind::Usage, &error))?;
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = vec![b"h2".to_vec()]; // servers of Go refuse gRPC without it
        Ok(Self(Arc::new(config)))
    }
}

fn with_certificate(
    cert: &Path,
    key: &Path,
    ca: Option<&Path>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let options = TlsOptions::new(cert, key);
    let options = match ca {
        Some(ca) => options.trusted_ca(ca),
        None => options.trust_anybody(),
    };
    let dialler = Tls::load(options)?.dialler();
    dialler.map_or_else(|| anonymous_dialler(ca), Ok) // the options say whom to trust, so a dialler exists
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = TlsConnector::from(Arc::clone(&self.0));
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            let socket = TcpStream::connect((&*host, uri.port_u16().unwrap_or(443))).await?;
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let stream = connector.connect(name, socket).await;
            let explained = |error| HandshakeFault::of_io(&error).map_or(error, io::Error::other);
            stream.map(TokioIo::new).map_err(explained)
        })
    }
}
