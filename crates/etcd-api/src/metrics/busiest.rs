//! Names the client that makes most of a busy member's calls, from a sample of them (S13).

use std::{cell::Cell, collections::BTreeMap, fmt, net::IpAddr, time::Duration};

use oarlock_kv::auth::Identity;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::request_log::Shown;

/// One call in this many is sampled. It is prime, so that a client's cycle of calls does not hide a method.
const ONE_IN: u64 = 101;
const WINDOW: Duration = Duration::from_secs(5);
/// A member with fewer calls each second is not busy.
const MIN_RATE: f64 = 200.0;
/// How long the same client is not named again, and how long no other is.
const SAME_PAUSE: Duration = Duration::from_mins(5);
const OTHER_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct BusiestClient(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    began: Option<Instant>,
    /// By client, and then by the path of the method.
    counts: BTreeMap<Client, BTreeMap<&'static str, u64>>,
    named: Option<(Client, Instant)>,
}

/// A machine and a user. A flood may come over many connections, so the port does not count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Client(IpAddr, Option<Shown>);

impl BusiestClient {
    /// Counts a unary call that has ended.
    #[inline]
    pub(crate) fn note(&self, address: IpAddr, user: Option<&Identity>, path: &'static str) {
        thread_local!(static CALLS: Cell<u64> = const { Cell::new(0) });
        CALLS.set(CALLS.get() + 1);
        if !CALLS.get().is_multiple_of(ONE_IN) {
            return;
        }

        let line = self.0.lock().add(Client(address, Shown::user(user)), path);
        if let Some(line) = line {
            log::info!(target: "oarlock_server::requests", "{line}");
        }
    }
}

impl Samples {
    /// Returns a line for the log, if this sample ends a window that deserves one.
    fn add(&mut self, client: Client, path: &'static str) -> Option<String> {
        *self.counts.entry(client).or_default().entry(path).or_default() += 1;
        let elapsed = self.began.get_or_insert_with(Instant::now).elapsed();
        if elapsed < WINDOW {
            return None;
        }
        self.began = None;
        let counts = std::mem::take(&mut self.counts);

        let rate = |methods: &BTreeMap<_, u64>| {
            (ONE_IN * methods.values().sum::<u64>()) as f64 / elapsed.as_secs_f64()
        };
        let total: f64 = counts.values().map(rate).sum();
        let (client, methods) =
            counts.into_iter().max_by(|a, b| rate(&a.1).total_cmp(&rate(&b.1)))?;
        let own = rate(&methods);
        if own < MIN_RATE.max(total / 2.0) || self.is_paused_for(&client) {
            return None;
        }

        let (path, _) = methods.into_iter().max_by_key(|(_, count)| *count)?;
        let method = path.rsplit('/').next()?;
        let line = format!(
            "the busiest client makes about {own:.0} of {total:.0} calls each second: {client} method={method}"
        );
        self.named = Some((client, Instant::now()));
        Some(line)
    }

    fn is_paused_for(&self, client: &Client) -> bool {
        self.named.as_ref().is_some_and(|(named, at)| {
            at.elapsed() < if named == client { SAME_PAUSE } else { OTHER_PAUSE }
        })
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self(address, Some(user)) => write!(f, "client={address} user={user}"),
            Self(address, None) => write!(f, "client={address}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines for a window in which the machines 10.0.0.1 and so on have these numbers of samples.
    async fn window(samples: &mut Samples, counts: &[u8]) -> Option<String> {
        let client =
            |host| Client([10, 0, 0, host].into(), Shown::user(Some(&Identity::by_name("a\n"))));
        for (host, count) in (1..).zip(counts) {
            for _ in 0..*count {
                assert_eq!(samples.add(client(host), "/etcdserverpb.KV/Range"), None);
            }
        }
        tokio::time::advance(WINDOW).await;
        samples.add(client(1), "/etcdserverpb.KV/Put")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_with_most_calls_of_a_busy_member_is_named_and_not_often() {
        let mut samples = Samples::default();
        assert_eq!(window(&mut samples, &[5]).await, None, "not busy");
        assert_eq!(window(&mut samples, &[50, 50, 50]).await, None, "evenly busy");

        let line = window(&mut samples, &[4, 95]).await;
        let expected =
            r#"about 1919 of 2020 calls each second: client=10.0.0.2 user="a\n" method=Range"#;
        assert!(line.as_ref().is_some_and(|line| line.ends_with(expected)), "{line:?}");

        tokio::time::advance(OTHER_PAUSE).await;
        assert_eq!(window(&mut samples, &[4, 95]).await, None, "S13: the same again");
        assert!(window(&mut samples, &[95]).await.is_some());
    }
}
