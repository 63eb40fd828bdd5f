//! Reports when the ports' certificates end, and warns before they do (C13).

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use oarlock_grpc::run_job;
use oarlock_transport::tls::{Tls, Validity};
use parking_lot::Mutex;
use prometheus::{IntGaugeVec, Opts};

use super::Page;

/// How often the files are read, also while nobody connects.
const INTERVAL: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// The certificates of each port that has any. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Certificates(Arc<Mutex<BTreeMap<&'static str, Tls>>>);

impl Certificates {
    pub(super) fn set(&self, port: &'static str, tls: Tls) {
        self.0.lock().insert(port, tls);
    }

    fn validities(&self) -> Vec<(&'static str, Validity)> {
        let mut all = Vec::new();
        for (port, tls) in self.0.lock().iter() {
            all.extend(tls.validities().into_iter().map(|validity| (*port, validity)));
        }
        all
    }

    /// Follows the files, and warns once a day of each certificate whose end is near.
    pub(crate) async fn watch(self) {
        let mut warned: Vec<(Validity, Instant)> = Vec::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let ports = self.0.lock().clone();
            for tls in ports.into_values() {
                let _ = run_job(move || tls.refresh()).await; // the next round tries again
            }

            warned.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
            let now = SystemTime::now();
            for (_, validity) in self.validities() {
                if validity.needs_renewal(now) && warned.iter().all(|(known, _)| *known != validity)
                {
                    let when =
                        if validity.not_after < now { "has expired" } else { "expires soon" };
                    log::warn!(
                        target: "oarlock_server::tls",
                        "a certificate {when}, so replace it, which needs no restart: {validity}"
                    );
                    warned.push((validity, Instant::now()));
                }
            }
        }
    }
}

impl Page {
    pub(super) fn certificates(&self, certificates: &Certificates) -> prometheus::Result<()> {
        let gauges = |name, help| {
            IntGaugeVec::new(Opts::new(name, help), &["port", "usage", "subject", "serial"])
        };
        let starts = gauges(
            "oarlock_certificate_not_before_seconds",
            "The start of a certificate in use, as a Unix time. The usage is own, ca or replaced_ca.",
        )?;
        let ends = gauges(
            "oarlock_certificate_not_after_seconds",
            "The end of a certificate in use, as a Unix time.",
        )?;

        for (port, validity) in certificates.validities() {
            let labels = [port, validity.usage.label(), &validity.subject, &validity.serial];
            starts.with_label_values(&labels).set(unix_time(validity.not_before));
            ends.with_label_values(&labels).set(unix_time(validity.not_after));
        }
        self.add(starts);
        self.add(ends);
        Ok(())
    }
}

fn unix_time(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}
