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
}

impl<K: Eq + Hash> Sessions<K> {
    pub(super) fn new(limit: usize) -> Self {
        Self { sessions: HashMap::new(), limit }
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
        if self.sessions.len() >= self.limit {
            let mut times: Vec<_> = self.sessions.values().map(|session| session.expires).collect();
            let cutoff = now.max(*times.select_nth_unstable(self.limit / 8).1);
            self.sessions.retain(|_, session| session.expires > cutoff);
        }
        self.sessions.insert(token, session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_neither_grows_the_table_nor_ends_a_session_in_use() {
        const TTL: Duration = Duration::from_secs(3600);
        let mut table = Sessions::new(64);
        for token in 0..1000 {
            let now = Duration::from_secs(token);
            table.insert(token, Session { identity: Identity::Anonymous, expires: now + TTL }, now);
            table.get(&0, now).expect("the session in use").expires = now + TTL;
            assert!(table.sessions.len() <= 64, "the table has no bound");
        }
        assert!(table.sessions.len() > 48, "only an eighth is dropped");
    }
}
