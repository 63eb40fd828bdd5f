//! The shipped alert rules in a real Prometheus that scrapes three members under load. Its time runs 30 times faster.
//!
//! No alert fires while the cluster is healthy. Then one fault follows another. Each time the right alerts fire, no
//! unrelated one does, and all end after the repair.

mod disks;
mod load;
mod monitor;

use crate::background::Background;
use crate::failure::ensure;
use crate::server::ClientTls;
use crate::wait::retry;
use crate::{Cluster, Outcome, Scratch, free_port, pb};
use monitor::{Monitor, SPEED};
use oarlock_transport::tls::Request;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};
use tonic::Code;

/// How long a step may take: the longest window of a rule, which is four hours, and some time for a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(4 * 3600 / SPEED + 60);

/// How long the healthy cluster is watched. Of the rules that wait less than a day, none needs more than 30 minutes.
const HEALTHY: Duration = Duration::from_secs(35 * 60 / SPEED);

/// Without the first flag, the rule on slow requests has no series.
const FLAGS: [&str; 3] = ["--metrics=extensive", "--self-repair", "--quota-backend-bytes=8388608"];

/// Runs the steps of this module, with logs and data in `scratch`. `prometheus` and `promtool` are on the `PATH`.
///
/// # Errors
/// If a program is missing, a step times out or a check fails.
pub fn prometheus(scratch: &Scratch, say: &mut dyn FnMut(&str)) -> Outcome {
    monitor::check_rules(scratch.path())?;
    say("promtool accepts the rules");
    let cluster = Cluster::start_with(scratch, 3, &FLAGS)?;
    let monitor = Monitor::start(&cluster, scratch.path())?;
    let _load = load::start(&cluster)?;
    let mut test = AlertTest { cluster, monitor, dir: scratch.path(), since: Instant::now(), say };
    test.healthy()?;
    test.stopped_member()?;
    test.lost_leader()?;
    test.failing_requests()?;
    test.no_targets()?;
    test.expiring_certificate()?;
    test.corrupt_alarm()?;
    test.stalled_disk()?;
    test.reverted_disk()?;
    test.full_disk()?;
    test.full_quota()
}

struct AlertTest<'a> {
    cluster: Cluster,
    monitor: Monitor,
    dir: &'a Path,
    /// The start of the current step.
    since: Instant,
    say: &'a mut dyn FnMut(&str),
}

