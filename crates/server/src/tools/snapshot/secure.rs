//! Connects to a member over TLS.

use std::{path::Path, sync::Arc};

use oarlock_etcd_config::SaveFlags;
use oarlock_grpc::TlsDialler;
use oarlock_transport::tls::{Tls, TlsError, TlsOptions, anonymous_dialler};
use tokio_rustls::rustls::ClientConfig;

use crate::exit::{Failure, Kind};

/// Opens connections with the certificates of `flags`, to the Unix socket `file` if there is one.
///
/// # Errors
/// The flags do not say whom to trust, or a file cannot be used.
pub(super) fn dialler(flags: &SaveFlags, file: Option<&str>) -> Result<TlsDialler, Failure> {
    let ca = match (&flags.cacert, flags.insecure_skip_tls_verify) {
        (_, true) => None,
        (Some(ca), false) => Some(ca.as_path()),
        (None, false) => {
            let error = "the member's certificate needs a CA: give --cacert, or --insecure-skip-tls-verify to trust \
                anybody";
            return Err(Failure::new(Kind::Usage, error));
        }
    };

    let config = match (&flags.cert, &flags.key) {
        (Some(cert), Some(key)) => with_certificate(cert, key, ca),
        (None, None) => anonymous_dialler(ca),
        _ => {
            let error = "--cert and --key must both be present or both absent";
            return Err(Failure::new(Kind::Usage, error));
        }
    };
    let config = config.map_err(|error| Failure::from_error(Kind::Usage, &error))?;
    Ok(TlsDialler::new(config, file.map(Into::into)))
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
