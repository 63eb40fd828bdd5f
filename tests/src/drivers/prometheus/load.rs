//! What ordinary clients do, on every member: they write, read and compact, and open and close watches and leases.

use crate::background::Background;
use crate::{Client, Cluster, Outcome, pb};
use prost::Message;
use std::time::Duration;

/// The pause between two rounds of a client.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// The methods that the load calls on every member.
pub(super) const METHODS: [&str; 8] =
    ["Put", "Range", "Txn", "DeleteRange", "Watch", "LeaseGrant", "LeaseKeepAlive", "LeaseRevoke"];

/// How long a watch stays open.
const WATCH_TIME: Duration = Duration::from_millis(200);

/// Starts the clients. They ignore errors, which the faults cause.
pub(super) fn start(cluster: &Cluster) -> Outcome<Vec<Background>> {
    let mut clients = Vec::new();
    for member in &cluster.members {
        let (client, key) = (member.client()?, member.flags.name.clone());
        let (watcher, url, watched) =
            (member.impatient_client(WATCH_TIME)?, member.flags.client_url(), key.clone());
        clients.push(Background::repeat(PAUSE, move || {
            // Each on its own, so that a refused put does not stop the leases.
            let _ = (use_key(&client, &key), use_leases(&client));
        }));
        clients.push(Background::repeat(PAUSE, move || {
            watch(&watcher, &watched); // resets its stream, and keeps the connection
            if let Ok(passing) = Client::new(&url, WATCH_TIME) {
                watch(&passing, &watched); // closes the connection under its stream
            }
        }));
    }
    Ok(clients)
}

fn use_key(client: &Client, key: &str) -> Outcome {
    let revision = client.put(key, "put")?;
    client.put_if(key, revision, "swapped")?;
    client.get(key)?;
    client.delete(key)?;
    if revision % 20 == 0 {
        client.compact(revision)?;
    }
    Ok(())
}

/// One lease is renewed, revoked and then missed; another is left to expire.
fn use_leases(client: &Client) -> Outcome {
    let (id, _) = client.lease_grant(60)?;
    client.lease_renew(id)?;
    client.lease_revoke(id)?;
    let _not_found = client.lease_revoke(id);
    client.lease_grant(1)?;
    Ok(())
}

/// Watches `key` until the client's deadline.
fn watch(client: &Client, key: &str) {
    let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
    let request = pb::WatchRequest { ask: Some(pb::WatchAsk::Create(create)) };
    let _ = client.send("/etcdserverpb.Watch/Watch", request.encode_to_vec());
}