impl AlertTest<'_> {
    fn healthy(&mut self) -> Outcome {
        std::thread::sleep(HEALTHY);
        // Silence proves nothing unless Prometheus has seen the load, on every member.
        let window = format!("[{}s]", HEALTHY.as_secs());
        let calls = load::METHODS.map(|method| {
            format!(r#"increase(grpc_server_handled_total{{grpc_method="{method}"}}{window}) > 0"#)
        });
        for query in calls.into_iter().chain([format!("avg_over_time(up{window}) > 0.9")]) {
            let found = self.monitor.labels("instance", &query)?;
            let is_all = found.len() == self.cluster.members.len();
            ensure(is_all, || format!("`{query}` holds only for {found:?}"))?;
        }
        self.expect_end("a healthy cluster under load", &[])
    }

    fn stopped_member(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockMembersDown"];
        let follower = self.follower()?;
        self.cluster.members[follower].stop(STEP_TIMEOUT)?;
        self.expect_firing(ALERTS)?;
        self.cluster.members[follower].start()?;
        self.expect_end("a stopped member", ALERTS)
    }

    fn lost_leader(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockInsufficientMembers", "OarlockNoLeader"];
        /// These follow if the repair takes long.
        const LATER: &[&str] =
            &["OarlockMembersDown", "OarlockFailedRequests", "OarlockSlowRequests"];
        let lost = [self.cluster.leader(STEP_TIMEOUT)?, self.follower()?];
        for &at in &lost {
            self.cluster.members[at].kill();
        }
        self.expect_firing(ALERTS)?;
        lost.iter().try_for_each(|&at| self.cluster.members[at].spawn().map(drop))?;
        lost.iter().try_for_each(|&at| self.cluster.members[at].wait_healthy(STEP_TIMEOUT))?;
        self.expect_end("a lost leader", &[ALERTS, LATER].concat())
    }

    /// A client asks again and again for a lease that exists, which is `FailedPrecondition`.
    fn failing_requests(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockFailedRequests"];
        let client = self.cluster.client(0)?;
        let (id, ttl) = client.lease_grant(3600)?;
        let faulty = Background::repeat(load::PAUSE, move || {
            let grant = pb::Lease { ttl, id };
            let _ = client.call::<_, pb::LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", grant);
        });
        self.expect_firing(ALERTS)?;
        drop(faulty);
        self.expect_end("failing requests", ALERTS)
    }

    /// As when all pods are pending.
    fn no_targets(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockNoMembers"];
        monitor::set_targets(self.dir, &[])?;
        self.expect_firing(ALERTS)?;
        monitor::set_targets(self.dir, &self.cluster.members)?;
        self.expect_end("no targets", ALERTS)
    }

    /// A member starts with a certificate near its end, and then gets one that is merely past two thirds of its life.
    fn expiring_certificate(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockCertificateExpiresSoon"];
        const HOUR: Duration = Duration::from_hours(1);
        let (cert, key) = (self.dir.join("own.pem"), self.dir.join("own.key"));
        let issue_for_a_day = |age: Duration| -> Outcome {
            let start = SystemTime::now() - age;
            let request = Request::new(["127.0.0.1"]).valid(start, start + 24 * HOUR);
            Ok(request.self_signed()?.write(&cert, &key)?)
        };

        issue_for_a_day(22 * HOUR)?;
        let follower = self.follower()?;
        let member = &mut self.cluster.members[follower];
        member.stop(STEP_TIMEOUT)?;
        member.flags.client_tls =
            Some(ClientTls { cert: cert.clone(), key: key.clone(), port: free_port()? });
        member.start()?;
        self.expect_firing(ALERTS)?;

        issue_for_a_day(17 * HOUR)?;
        self.expect_end("a certificate near its end", ALERTS)
    }

    fn corrupt_alarm(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockCorruptAlarm"];
        let client = self.cluster.client(0)?;
        client.raise_corrupt(client.status()?.id)?;
        self.expect_firing(ALERTS)?;
        client.disarm_alarms()?;
        self.expect_end("the alarm CORRUPT", &[ALERTS, &["OarlockFailedRequests"]].concat())
    }

    fn full_quota(&mut self) -> Outcome {
        const ALERTS: &[&str] =
            &["OarlockNoSpaceAlarm", "OarlockQuotaNearlyFull", "OarlockFailedRequests"];
        let (client, value) = (self.cluster.client(0)?, "x".repeat(64 << 10));
        let keys = || (0..256).map(|number| format!("ballast/{number}")); // twice the quota
        let refusal = keys().find_map(|key| client.put(&key, &value).err());
        let is_full = refusal.as_ref().is_some_and(|it| it.code() == Code::ResourceExhausted);
        ensure(is_full, || format!("puts beyond the quota end with {refusal:?}"))?;
        self.expect_firing(ALERTS)?;
        // The repair of docs/operate/recover.md.
        keys().try_for_each(|key| client.delete(&key).map(drop))?;
        let _ = client.compact(client.status()?.revision); // the load may have been first
        retry("a put after the repair", STEP_TIMEOUT, || {
            client.disarm_alarms()?;
            Ok(client.put("repaired", "")?)
        })?;
        self.expect_end("a full quota", &[ALERTS, &["OarlockDatabaseGrowth"]].concat())
    }

    fn follower(&self) -> Outcome<usize> {
        Ok((self.cluster.leader(STEP_TIMEOUT)? + 1) % self.cluster.members.len())
    }

    fn expect_firing(&self, alerts: &[&str]) -> Outcome {
        retry(&format!("the alerts {alerts:?}"), STEP_TIMEOUT, || {
            let firing = self.monitor.labels("alertname", r#"ALERTS{alertstate="firing"}"#)?;
            ensure(alerts.iter().all(|&alert| firing.contains(alert)), || {
                format!("{firing:?} fire")
            })
        })
    }

    /// Waits until no alert fires or is pending. Fails if one has fired during this step that is not `allowed`.
    fn expect_end(&mut self, step: &str, allowed: &[&str]) -> Outcome {
        let repaired = Instant::now();
        retry(&format!("the end of all alerts after {step}"), STEP_TIMEOUT, || {
            let active = self.monitor.labels("alertname", "ALERTS")?;
            ensure(active.is_empty(), || format!("{active:?} fire or are pending"))
        })?;
        self.monitor.check_evaluations()?;
        let history = format!(
            r#"max_over_time(ALERTS{{alertstate="firing"}}[{}ms])"#,
            self.since.elapsed().as_millis()
        );
        let fired = self.monitor.labels("alertname", &history)?;
        let is_expected = fired.iter().all(|alert| allowed.contains(&alert.as_str()));
        ensure(is_expected, || format!("{step}: {fired:?} fired, but only {allowed:?} may"))?;
        (self.say)(&if fired.is_empty() {
            format!("{step}: no alert")
        } else {
            format!(
                "{step}: {fired:?} fired, and ended {:.0?} after the repair",
                repaired.elapsed()
            )
        });
        self.since = Instant::now();
        Ok(())
    }
}
