//! The conditions under which a member refuses writes, and its connections to the others.

use oarlock_kv::pb::{AlarmMember, AlarmType};
use prometheus::{IntGaugeVec, Opts};

use super::Page;

/// The conditions at the time of the request.
#[derive(Default)]
pub(crate) struct Conditions {
    pub(crate) alarms: Vec<AlarmMember>,
    pub(crate) is_disk_full: bool,
    pub(crate) is_disk_stalled: bool,
    pub(crate) is_quarantined: bool,
    /// The id of each peer, and whether it is connected.
    pub(crate) peers: Vec<(u64, bool)>,
}

impl Page {
    pub(super) fn conditions(&self, id: u64, conditions: &Conditions) -> prometheus::Result<()> {
        let own = format!("{id:x}");
        let options =
            Opts::new("etcd_debugging_server_alarms", "1 for each raised alarm, of any member.");
        let alarms = IntGaugeVec::new(options, &["server_id", "alarm_type"])?;
        // The member's own series always exist, so that a dashboard can tell no alarm from no data.
        for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
            alarms.with_label_values(&[own.as_str(), kind.as_str_name()]).set(0);
        }
        for alarm in &conditions.alarms {
            let member = format!("{:x}", alarm.member_id);
            alarms.with_label_values(&[member.as_str(), alarm.alarm().as_str_name()]).set(1);
        }
        self.add(alarms);

        let options = Opts::new("etcd_network_active_peers", "1 for each connected peer.");
        let peers = IntGaugeVec::new(options, &["Local", "Remote"])?;
        for &(peer, is_connected) in &conditions.peers {
            peers.with_label_values(&[&own, &format!("{peer:x}")]).set(is_connected.into());
        }
        self.add(peers);

        let help = "1 while the log lacks space for writes.";
        self.gauge("oarlock_disk_full", help, conditions.is_disk_full)?;
        let help = "1 while the disk has not answered for an election timeout.";
        self.gauge("oarlock_disk_stalled", help, conditions.is_disk_stalled)?;
        let help = "1 if this member has lost entries or has diverged.";
        self.gauge("oarlock_quarantined", help, conditions.is_quarantined)
    }
}
