//! Linearizable reads: one ReadIndex round at a time, for all reads that arrived before it began (O24).

use raft::eraftpb::Message;
use raft::{ReadOnlyOption, ReadState, StateRole};

use super::Core;
use crate::effects::ReadsConfirmed;

/// The waiting reads, and the round in progress.
///
/// A round requests a read index from raft-rs, more than once if necessary. Each try has an id that no other try of any
/// round, node or incarnation has, so that a late answer cannot be mistaken for another one (etcd #20418). An answer to
/// any try of the round is valid, because all its reads arrived before the first try.
#[derive(Debug, Default)]
pub(super) struct Reads {
    id: u64,
    incarnation: u64,
    tries: u64,
    waiting: Vec<u64>,
    round: Option<Round>,
    /// Ticks after which a try is repeated: half an election timeout, as etcd's 500 ms are.
    retry_ticks: u32,
    retries: u64,
    /// Whether to start a round without a waiting read, to renew the lease.
    renewal: bool,
}

#[derive(Debug)]
struct Round {
    tokens: Vec<u64>,
    /// The numbers of its tries: the first, and the last.
    first_try: u64,
    last_try: u64,
    ticks: u32,
    /// Whether to try again, because the last try took too long, or the leader changed.
    again: bool,
}

impl Reads {
    pub(super) fn new(id: u64, incarnation: u64, election_ticks: u32) -> Self {
        let retry_ticks = election_ticks.div_ceil(2);
        Self { id, incarnation, retry_ticks, ..Self::default() }
    }

    /// The id of a try, which raft-rs returns with the answer: member, incarnation and number, big-endian.
    fn context(&self, attempt: u64) -> Vec<u8> {
        [self.id, self.incarnation, attempt].iter().flat_map(|part| part.to_be_bytes()).collect()
    }

    /// Whether this incarnation has made the try with this id.
    pub(super) fn is_own(&self, context: &[u8]) -> bool {
        context.starts_with(&self.context(0)[..2 * size_of::<u64>()])
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    /// Requests a round without a waiting read.
    pub(super) const fn renew(&mut self) {
        self.renewal = true;
    }

    /// Ends the round if one of its tries was answered. Of several answers only the last is used: raft-rs gives them in
    /// order, so it has the highest index (O2).
    pub(super) fn confirmed(&mut self, states: &[ReadState]) -> Option<ReadsConfirmed> {
        let round = self.round.as_ref()?;
        let own = |state: &&ReadState| {
            (round.first_try..=round.last_try)
                .any(|attempt| state.request_ctx == self.context(attempt))
        };
        let mut own = states.iter().filter(own);
        let index = own.next_back()?.index;
        let tokens = self.round.take()?.tokens;
        Some(ReadsConfirmed { tokens, index })
    }
}

impl Core {
    /// Adds a read. [`Now::reads`](crate::Now::reads) returns `token` when a round has confirmed the read. The core has
    /// no deadlines: see [`cancel_reads`](Self::cancel_reads).
    pub fn handle_read(&mut self, token: u64) {
        self.reads.waiting.push(token);
    }

    /// Drops the reads for which `abandoned` returns true.
    pub fn cancel_reads(&mut self, abandoned: &dyn Fn(u64) -> bool) {
        self.reads.waiting.retain(|token| !abandoned(*token));
        if let Some(round) = &mut self.reads.round {
            round.tokens.retain(|token| !abandoned(*token));
        }
    }

    /// The number of read index requests that were retries.
    #[must_use]
    pub const fn read_retries(&self) -> u64 {
        self.reads.retries
    }

    /// Starts or repeats a round if one is due. The round waits while there is no leader, or while this leader has not
    /// committed an entry of its term, because raft-rs would drop the request silently.
    ///
    /// A leader's own read asks all followers. Asking the quickest one first was measured to be no faster.
    pub(super) fn flush_reads(&mut self) {
        let reads = &mut self.reads;
        let begin = match &reads.round {
            None => !reads.waiting.is_empty() || reads.renewal,
            Some(round) => round.again,
        };
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        if !begin || raft.leader_id == 0 || (leads && !raft.commit_to_current_term()) {
            return;
        }
        reads.renewal = false;
        reads.tries += 1;
        let attempt = reads.tries;
        match &mut reads.round {
            Some(round) => {
                (round.last_try, round.ticks, round.again) = (attempt, 0, false);
                reads.retries += 1;
            }
            None => {
                let tokens = std::mem::take(&mut reads.waiting);
                let (first_try, last_try) = (attempt, attempt);
                reads.round = Some(Round { tokens, first_try, last_try, ticks: 0, again: false });
            }
        }
        let context = reads.context(attempt);
        self.lease_asked(&context);
        self.raw.read_index(context);
    }

    /// Gives another member's request for a read index to raft-rs.
    ///
    /// If the leader and that member are a majority, the answer takes the place of the heartbeats (O24). The member
    /// drops it if it has reached a later term, as it would refuse a heartbeat. So an answer that it accepts shows that
    /// a majority was still in the leader's term after the reads had arrived.
    pub(super) fn step_read_request(&mut self, request: Message) -> raft::Result<()> {
        let raft = &mut self.raw.raft;
        let is_majority = raft.prs().has_quorum(&[raft.id, request.from].into_iter().collect());
        // With this option raft-rs only skips the heartbeats. No lease or clock is involved.
        let option = if is_majority { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe };
        let usual = std::mem::replace(&mut raft.read_only.option, option);
        let stepped = self.raw.step(request);
        self.raw.raft.read_only.option = usual;
        stepped
    }

    pub(super) fn tick_reads(&mut self) {
        if let Some(round) = &mut self.reads.round {
            round.ticks += 1;
            round.again |= round.ticks >= self.reads.retry_ticks;
        }
    }

    /// The leader or the term changed. Earlier requests may never be answered, so ask again.
    pub(super) fn leader_seen(&mut self, leader: u64) {
        if leader != 0
            && let Some(round) = &mut self.reads.round
        {
            round.again = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both answers are valid for every read of the round, and the last one has the highest index.
    #[test]
    fn of_several_read_states_the_last_is_used() {
        let mut reads = Reads::new(1, 1, 10);
        let round = Round { tokens: vec![7, 8], first_try: 1, last_try: 3, ticks: 0, again: false };
        reads.round = Some(round);
        let state = |attempt, index| ReadState { index, request_ctx: reads.context(attempt) };
        let states = [state(9, 1), state(1, 5), state(2, 6), state(4, 9)];
        let confirmed = reads.confirmed(&states);
        assert_eq!(confirmed, Some(ReadsConfirmed { tokens: vec![7, 8], index: 6 }));
        assert_eq!(reads.confirmed(&states), None, "the round is over");
    }
}
