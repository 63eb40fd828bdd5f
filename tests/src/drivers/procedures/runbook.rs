//! Sequences without a mistake: procedures that work on etcd, with a write after each step.

use super::action::{Action, EXISTING, MACHINES, NEW, Setting};
use fastrand::Rng;

/// One of this many seeds plays a runbook.
const SEEDS_PER_RUNBOOK: u64 = 10;

/// The first such seed. It leaves the other seeds enough of each mistake, and all comparisons of ends.
const FIRST_SEED: u64 = 4;

/// The time that an operator takes for one machine. It is longer than the library's default timeouts.
const SLOW_STEP_SECONDS: u64 = 35;

/// The time in which all members connect to each other. A write needs only the leader's connections.
const CONNECT_SECONDS: u64 = 3;

/// Adds the steps of a procedure.
type Procedure = fn(&mut Runbook);

const KINDS: [(&str, Procedure); 7] = [
    ("a move to https, with all updates first", |book| book.update_first(Setting::Https)),
    ("a move to new addresses, with all updates first", |book| {
        book.update_first(Setting::NewAddress);
    }),
    ("a restore in turn, with one new machine", Runbook::restore_in_turn),
    ("a restore of one member beside a survivor", Runbook::restore_one),
    ("a move to https, member by member", |book| book.update_in_turn(Setting::Https)),
    ("a move to new addresses, member by member", |book| book.update_in_turn(Setting::NewAddress)),
    ("a restore onto other machines", Runbook::restore_elsewhere),
];

pub(super) struct Runbook {
    pub(super) kind: &'static str,
    pub(super) actions: Vec<Action>,
    rng: Rng,
    /// The machines of the cluster, in the order in which the operator visits them.
    members: Vec<usize>,
}

impl Runbook {
    /// Returns `None` if the seed is one for mistakes. The other seeds take the kinds in turn.
    pub(super) fn of(seed: u64) -> Option<Self> {
        if seed % SEEDS_PER_RUNBOOK != FIRST_SEED {
            return None;
        }
        let (kind, procedure) = KINDS[(seed / SEEDS_PER_RUNBOOK) as usize % KINDS.len()];
        let mut book =
            Self { kind, actions: Vec::new(), rng: Rng::with_seed(seed), members: vec![0, 1, 2] };
        book.rng.shuffle(&mut book.members);
        procedure(&mut book);
        book.demand_all();
        Some(book)
    }

    fn demand_all(&mut self) {
        self.actions.push(Action::Demand(self.members.clone()));
    }

    fn set_everywhere(&mut self, setting: Setting) {
        self.actions.push(Action::Set(setting, (0..MACHINES).collect()));
    }

    fn start(&mut self, at: usize, state: &'static str) {
        self.actions.push(Action::Start(at, state, self.members.clone()));
    }

    /// Starts a machine that has data, for which the state should not matter, and writes.
    fn start_and_write(&mut self, at: usize) {
        let state = if self.rng.u8(..3) == 0 { NEW } else { EXISTING };
        self.start(at, state);
        self.actions.push(Action::Write);
    }

    fn bootstrap(&mut self) {
        for at in self.members.clone() {
            self.start(at, NEW);
        }
        self.demand_all();
    }

    fn bootstrap_with_any_scheme(&mut self) {
        if self.rng.bool() {
            self.set_everywhere(Setting::Https);
        }
        self.bootstrap();
    }

    /// Bootstraps a cluster whose members can dial the URLs that `change` will give them.
    fn prepare_move(&mut self, change: Setting) {
        if change == Setting::Https {
            self.bootstrap();
            self.set_everywhere(Setting::Certificate);
            for at in self.members.clone() {
                self.start_and_write(at);
            }
        } else {
            self.bootstrap_with_any_scheme();
        }
        self.actions.push(Action::Pause(CONNECT_SECONDS));
    }

    fn update(&mut self, at: usize, change: Setting) {
        self.actions.extend([Action::Set(change, vec![at]), Action::Update(at), Action::Write]);
    }

    fn update_first(&mut self, change: Setting) {
        self.prepare_move(change);
        for at in self.members.clone() {
            self.update(at, change);
        }
        self.rng.shuffle(&mut self.members);
        for at in self.members.clone() {
            self.start_and_write(at);
        }
    }

    fn update_in_turn(&mut self, change: Setting) {
        self.prepare_move(change);
        for at in self.members.clone() {
            self.update(at, change);
            self.start_and_write(at);
        }
    }

    /// Bootstraps a cluster, backs it up, and loses `count` of its machines.
    fn prepare_restore(&mut self, count: usize) {
        self.bootstrap_with_any_scheme();
        self.actions.push(Action::Backup);
        self.actions.extend(self.members.drain(..count).map(Action::Wipe));
    }

    fn restore(&mut self, at: usize) {
        self.actions.push(Action::Restore(at, self.members.clone()));
        self.start_and_write(at);
    }

    fn restore_elsewhere(&mut self) {
        self.prepare_restore(3);
        self.members = vec![3, 4, 5];
        for at in self.members.clone() {
            self.restore(at);
        }
    }

    /// The second survivor runs the old cluster until its turn comes.
    fn restore_in_turn(&mut self) {
        self.prepare_restore(1);
        self.members.push(3);
        self.restore(self.members[0]);
        self.actions.push(Action::Pause(SLOW_STEP_SECONDS));
        self.restore(self.members[1]);
        self.restore(self.members[2]);
    }

    /// One survivor becomes a cluster of one while the other still dials it. A new machine then joins.
    fn restore_one(&mut self) {
        self.prepare_restore(1);
        let other = self.members.remove(1);
        self.restore(self.members[0]);
        self.actions.extend([Action::Wipe(other), Action::Add(3)]);
        self.members.push(3);
        self.start(3, EXISTING);
    }
}

#[cfg(test)]
mod tests {
    use super::super::action::describe;
    use super::*;

    #[test]
    fn the_default_seeds_play_every_kind_with_tls() {
        let books: Vec<_> = (0..500).filter_map(Runbook::of).collect();
        for (kind, _) in KINDS {
            let mut of_kind = books.iter().filter(|book| book.kind == kind);
            assert!(of_kind.any(|book| describe(&book.actions).contains("Https")), "{kind}");
        }
    }
}
