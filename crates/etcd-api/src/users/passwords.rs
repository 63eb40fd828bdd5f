//! Hashes and verifies passwords with bcrypt, away from the threads that serve requests.

use std::{fmt, thread};

use bcrypt::{HashParts, Version};
use oarlock_kv::auth::PasswordHash;
use zeroize::Zeroizing;

use super::pool::{Pool, Queue};
use crate::error::Error;

/// bcrypt ignores further bytes.
const MAX_PASSWORD_BYTES: usize = 72;

/// The limit for the pool on a large machine. Smaller ones give it half of their cores.
const MAX_THREADS: usize = 8;

/// A password, which is overwritten when it is dropped. It has no `Debug`.
#[derive(Clone)]
pub(crate) struct Secret(Zeroizing<String>);

impl From<String> for Secret {
    fn from(password: String) -> Self {
        Self(Zeroizing::new(password))
    }
}

impl Secret {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Hashes and verifies passwords. Clones share one pool of threads.
#[derive(Clone)]
pub(crate) struct Passwords {
    cost: u32,
    pool: Pool,
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Self {
        Self::for_cores(cost, thread::available_parallelism().map_or(1, usize::from))
    }

    fn for_cores(cost: u32, cores: usize) -> Self {
        Self { cost, pool: Pool::new((cores / 2).clamp(1, MAX_THREADS)) }
    }

    /// A hash with a new salt, in the form that etcd writes.
    pub(crate) async fn hash(&self, password: Secret) -> Result<PasswordHash, Error> {
        if password.0.len() > MAX_PASSWORD_BYTES {
            return Err(Error::PasswordTooLong);
        }

        let cost = self.cost;
        let hashing =
            self.pool.run(Queue::Changes, move || bcrypt::hash_with_result(&*password.0, cost));
        let parts = hashing.await?.map_err(|_| Error::Crypto("hash the password"))?;
        Ok(PasswordHash::new(parts.format_for_version(Version::TwoA).as_bytes()))
    }

    /// Whether `hash` is that of `password`. Without a hash, or with a malformed one, the refusal takes as long as for
    /// a hash of this member's cost, so that its time does not tell which names exist.
    ///
    /// Only the first 72 bytes count, as in etcd, whose older versions have made hashes of longer passwords.
    pub(crate) async fn verify(
        &self,
        password: Secret,
        hash: Option<&PasswordHash>,
    ) -> Result<bool, Error> {
        let hash = hash.and_then(|hash| str::from_utf8(hash.expose()).ok());
        let hash = hash.filter(|hash| hash.parse::<HashParts>().is_ok()).map(str::to_owned);
        let cost = self.cost;
        self.pool.run(Queue::Logins, move || is_hash_of(&password, hash.as_deref(), cost)).await
    }
}

/// Without a `hash`, does the work for one of this `cost`.
fn is_hash_of(password: &Secret, hash: Option<&str>, cost: u32) -> bool {
    let Some(hash) = hash else {
        drop(std::hint::black_box(bcrypt::hash_with_salt(&*password.0, cost, [0; 16])));
        return false;
    };
    bcrypt::verify(&*password.0, hash).unwrap_or(false)
}

#[cfg(test)]
impl Passwords {
    /// Keeps later logins waiting until the result is dropped.
    pub(crate) fn occupy(&self) -> Vec<impl Sized + use<>> {
        let block = |_| {
            let (release, released) = std::sync::mpsc::channel::<()>();
            (release, self.pool.run(Queue::Logins, move || released.recv()))
        };
        (0..MAX_THREADS).map(block).collect()
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("cost", &self.cost).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn secret(password: &str) -> Secret {
        password.to_owned().into()
    }

    #[tokio::test]
    async fn a_hash_is_salted_and_fits_only_its_password() {
        let passwords = Passwords::new(4);
        for password in ["", "sesame", "with\0zero"] {
            let hash = passwords.hash(secret(password)).await.expect(password);
            assert!(hash.expose().starts_with(b"$2a$04$"));
            assert_ne!(passwords.hash(secret(password)).await, Ok(hash.clone()));
            assert_eq!(passwords.verify(secret(password), Some(&hash)).await, Ok(true));
            assert_eq!(passwords.verify(secret("with"), Some(&hash)).await, Ok(false));
            assert_eq!(passwords.verify(secret(password), None).await, Ok(false));
        }
        let locked = PasswordHash::new(b"");
        assert_eq!(passwords.verify(secret(""), Some(&locked)).await, Ok(false));
    }

    /// etcd 3.4.23 takes such a password, and every etcd compares its first 72 bytes.
    #[tokio::test]
    async fn a_password_beyond_72_bytes_is_not_stored_but_logs_in() {
        let (passwords, longest) = (Passwords::new(4), "x".repeat(72));
        let longer = || secret(&format!("{longest}y"));
        assert_eq!(passwords.hash(longer()).await, Err(Error::PasswordTooLong));
        let hash = passwords.hash(secret(&longest)).await.expect("72 bytes");
        assert_eq!(passwords.verify(secret(&longest), Some(&hash)).await, Ok(true));
        assert_eq!(passwords.verify(longer(), Some(&hash)).await, Ok(true));
        let wrong = secret(&format!("{}yy", &longest[1..]));
        assert_eq!(passwords.verify(wrong, Some(&hash)).await, Ok(false), "byte 72 is ignored");
    }

    /// Compares the processor time of the pool's thread, which other load on the machine does not change.
    #[tokio::test]
    async fn an_unknown_name_costs_as_much_as_a_wrong_password() {
        let passwords = Passwords { cost: 8, pool: Pool::new(1) };
        let hash = passwords.hash(secret("sesame")).await.expect("short");
        let malformed = PasswordHash::new(b"x");
        let mut costs = Vec::new();
        for hash in [Some(&hash), None, Some(&malformed)] {
            costs.push(processor_time(&passwords, hash).await);
        }
        assert!(costs.iter().all(|cost| *cost > costs[0] / 4), "refused faster: {costs:?}");
    }

    async fn processor_time(passwords: &Passwords, hash: Option<&PasswordHash>) -> Duration {
        let clock = || {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
        };
        // One thread has to run all three jobs, so it is kept until they are queued.
        let queued = passwords.occupy();
        let before = passwords.pool.run(Queue::Logins, clock);
        let (is_right, after) = tokio::join!(biased; passwords.verify(secret("wrong"), hash), async {
            let after = passwords.pool.run(Queue::Logins, clock);
            drop(queued);
            after.await
        });
        assert_eq!(is_right, Ok(false));
        after.expect("queued") - before.await.expect("queued")
    }

    #[tokio::test]
    async fn a_burst_of_logins_fits_the_queue_for_any_number_of_cores() {
        for cores in [1, 64] {
            let passwords = Passwords::for_cores(4, cores);
            let occupied = passwords.occupy();
            let burst = MAX_THREADS..crate::users::pool::JOBS_PER_THREAD;
            let logins: Vec<_> = burst.map(|_| passwords.pool.run(Queue::Logins, || ())).collect();
            drop(occupied);
            for login in logins {
                assert_eq!(login.await, Ok(()), "{cores} cores");
            }
        }
    }
}
