//! Subscribers to the events of a member's node: leadership gained and lost must alternate (O41).

use oarlock_core::driver::Subscribers;
use oarlock_core::{Core, NodeEvent, Subscription};

use super::Env;
use crate::sim::report::coverage::Situation;
use crate::witness::Witness;

/// The events of one process of a member.
#[derive(Default)]
pub(crate) struct Events {
    subscribers: Subscribers,
    /// The term in which the member leads and the leader, as the subscribers were told last.
    published: (Option<u64>, u64),
    readers: Vec<Reader>,
}

struct Reader {
    subscription: Subscription,
    leads_in: Option<u64>,
}

impl Reader {
    /// Reads all waiting events, which must lead to `expected`. A panic fails the run.
    fn catch_up(&mut self, expected: Option<u64>) {
        while let Some(event) = self.subscription.try_recv() {
            let alternates = match event {
                NodeEvent::LeadershipGained { term } => self.leads_in.replace(term).is_none(),
                NodeEvent::LeadershipLost { term } => self.leads_in.take() == Some(term),
                _ => true,
            };
            assert!(alternates, "{event:?} comes out of turn (O41)");
        }
        assert_eq!(self.leads_in, expected, "a subscriber has missed an event (O41)");
    }
}

impl Events {
    /// Publishes a change of the leadership, as the node thread does. Then one more subscriber joins, and about half
    /// of the subscribers read. `applied_term` is the term of the last entry in the state.
    pub(crate) fn publish(
        &mut self,
        core: &Core,
        applied_term: u64,
        env: &mut Env,
        witness: &mut Witness,
    ) {
        let leads_in = core.established_in();
        let leader = core.vitals().leader;
        if self.published == (leads_in, leader) {
            return;
        }
        self.published = (leads_in, leader);

        if leads_in.is_some_and(|term| term != applied_term) {
            witness.violation(format!(
                "{leader} gains leadership with a state of term {applied_term} (O41)"
            ));
        }
        env.features.coverage.count_if(Situation::Leadership, leads_in.is_some());

        self.subscribers.update(|now| {
            now.leads_in = leads_in;
            now.leader = leader;
        });
        self.readers.push(Reader { subscription: self.subscribers.subscribe(), leads_in: None });
        for reader in &mut self.readers {
            if env.features.random.coin() {
                reader.catch_up(leads_in);
            }
        }
    }

    /// The node ends. No subscriber may be left to believe that the member leads.
    pub(crate) fn close(&mut self) {
        self.subscribers.close();
        for reader in &mut self.readers {
            reader.catch_up(None);
        }
    }
}
