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

mod options;
pub use options::{TlsOptions, TlsVersion};

mod error;
pub use error::TlsError;

mod fault;
pub use fault::HandshakeFault;

mod certificate;
pub use certificate::Certificate;

mod reload;
pub use reload::Tls;

mod anonymous;
pub use anonymous::anonymous_dialler;

mod own;
pub use own::Role;

mod algorithms;
mod build;
mod constraints;
mod files;
mod revocation;
mod rules;
mod signed;
mod suites;
mod trust;

#[cfg(feature = "certificates")]
mod authority;
#[cfg(feature = "certificates")]
pub use authority::{Authority, IssueError, Issued, Request};
