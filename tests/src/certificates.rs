//! TLS for the members, and a certificate for their clients.

use crate::server::{Accepts, ClientTls, PeerTls};
use crate::{Cluster, Member, Outcome, free_port};
use oarlock_transport::tls::{Authority, Request};
use std::path::{Path, PathBuf};

/// The TLS files of a client of the members.
#[derive(Clone, Debug)]
pub(crate) struct ClientFiles {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// Gives each member a certificate of its own, for its peers and for clients, and makes a certificate for the clients
/// in `home`. The files of the members are in `dir`.
pub(crate) fn secure(cluster: &mut Cluster, dir: &Path, home: &Path) -> Outcome<ClientFiles> {
    let authority = Authority::new("the CA of members and clients")?;
    for Member { flags, .. } in &mut cluster.members {
        let files = PeerTls { accepts: Accepts::OnlyTls, ..PeerTls::new(dir, &flags.name) };
        authority.write_ca(&files.ca)?;
        let issued = authority.issue(&Request::new(["127.0.0.1"]))?;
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
        ClientFiles { ca: file("ca.pem"), cert: file("client.pem"), key: file("client.key") };
    authority.write_ca(&files.ca)?;
    let issued = authority.issue(&Request::new(["client.example"]))?;
    issued.write(&files.cert, &files.key)?;
    Ok(files)
}
