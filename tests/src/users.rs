//! An administrator of users, whose changes take effect exactly once although members fail.

use crate::cluster::START_TIMEOUT;
use crate::{
    Client, Cluster, Credentials, Failure, KeyRange, Outcome, UserChange, eventually, is_denial,
};
use tonic::{Code, Status};

/// A user with the role `root`, and a client of each member.
#[derive(Debug)]
pub struct Administrator {
    clients: Vec<Client>,
    /// The member that gets the next call.
    next: usize,
}

const ROOT: &str = "root";

impl Administrator {
    /// The user `root`, who need not exist yet.
    ///
    /// # Errors
    /// If a client's runtime cannot be created.
    pub fn new(cluster: &Cluster) -> Outcome<Self> {
        let clients = cluster
            .members
            .iter()
            .map(|member| Ok(member.client()?.with_credentials(Some(Credentials::of(ROOT)))));
        Ok(Self { clients: clients.collect::<Outcome<_>>()?, next: 0 })
    }

    /// Adds `root`, and `users` who may each read and write some ranges. Then enables users, and checks that every
    /// member refuses a caller without a token. New clients of `cluster` are root's from then on.
    ///
    /// # Errors
    /// If a change is refused, or that caller is not.
    pub fn enable(cluster: &mut Cluster, users: &[(&str, &[KeyRange])]) -> Outcome<Self> {
        let mut this = Self::new(cluster)?;
        let users = users.iter().flat_map(|(name, ranges)| UserChange::new_user(name, ranges));
        for change in UserChange::new_user(ROOT, &[]).chain(users).chain([UserChange::Enable]) {
            this.change(change)?;
        }
        cluster.call_as(ROOT);
        for member in &cluster.members {
            let anonymous = member.client()?.with_credentials(None);
            eventually(
                "a write without a token to be refused",
                START_TIMEOUT,
                || match anonymous.put("anonymous", "") {
                    Ok(_) => Some(Err(Failure::new("a write without a token took effect"))),
                    Err(status) => is_denial(&status).then_some(Ok(())),
                },
            )??;
        }
        Ok(this)
    }

    /// Makes a change, through any member that answers. Returns the store's revision at its entry, or a later one.
    ///
    /// # Errors
    /// If the change is refused, or no member answers in time.
    pub fn change(&mut self, change: UserChange<'_>) -> Outcome<i64> {
        let mut is_unsure = false;
        let answer =
            self.repeat(&format!("{change:?}"), |client| match client.change_users(change) {
                Err(status) if status.code() == Code::FailedPrecondition => Ok(Err(status)),
                answer => answer.map(Ok).inspect_err(|status| is_unsure |= !is_denial(status)),
            })?;
        if !is_unsure {
            return Ok(answer?);
        }
        // An attempt without an answer may be the one that took effect, or may still come, and undo a later change.
        // A new password ends the credentials of that attempt.
        self.repeat("a new password", |client| {
            match client.change_users(UserChange::RenewPassword(ROOT)) {
                Err(status) if status.code() == Code::FailedPrecondition => Ok(0), // no root yet
                answer => answer,
            }
        })?;
        self.fence()
    }

    /// Writes a key, and returns the revision: it lies after all changes so far, and before all later ones.
    ///
    /// # Errors
    /// If no member answers in time.
    pub fn fence(&mut self) -> Outcome<i64> {
        self.repeat("a fence", |client| client.put("fence", ""))
    }

    /// Asks one member after the other until `call` succeeds.
    fn repeat<T>(
        &mut self,
        what: &str,
        mut call: impl FnMut(&Client) -> Result<T, Status>,
    ) -> Outcome<T> {
        let mut last = String::new();
        let answer = eventually(what, 2 * START_TIMEOUT, || {
            self.next = (self.next + 1) % self.clients.len();
            call(&self.clients[self.next]).map_err(|status| last = status.to_string()).ok()
        });
        answer.map_err(|failure| Failure::new(format!("{failure}; last: {last}")))
    }
}
