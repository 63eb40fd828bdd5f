//! Clients that append and read, and record their history.

use std::collections::BTreeMap;
use std::time::Duration;

use oarlock_host::raftnode::{Applied, Pending, ProposeError, ReadError};

use crate::history::ListCall;
use crate::machine::Place;
use crate::state::{KEYS, family_of};
use crate::world::World;

enum Answer {
    Append(Pending<Applied<Option<u64>>, ProposeError>),
    /// A read, with the start number of the host that was asked.
    Read(Pending<u64, ReadError>, u64),
}

#[derive(Default)]
pub(crate) struct Clients {
    next: u64,
    /// The pending calls, each with its member and key.
    waiting: Vec<(Place, u64, ListCall, Answer)>,
    /// The finished calls, by family and key.
    pub(crate) histories: BTreeMap<(u64, u64), Vec<ListCall>>,
}

impl Clients {
    pub(crate) const fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl World {
    /// Sends some calls to a random member, for keys that it owns or once owned.
    pub(crate) fn call(&mut self) {
        let (place, is_burst) = (self.any_place(), self.random.u8(..100) == 0);
        for _ in 0..if is_burst { 12 } else { 1 } {
            let is_append = is_burst || self.random.u8(..3) > 0;
            let known = self.lists.0.lock().states.get(&place).map_or(0, |it| it.keys.end);
            let (first, is_stale) = (place.1 / KEYS, self.random.u8(..8) == 0);
            let key = self.random.u64(first..if is_stale || known == 0 { KEYS } else { known });
            self.call_at(place, key, is_append);
        }
    }

    pub(crate) fn call_at(&mut self, place @ (host, group): Place, key: u64, is_append: bool) {
        let Some(node) = self.node(host, group) else { return };
        self.clients.next += 1;
        let (id, len) = (self.clients.next * KEYS + key, self.random.usize(8..1400));
        let answer = if is_append {
            Answer::Append(
                node.propose(id.to_le_bytes().into_iter().cycle().take(len).collect::<Vec<_>>()),
            )
        } else {
            let read = if self.random.u8(..4) > 0 { node.read_lease() } else { node.read_index() };
            Answer::Read(read, self.sites[&host].start)
        };
        let call = ListCall {
            client: id,
            operation: is_append.then_some(id),
            called: self.now,
            answered: None,
        };
        self.clients.waiting.push((place, key, call, answer));
    }

    pub(crate) fn collect_answers(&mut self) {
        let is_ready = |(.., answer): &mut (_, _, _, Answer)| match answer {
            Answer::Append(pending) => pending.is_ready(),
            Answer::Read(pending, _) => pending.is_ready(),
        };
        let answered: Vec<_> = self.clients.waiting.extract_if(.., is_ready).collect();

        for (place @ (host, group), key, mut call, answer) in answered {
            let (what, len) = match answer {
                Answer::Append(pending) => match pending.wait() {
                    Ok(Applied { output: None, .. }) => {
                        self.count("writes to the wrong range", 1);
                        continue;
                    }
                    Ok(applied) => ("acknowledged writes", applied.output),
                    Err(error) if error.is_definite() => {
                        self.count(
                            "refused as busy",
                            matches!(error, ProposeError::Busy(_)).into(),
                        );
                        continue;
                    }
                    Err(_) => ("unknown outcomes", None),
                },
                Answer::Read(pending, start) => {
                    let is_current = pending.wait().is_ok()
                        && self.sites.get(&host).is_some_and(|site| site.start == start);
                    let len = self.lists.0.lock().states.get(&place).and_then(|it| it.read(key));
                    let Some(len) = len.filter(|_| is_current) else { continue };
                    ("answered reads", Some(len))
                }
            };

            // Order the answer before the calls of the next step.
            call.answered = len.map(|len| (self.now - Duration::from_nanos(1), len));
            self.count(what, 1);
            self.clients.histories.entry((family_of(group), key)).or_default().push(call);
        }
    }
}
