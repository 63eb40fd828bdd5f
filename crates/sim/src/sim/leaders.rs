//! Work that only a leader does: a member has its leadership confirmed, and decides something for that term alone (O31,
//! O32).

use oarlock_core::StateMachine;

use super::faults::Fault;
use super::life::{Leads, Life, Read};
use super::member::StepContext;
use super::world::{self, SimEvent, World};

impl<M: StateMachine> Life<M> {
    /// Asks the others whether the member leads, if it takes itself for the leader. `known` is the highest index that
    /// any client may know of.
    fn confirm_leadership(&mut self, known: u64, service: Option<u64>, context: &StepContext<'_>) {
        let Some(term) = self.core.leads_in() else {
            return self.confirmed.extend(service.map(|number| (Some(number), None)));
        };
        let leads = Some(Leads { term, led: context.witness.latest_led(), service });
        self.sequence += 1;
        self.reads.insert(self.sequence, Read { call: 0, known, leads, confirmed: None });
        self.core.handle_read(self.sequence);
    }
}

impl<M: StateMachine> World<'_, M> {
    /// The service on each member asks whether its member leads.
    pub(super) fn ask_who_leads(&mut self) {
        if self.faults.contains(&Fault::LeaderWork) {
            let running: Vec<_> =
                self.ids().into_iter().filter_map(|id| self.life_of(id)).collect();
            for life in running {
                self.after(0, SimEvent::AsksWhetherItLeads(life));
            }
        }
    }

    /// Begins a check of a member's leadership. `service` is the request's number, if a user's service asks.
    pub(super) fn confirm_leadership(&mut self, life: world::Life, service: Option<u64>) {
        self.act(life, |member, context| {
            let known = context.witness.applied();
            if let Some(life) = &mut member.life {
                life.confirm_leadership(known, service, context);
            }
            member.pump(context);
        });
    }

    /// A member was told that it leads this term. Its service decides something at once, or takes its time; the member
    /// may stand still meanwhile, or follow another leader.
    pub(super) fn begin_decision(&mut self, life: world::Life, term: u64) {
        self.outcome.confirmed += 1;
        let random = &mut self.clients.leaders;
        let longest = random.choice(&[1, 10, 1_000, 5_000]).unwrap_or(1);
        let delay = random.below(longest);
        self.after(delay, SimEvent::Decides(life, term));
    }

    pub(super) fn decide(&mut self, life: world::Life, term: u64) {
        let call = self.write_in(life, Some(term));
        self.clients.decisions.insert(call);
    }
}
