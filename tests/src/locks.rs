//! Clients that share a lock, and note when each could rely on it.

use crate::{Client, Cluster, Outcome, pb};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a call may take. A call for the lock waits while other clients hold it, or while its member is paused.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a renewal may take before another member is asked.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(700);

impl Client {
    /// Grants a lease, and returns its id and its length in seconds.
    ///
    /// # Errors
    /// The server's error.
    pub fn lease_grant(&self, ttl: i64) -> Result<(i64, i64), Status> {
        let answer: pb::LeaseResponse =
            self.call("/etcdserverpb.Lease/LeaseGrant", pb::Lease { ttl, id: 0 })?;
        Ok((answer.id, answer.ttl))
    }

    /// Renews a lease, and returns the seconds that it has again; 0 if there is no such lease.
    ///
    /// # Errors
    /// The server's error.
    pub fn lease_renew(&self, id: i64) -> Result<i64, Status> {
        // One request on a stream, and one answer: the same bytes as a call without streams.
        let answer: pb::LeaseResponse =
            self.call("/etcdserverpb.Lease/LeaseKeepAlive", pb::LeaseId { id })?;
        Ok(answer.ttl)
    }

    /// Ends a lease.
    ///
    /// # Errors
    /// The server's error.
    pub fn lease_revoke(&self, id: i64) -> Result<(), Status> {
        self.call::<_, pb::LeaseResponse>("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseId { id })?;
        Ok(())
    }

    /// Waits for the lock `name`, and returns its key.
    ///
    /// # Errors
    /// The server's error.
    pub fn lock(&self, name: &str, lease: i64) -> Result<Vec<u8>, Status> {
        let request = pb::LockRequest { name: name.into(), lease };
        let answer: pb::LockResponse = self.call("/v3lockpb.Lock/Lock", request)?;
        Ok(answer.key)
    }

    /// Releases the lock whose key this is.
    ///
    /// # Errors
    /// The server's error.
    pub fn unlock(&self, key: Vec<u8>) -> Result<(), Status> {
        self.call::<_, pb::LockResponse>("/v3lockpb.Lock/Unlock", pb::UnlockRequest { key })?;
        Ok(())
    }
}

/// A time in which a client could rely on the lock: its call for the lock was answered, it had not released the lock,
/// and less than the lease's length had passed since it sent a renewal that succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    /// The lease that the lock was attached to.
    pub lease: i64,
    /// Since the start of all clients.
    pub from: Duration,
    /// Since the start of all clients.
    pub until: Duration,
}

/// The observations of all clients.
#[derive(Debug, Default)]
struct Notes {
    holds: Vec<Hold>,
    /// Leases that ended before their length was over.
    early: Vec<String>,
    /// Locks that were not released, so that their leases had to expire.
    abandoned: usize,
}

/// A lease that is kept alive.
#[derive(Clone, Copy, Debug)]
struct KeptLease {
    id: i64,
    ttl: Duration,
    /// When the last successful grant or renewal was sent.
    renewed: Duration,
}

/// Clients of a cluster that share one lock; they end when this is dropped.
#[derive(Debug)]
pub struct LockUsers {
    threads: Vec<thread::JoinHandle<()>>,
    stop: Arc<AtomicBool>,
    notes: Arc<Mutex<Notes>>,
}

/// The state that one client shares with the thread that keeps its lease alive.
struct User {
    begun: Instant,
    urls: Vec<String>,
    stop: Arc<AtomicBool>,
    notes: Arc<Mutex<Notes>>,
    kept: Mutex<Option<KeptLease>>,
}

