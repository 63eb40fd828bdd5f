//! Users are refused while a member is old, and enabled under load once all are new.

use super::Upgrade;
use crate::writers::OVERWRITTEN_PREFIX;
use crate::{Administrator, Failure, KeyRange, Outcome, UserChange, Writers};

/// The machine level that has users.
pub(super) const USERS_LEVEL: u32 = 3;

/// The user of the writers. They log in when a member first asks for that.
pub(super) const WRITER: &str = "writer";

impl Upgrade<'_> {
    /// Checks that the first member refuses changes of users, and names the old member at `place`.
    pub(super) fn refuses_users(&mut self, place: usize) -> Outcome<String> {
        let (client, old) = (self.cluster.client(0)?, &self.cluster.members[place].flags.name);
        let mut refusal = String::new();
        for change in [UserChange::AddUser("root"), UserChange::Enable] {
            match client.change_users(change) {
                Err(status) if status.message().contains(old) => refusal = status.message().into(),
                answer => {
                    return Err(Failure::new(format!("{change:?} while {old} is old: {answer:?}")));
                }
            }
        }
        self.expect_progress()?;
        Ok(refusal)
    }

    pub(super) fn enable_users(&mut self) -> Outcome {
        let keys = [&Writers::prefix(1), OVERWRITTEN_PREFIX].map(KeyRange::prefix);
        Administrator::enable(&mut self.cluster, &[(WRITER, &keys)])?;
        self.expect_progress()
    }
}
