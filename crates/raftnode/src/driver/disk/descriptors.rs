//! Repeats work that has found no free file descriptor, and that the node can neither refuse nor skip (O50).

use std::error::Error;
use std::time::Duration;
use std::{io, thread};

use oarlock_core::util::chain::{Chain, causes};
use oarlock_core::util::hex::Hex;

use crate::driver::state::NodeState;
use crate::log;

/// The codes of `ENFILE` and `EMFILE`, on Linux, macOS and the BSDs.
const OUT_OF_DESCRIPTORS: [i32; 2] = [23, 24];

const PAUSE: Duration = Duration::from_millis(50);
/// The pauses add up to a minute.
const MAX_PAUSES: u32 = 1200;

impl NodeState {
    /// Calls `work` again while it fails for lack of descriptors, until the node stops or a minute has passed. Such a
    /// failure must have no effect. A hosted node does not wait on its shared threads, and its host restarts it.
    pub(crate) fn retry_without_descriptors<T, E: Error + 'static>(
        &self,
        mut work: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        for pauses in 0..MAX_PAUSES {
            let error = match work() {
                Err(error)
                    if lacks_descriptors(&error)
                        && !self.is_hosted()
                        && !self.inbox.is_closed() =>
                {
                    error
                }
                done => return done,
            };

            if pauses == 0 {
                let me = self.own_label();
                let error = Chain(&error);
                log::warn!(
                    id:% = Hex(self.id), error:%;
                    "member {me} waits up to a minute for a file descriptor; raise their limit: {error}"
                );
            }
            thread::sleep(PAUSE);
        }
        work()
    }
}

fn lacks_descriptors(error: &(dyn Error + 'static)) -> bool {
    let mut codes =
        causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
    cfg!(unix) && codes.any(|code| OUT_OF_DESCRIPTORS.contains(&code))
}
