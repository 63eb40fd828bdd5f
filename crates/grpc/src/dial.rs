//! Connects a client of tonic over TLS.

use std::{io, path::PathBuf, pin::Pin, sync::Arc, task::Poll};

use hyper_util::rt::TokioIo;
use oarlock_tls::HandshakeFault;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, pki_types::ServerName},
};
use tonic::codegen::{Service, http::Uri};

use crate::accept::as_tcp;

/// Opens connections for tonic, with errors that explain a failed handshake.
#[derive(Clone, Debug)]
pub struct TlsDialler(Arc<ClientConfig>, Option<PathBuf>);

impl TlsDialler {
    /// Dials with these certificates: the Unix socket `file`, or else the host of the URL, which the server's
    /// certificate must name in both cases.
    pub fn new(config: Arc<ClientConfig>, file: Option<PathBuf>) -> Self {
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = vec![b"h2".to_vec()]; // servers of Go refuse gRPC without it
        Self(Arc::new(config), file)
    }
}

impl Service<Uri> for TlsDialler {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = TlsConnector::from(Arc::clone(&self.0));
        let file = self.1.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            let socket = match file {
                Some(file) => as_tcp(UnixStream::connect(file).await?)?,
                None => TcpStream::connect((&*host, uri.port_u16().unwrap_or(443))).await?,
            };

            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let stream = connector.connect(name, socket).await;
            stream.map(TokioIo::new).map_err(explain_handshake)
        })
    }
}

fn explain_handshake(error: io::Error) -> io::Error {
    HandshakeFault::of_io(&error).map_or(error, io::Error::other)
}
