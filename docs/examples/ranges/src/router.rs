//! Brings a request to the range that has its key, on this host or another.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_host::Host;

use crate::Failure;
use crate::machine::Outcome;
use crate::machines::Ranges;
use crate::protocol::{Connection, OK, RETRY, UNKNOWN};

/// No new round of the hosts begins after this time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub enum Action<'a> {
    Get,
    Put(&'a str),
    /// Lets a range begin at the key.
    Split,
}

/// Serves a request with this host's member of the key's range. The answer is `retry` if there is none that works.
pub fn serve_here(host: &Host<Ranges>, key: &str, action: Action<'_>) -> Result<String, Failure> {
    let store = &host.machines().store;
    // Each further turn follows a split.
    loop {
        let Some(range) = store.read()?.owner(key)? else { return Ok(RETRY.into()) };
        let Ok(node) = host.group(range) else { return Ok(RETRY.into()) };
        let command = match action {
            Action::Put(value) => format!("put {key} {value}"),
            Action::Split => format!("split {key} {}", host.new_group_id()),
            Action::Get => {
                if node.read_index().wait().is_err() {
                    return Ok(RETRY.into());
                }
                // One transaction for bounds and value: `read_index` says nothing of a key that the range has given up.
                let reader = store.read()?;
                if reader.owner(key)? != Some(range) {
                    continue;
                }
                return Ok(reader
                    .get(key)?
                    .map_or("none".into(), |value| format!("value {value}")));
            }
        };

        match node.propose(command).wait().map(|applied| applied.output) {
            Ok(Outcome::Done) => return Ok(OK.into()),
            Ok(Outcome::WrongRange) => {}
            Ok(Outcome::Malformed) => return Err("the range does not know the command".into()),
            Err(error) if error.is_definite() => return Ok(RETRY.into()),
            Err(_) => return Ok(UNKNOWN.into()),
        }
    }
}

/// One client's connections to the other hosts.
#[derive(Default)]
pub struct Router(HashMap<SocketAddr, Connection>);

impl Router {
    /// Tries this host, and then the `others` in turn. A write whose outcome is unknown is not repeated: its second
    /// effect could undo a later write.
    pub fn serve(
        &mut self,
        host: &Host<Ranges>,
        others: &[SocketAddr],
        key: &str,
        action: Action<'_>,
    ) -> Result<String, Failure> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut pause = Duration::from_millis(1);
        loop {
            let mut answer = serve_here(host, key, action)?;
            for &other in others {
                if answer == RETRY {
                    answer = self.pass_on(other, key, action);
                }
            }
            if answer != RETRY || Instant::now() >= deadline {
                return Ok(answer);
            }

            thread::sleep(pause);
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    fn pass_on(&mut self, to: SocketAddr, key: &str, action: Action<'_>) -> String {
        let (request, if_lost) = match action {
            Action::Get => (format!("here get {key}"), RETRY),
            Action::Put(value) => (format!("here put {key} {value}"), UNKNOWN),
            Action::Split => (format!("here split {key}"), RETRY),
        };

        let Ok(mut connection) = self.0.remove(&to).map_or_else(|| Connection::open(to), Ok) else {
            return RETRY.into();
        };
        let Ok(answer) = connection.call(&request) else { return if_lost.into() };
        self.0.insert(to, connection);
        answer
    }
}
