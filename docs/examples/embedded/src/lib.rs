//! A registry of services in etcd: a name belongs to one instance, for as long as that keeps its lease.

use etcd_client::{Client, Compare, CompareOp, Error, GetOptions, PutOptions, Txn, TxnOp};

/// The prefix of the registry's keys.
pub const PREFIX: &str = "/services/";

/// Registers `address` under `name` for `ttl` seconds. Returns the lease, or `None` if the name is taken.
pub async fn register(
    client: &mut Client,
    name: &str,
    address: &str,
    ttl: i64,
) -> Result<Option<i64>, Error> {
    let key = format!("{PREFIX}{name}");
    let lease = client.lease_grant(ttl, None).await?.id();

    let is_free = Compare::create_revision(key.clone(), CompareOp::Equal, 0);
    let put = TxnOp::put(key, address, Some(PutOptions::new().with_lease(lease)));
    let response = client.txn(Txn::new().when([is_free]).and_then([put])).await?;
    if response.succeeded() {
        return Ok(Some(lease));
    }

    client.lease_revoke(lease).await?;
    Ok(None)
}

/// The addresses of all services, ascending by name.
pub async fn addresses(client: &mut Client) -> Result<Vec<String>, Error> {
    let found = client.get(PREFIX, Some(GetOptions::new().with_prefix())).await?;
    found.kvs().iter().map(|kv| kv.value_str().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use etcd_client::{EventType, WatchOptions};
    use oarlock_server::{Member, MemberConfig};

    use super::*;

    type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

    /// An empty store, which ends when the member is dropped.
    async fn start() -> Outcome<(Member, Client)> {
        let member = MemberConfig::new().start()?;
        let client = Client::connect(member.endpoints(), None).await?;
        Ok((member, client))
    }

    #[tokio::test]
    async fn a_name_is_free_again_when_its_lease_is_revoked() -> Outcome {
        let (_member, mut client) = start().await?;
        let lease = register(&mut client, "mail", "10.0.0.1:25", 60).await?.expect("free");
        assert_eq!(register(&mut client, "mail", "10.0.0.2:25", 60).await?, None);
        client.lease_revoke(lease).await?;
        register(&mut client, "mail", "10.0.0.2:25", 60).await?.expect("free again");
        assert_eq!(addresses(&mut client).await?, ["10.0.0.2:25"]);
        Ok(())
    }

    #[tokio::test]
    async fn a_watch_sees_an_instance_come_and_expire() -> Outcome {
        let (_member, mut client) = start().await?;
        let from_the_start = WatchOptions::new().with_prefix().with_start_revision(1);
        let mut watch = client.watch(PREFIX, Some(from_the_start)).await?;
        register(&mut client, "mail", "10.0.0.1:25", 2).await?;
        let mut seen = Vec::new();
        while seen.len() < 2 {
            let response = watch.message().await?.expect("the watch is open");
            seen.extend(response.events().iter().map(|event| event.event_type()));
        }
        assert_eq!(seen, [EventType::Put, EventType::Delete]);
        Ok(())
    }
}
