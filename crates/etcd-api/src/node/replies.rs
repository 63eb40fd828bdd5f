//! The replies to commands that were proposed together.

use oarlock_kv::Reply;
use oarlock_raftnode::requests::Results;
use oarlock_raftnode::{Applied, ProposeError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{error::Error, replica::CommandResult};

/// The number that its proposer gave a command, and the reply.
type NumberedReply = (u64, Result<Reply, Error>);

/// Replies that wait for the task that proposed their commands.
#[derive(Default)]
pub(crate) struct ReplyQueue {
    replies: Mutex<Vec<NumberedReply>>,
    /// Wakes that task. Its other sources of work use it too, so that one wake serves all of them.
    pub(crate) wake: Notify,
}

impl ReplyQueue {
    pub(crate) fn push(&self, replies: impl IntoIterator<Item = NumberedReply>) {
        self.replies.lock().extend(replies);
        self.wake.notify_one();
    }

    pub(crate) fn drain(&self) -> Vec<NumberedReply> {
        std::mem::take(&mut *self.replies.lock())
    }
}

impl Results<CommandResult> for ReplyQueue {
    fn take(&self, results: Vec<(u64, Result<Applied<CommandResult>, ProposeError>)>) {
        self.push(results.into_iter().map(|(number, result)| {
            let reply = match result {
                Ok(applied) => applied.output.map_err(Error::from),
                Err(error) => Err(error.into()),
            };
            (number, reply)
        }));
    }
}
