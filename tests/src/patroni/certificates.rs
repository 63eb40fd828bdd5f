//! TLS for the members, and certificates for the databases as their clients.

use crate::server::{Accepts, ClientTls, PeerTls};
use crate::{Cluster, Failure, Member, Outcome, free_port};
use oarlock_transport::tls::{Authority, Request};
use std::path::{Path, PathBuf};

/// The TLS files of a client of the members.
#[derive(Clone, Debug)]
pub(super) struct ClientFiles {
    pub(super) ca: PathBuf,
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

/// Gives each member a certificate of its own, for its peers and for clients, and makes a certificate for the clients
/// in `home`. The files of the members are in `dir`.
pub(super) fn secure(cluster: &mut Cluster, dir: &Path, home: &Path) -> Outcome<ClientFiles> {
    let authority = Authority::new("the CA of members and databases").map_err(failure)?;
    for Member { flags, .. } in &mut cluster.members {
        let files = PeerTls { accepts: Accepts::OnlyTls, ..PeerTls::new(dir, &flags.name) };
        authority.write_ca(&files.ca)?;
        let issued = authority.issue(&Request::new(["127.0.0.1"])).map_err(failure)?;
        issued.write(&files.cert, &files.key)?;
        let (cert, key) = (files.cert.clone(), files.key.clone());
        flags.client_tls = Some(ClientTls { cert, key, port: free_port()? });
        flags.client_ca = Some(files.ca.clone());
        flags.peer_tls = Some(files);
    }
    let initial: Vec<_> = cluster.members.iter().map(|member| member.flags.as_initial()).collect();
    for Member { flags, .. } in &mut cluster.members {
        flags.initial_cluster = initial.join(",");
    }

    let file = |name: &str| home.join(name);
    let files =
        ClientFiles { ca: file("ca.pem"), cert: file("patroni.pem"), key: file("patroni.key") };
    authority.write_ca(&files.ca)?;
    let issued = authority.issue(&Request::new(["patroni.example"])).map_err(failure)?;
    issued.write(&files.cert, &files.key)?;
    Ok(files)
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(error.to_string())
}
