//! A bounded table of tokens, with their users and the times at which they expire.

use std::{borrow::Borrow, collections::HashMap, hash::Hash, time::Duration};

use oarlock_kv::auth::Identity;

/// The user of one token.
pub(super) struct Session {
    pub(super) identity: Identity,
    /// On the clock of the table's owner.
    pub(super) expires: Duration,
}

/// The sessions by their tokens.
pub(super) struct Sessions<K> {
    sessions: HashMap<K, Session>,
    limit: usize,
    /// The size at which expired sessions are next dropped. It doubles the rest, so that these passes are rare.
    sweep_at: usize,
}

impl<K: Eq + Hash> Sessions<K> {
    pub(super) fn new(limit: usize) -> Self {
        Self { sessions: HashMap::new(), limit, sweep_at: 0 }
    }

    /// The session of a token that has not expired.
    pub(super) fn get<Q>(&mut self, token: &Q, now: Duration) -> Option<&mut Session>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        self.sessions.get_mut(token).filter(|session| now < session.expires)
    }

    /// Adds a session. A full table first drops the expired ones, and at least the eighth that expires next, so that
    /// the passes over the table are rare.
    pub(super) fn insert(&mut self, token: K, session: Session, now: Duration) {
        if self.sessions.len() >= self.sweep_at {
            self.sessions.retain(|_, session| session.expires > now);
            self.sweep_at = 2 * self.sessions.len();
            self.sessions.shrink_to(self.sweep_at);
        }

        if self.sessions.len() >= self.limit {
            let mut times: Vec<_> = self.sessions.values().map(|session| session.expires).collect();
            let cutoff = now.max(*times.select_nth_unstable(self.limit / 8).1);
            self.sessions.retain(|_, session| session.expires > cutoff);
            self.sweep_at = 2 * self.sessions.len();
        }
        self.sessions.insert(token, session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_neither_grows_the_table_nor_ends_a_session_in_use() {
        const TTL: Duration = Duration::from_hours(1);
        let mut table = Sessions::new(64);
        for token in 0..1000 {
            let now = Duration::from_secs(token);
            table.insert(token, Session { identity: Identity::Anonymous, expires: now + TTL }, now);
            table.get(&0, now).expect("the session in use").expires = now + TTL;
            assert!(table.sessions.len() <= 64, "the table has no bound");
        }
        assert!(table.sessions.len() > 48, "only an eighth is dropped");
    }

    #[test]
    fn expired_sessions_do_not_pile_up() {
        const TTL: Duration = Duration::from_secs(10);
        let mut table = Sessions::new(1000);
        // A burst fills the table. Then one login follows each second.
        let times = std::iter::repeat_n(0, 2000).chain(1..2000).map(Duration::from_secs);
        for (token, now) in times.enumerate() {
            table.insert(token, Session { identity: Identity::Anonymous, expires: now + TTL }, now);
            assert!(table.get(&token.saturating_sub(9), now).is_some() || token < 2010, "{token}");
        }
        assert!(table.sessions.len() <= 20, "{} sessions", table.sessions.len());
        assert!(table.sessions.capacity() < 100, "room for {}", table.sessions.capacity());
    }
}
