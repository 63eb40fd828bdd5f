//! Invites and removes members.

use crate::setup::check_url;
use crate::{Call, Node, Service};

impl<S: Service> Node<S> {
    /// Lets a new member [join](crate::Setup::join) at `url`. Does nothing if the URL is a member's already. While no
    /// leader can be reached, this member checks that against its own log.
    ///
    /// The new member is a learner until it has caught up, and a learner does not count for the majority. There can be
    /// up to eight learners at a time. An invited member that never starts keeps the cluster from reaching a new
    /// version, so [remove](Self::remove) it.
    pub fn invite(&self, url: impl Into<String>) -> Call<()> {
        let url = url.into();
        self.spawn(move |node| {
            check_url(&url, node.member.has_tls)?;
            node.finish(node.handle().invite(url, node.timeout))
        })
    }

    /// Removes the member at `url`, whether or not it is running, or withdraws its invitation. To come back, a removed
    /// member needs an empty directory, and joins as a new member.
    ///
    /// # Errors
    /// [`Error::Majority`](crate::Error::Majority), if most of the remaining voters are not connected to this member.
    pub fn remove(&self, url: impl Into<String>) -> Call<()> {
        let url = url.into();
        self.spawn(move |node| node.finish(node.handle().remove(url, node.timeout)))
    }

    /// [Removes](Self::remove) this member, which then ends. A leader transfers its leadership first.
    ///
    /// # Errors
    /// As for `remove`.
    pub fn leave(&self) -> Call<()> {
        self.expect_end();
        self.spawn(|node| {
            node.finish(node.handle().leave(node.timeout))?;
            node.stop().wait()
        })
    }
}
