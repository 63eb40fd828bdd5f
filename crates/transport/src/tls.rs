//! Certificates for encrypted connections: read from files, read again when they change, and compared with what is
//! demanded of the other side.
//!
//! Nothing here knows a socket, a thread or a runtime. [`TcpTransport`](crate::TcpTransport) uses a [`Tls`] for the
//! connections between members. A server can use another one for its clients, with `rustls` alone or with
//! `tokio-rustls`.
//!
//! ```
//! use oarlock_transport::tls::{Authority, Request, Tls, TlsOptions};
//! # let dir = tempfile::tempdir()?;
//! # let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.path().join(name));
//! // For tests. In production, the files come from a CA of your own.
//! let authority = Authority::new("a test")?;
//! authority.write_ca(&ca)?;
//! authority.issue(&Request::new(["10.0.0.1", "node-1.example"]))?.write(&cert, &key)?;
//!
//! let tls = Tls::load(TlsOptions::new(&cert, &key).trusted_ca(&ca))?;
//! let accepting = tls.acceptor(); // rustls's configuration for accepted connections
//! # assert!(tls.dialler().is_some());
//! # drop(accepting);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[cfg(feature = "certificates")]
pub use oarlock_tls::{Authority, IssueError, Issued, Request};
pub use oarlock_tls::{
    Certificate, HandshakeFault, RevocationCheck, Role, Tls, TlsError, TlsOptions, TlsVersion,
    Usage, Validity, anonymous_dialler,
};