impl LockUsers {
    /// Starts `count` clients, each of which asks all members in turn.
    #[must_use]
    pub fn start(cluster: &Cluster, count: usize, rng: &mut fastrand::Rng) -> Self {
        let (stop, notes) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::default()));
        let urls: Vec<_> = cluster.members.iter().map(|member| member.flags.client_url()).collect();
        let begun = Instant::now();
        let users = (0..count).flat_map(|_| {
            let user = Arc::new(User {
                begun,
                urls: urls.clone(),
                stop: Arc::clone(&stop),
                notes: Arc::clone(&notes),
                kept: Mutex::default(),
            });
            let (keeper, mut turns, mut rng) = (Arc::clone(&user), rng.fork(), rng.fork());
            [
                thread::spawn(move || keeper.keep_alive(&mut turns)),
                thread::spawn(move || user.take_turns(&mut rng)),
            ]
        });
        Self { threads: users.collect(), stop, notes }
    }

    /// How often the lock was held so far.
    #[must_use]
    pub fn holds(&self) -> usize {
        lock(&self.notes).holds.len()
    }

    /// Stops the clients. Returns the times in which each could rely on the lock, the number of abandoned locks, and
    /// the violations: leases that ended early, and holds that overlap.
    #[must_use]
    pub fn judge(mut self) -> (Vec<Hold>, usize, Vec<String>) {
        self.end();
        let mut notes = std::mem::take(&mut *lock(&self.notes));
        notes.holds.sort_by_key(|hold| hold.from);
        let twice = notes.holds.windows(2).filter(|pair| pair[1].from < pair[0].until);
        notes.early.extend(twice.map(|pair| format!("two held the lock: {pair:?}")));
        (notes.holds, notes.abandoned, notes.early)
    }

    fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Drop for LockUsers {
    fn drop(&mut self) {
        self.end();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl User {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn client(&self, rng: &mut fastrand::Rng, timeout: Duration) -> Outcome<Client> {
        Client::new(&self.urls[rng.usize(0..self.urls.len())], timeout)
    }

    /// Takes the lock again and again, each time with a new lease.
    fn take_turns(&self, rng: &mut fastrand::Rng) {
        while !self.is_stopped() {
            let Ok(client) = self.client(rng, CALL_TIMEOUT) else { continue };
            let sent = self.begun.elapsed();
            let Ok((id, ttl)) = client.lease_grant(1) else { continue };
            let ttl = Duration::from_secs(ttl.unsigned_abs());
            *lock(&self.kept) = Some(KeptLease { id, ttl, renewed: sent });
            if let Ok(key) = client.lock("shared", id) {
                let from = self.begun.elapsed();
                thread::sleep(Duration::from_millis(rng.u64(1..100)));
                let is_abandoned = rng.u8(0..6) == 0;
                let kept = lock(&self.kept).take(); // it is renewed no more
                let left = if is_abandoned { Duration::MAX } else { self.begun.elapsed() };
                let until = kept.map_or(from, |kept| left.min(kept.renewed + kept.ttl));
                let mut notes = lock(&self.notes);
                notes.abandoned += usize::from(is_abandoned);
                notes.holds.extend((from < until).then_some(Hold { lease: id, from, until }));
                drop(notes);
                if is_abandoned {
                    continue;
                }
                let _ = client.unlock(key);
            }
            *lock(&self.kept) = None;
            let _ = client.lease_revoke(id);
        }
    }

    /// Renews the lease that the client has at the moment, at any member.
    fn keep_alive(&self, rng: &mut fastrand::Rng) {
        while !self.is_stopped() {
            thread::sleep(Duration::from_millis(200));
            let Some(asked) = *lock(&self.kept) else { continue };
            let Ok(client) = self.client(rng, RENEWAL_TIMEOUT) else { continue };
            let sent = self.begun.elapsed();
            let answer = client.lease_renew(asked.id);
            let answered = self.begun.elapsed();
            let mut kept = lock(&self.kept);
            let Some(now) = kept.as_mut().filter(|now| now.id == asked.id) else { continue };
            match answer {
                Ok(0) if answered < now.renewed + now.ttl => {
                    let text = format!("ended early, after {answered:?}: {now:?}");
                    lock(&self.notes).early.push(text);
                }
                Ok(1..) => now.renewed = sent,
                _ => {}
            }
        }
    }
}
