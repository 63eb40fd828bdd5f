//! Leases, with etcd's names.

use super::Page;
use crate::replica::LeaseStats;

impl Page {
    pub(super) fn leases(&self, count: u64, stats: &LeaseStats) -> prometheus::Result<()> {
        self.gauge("oarlock_leases", "Leases that have not ended.", count)?;
        for (name, help, value) in [
            ("lease_granted", "Granted leases.", stats.granted),
            ("lease_revoked", "Revoked leases, with those whose time was over.", stats.revoked),
            ("lease_renewed", "Renewals that this member made as the leader.", stats.renewed),
            (
                "server_lease_expired",
                "Leases whose time was over while this member led.",
                stats.expired,
            ),
        ] {
            self.counter(&format!("etcd_debugging_{name}_total"), help, value)?;
        }
        Ok(())
    }
}
