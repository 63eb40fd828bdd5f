//! The lock around a service's state.

use std::sync::{LockResult, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A lock that lets its waiting readers in between two changes. Otherwise each command of a long run would take the
/// lock again before they wake.
#[derive(Default)]
pub(crate) struct StateLock<S> {
    /// The standard library's lock, because its poisoning hides a state that a panic has left half changed.
    state: RwLock<S>,
    /// Readers share it while they wait for `state`, and the writer passes it before each change.
    turnstile: RwLock<()>,
}

impl<S> StateLock<S> {
    pub(crate) fn read(&self) -> LockResult<RwLockReadGuard<'_, S>> {
        let _waiting = self.turnstile.read();
        self.state.read()
    }

    pub(crate) fn write(&self) -> LockResult<RwLockWriteGuard<'_, S>> {
        drop(self.turnstile.write());
        self.state.write()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::thread;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_run_of_commands_lets_readers_in() {
        let lock = StateLock::<u64>::default();
        let commands = AtomicU64::new(0);
        let commands_until_read = |_| {
            thread::sleep(Duration::from_millis(3)); // the run takes the lock again
            let before = commands.load(Relaxed);
            *lock.read().expect("no panic") - before
        };
        let command = |count: &mut u64| {
            thread::sleep(Duration::from_millis(1));
            *count = commands.fetch_add(1, Relaxed) + 1;
        };

        let mut waits: [u64; 9] = thread::scope(|scope| {
            let reader = scope.spawn(|| std::array::from_fn(commands_until_read));
            while !reader.is_finished() {
                command(&mut lock.write().expect("no panic"));
            }
            reader.join().expect("no panic")
        });

        // The median, because a thread may lose its processor before it asks for the lock.
        waits.sort_unstable();
        assert!(waits[4] <= 5, "a read has waited for {waits:?} commands");
    }
}
