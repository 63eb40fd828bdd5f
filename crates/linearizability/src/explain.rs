//! The fewest calls that contradict each other, in words.

use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};

use crate::misfit::Misfit;
use crate::search::{End, OrderSearch, Part};
use crate::{Call, Limits, Precedence, SequentialModel};

/// The longest text has this many calls.
const SHOWN: usize = 50;

/// One attempt to leave calls out may take this part of the time left, and of the configurations.
const ATTEMPTS: u32 = 50;

/// The approximate number of calls with which an answer is compared to decide whether it is vague.
const SAMPLE: usize = 64;

/// With this many possible causes of an answer, the causes are not tried first.
const CAUSES: usize = 8;

/// A set of calls whose answers no order can explain, no matter when the other calls take effect, or whether they do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// Their indexes in the history, in the order in which they were made.
    pub calls: Vec<usize>,
    /// Whether each of these calls is needed for the contradiction. If `false`, the time ran out before all unneeded
    /// calls were removed.
    pub shortest: bool,
    text: String,
}

/// Each call in a line, with its client and its times in milliseconds.
impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Finds the contradicting calls in a part of the history that cannot be explained up to the answer of `wrong`.
pub(super) fn contradiction<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    part: &[Part],
    wrong: usize,
    limits: &Limits,
) -> Option<Contradiction> {
    find(model, history, part, wrong, &[], limits, true)
}

/// Looks for contradicting calls around an answer that does not fit a known order. `None` proves nothing.
pub(super) fn near<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    part: &[Part],
    misfit: &Misfit<M::Answer>,
    limits: &Limits,
) -> Option<Contradiction> {
    find(model, history, part, misfit.call, &misfit.causes, limits, false)
}

/// Finds the contradicting calls around the answer of `wrong`, which should perhaps have come from `ignored`.
fn find<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    part: &[Part],
    wrong: usize,
    ignored: &[usize],
    limits: &Limits,
    is_certain: bool,
) -> Option<Contradiction> {
    let begun = Instant::now();
    let at = history[wrong].answered_at().unwrap_or(Duration::MAX);

    // A later call cannot affect the wrong answer, but it may explain a later answer to an earlier call.
    let end = answered_calls(part, at).filter_map(|call| call.answered).max().unwrap_or(at);
    let before: Vec<Part> = part.iter().filter(|call| call.called <= end).copied().collect();
    let mut answered: Vec<usize> = answered_calls(&before, at).map(|call| call.call).collect();
    answered.sort_by_key(|&call| history[call].answered_at());

    // Most contradictions consist of the wrong answer, its causes, and the last few other calls.
    let clues = Clues { model, history, part: &before };
    let mut causes = clues.causes(wrong);
    causes.extend(ignored);
    answered
        .sort_by_cached_key(|&call| (call == wrong, causes.contains(&call), !clues.is_vague(call)));

    let refusals = !is_certain;
    let part = &before[..];
    let mut reduction = Reduction { model, history, part, begun, limits, refusals, shortest: true };
    let is_found = reduction.keep_last(&mut answered);
    if !is_found && !is_certain {
        return None;
    }
    reduction.shorten(&mut answered);

    // Perhaps a write that was refused would explain it all: then its answer belongs to the contradiction.
    reduction.refusals = true;
    if !refusals && !reduction.contradicts(&answered) {
        clues.add_refusals(&mut answered);
        reduction.shorten(&mut answered);
    }

    answered.sort_by_key(|&call| history[call].called);
    let shortest = reduction.shortest;
    let writes = before.iter().filter(|call| !clues.only_reads(call.call));
    let others = writes.filter(|call| !answered.contains(&call.call)).count();
    let mut text = text(history, &answered, others, shortest);
    if !shortest {
        let at = at.as_secs_f64() * 1e3;
        let _ = write!(
            text,
            "\n  All answers before {at:.3} ms can be explained, the one at that time cannot."
        );
    }
    Some(Contradiction { calls: answered, shortest, text })
}

/// The calls that were made no later than `called_by`, and got an answer at any time.
fn answered_calls(part: &[Part], called_by: Duration) -> impl Iterator<Item = &Part> {
    part.iter().filter(move |call| call.called <= called_by && call.answered.is_some())
}

/// Removes calls from a contradiction for as long as the remaining calls still contradict each other.
struct Reduction<'a, M: SequentialModel> {
    model: &'a M,
    history: &'a [Call<M::Operation, M::Answer>],
    part: &'a [Part],
    begun: Instant,
    limits: &'a Limits,
    /// Whether a write whose refusal is left out may have happened after all.
    refusals: bool,
    /// Whether the contradiction is known to be minimal, so that removing any remaining call would resolve it.
    shortest: bool,
}

impl<M: SequentialModel> Reduction<'_, M> {
    /// Whether no order explains the answers of `kept`, regardless of the outcomes of the other writes.
    ///
    /// The answers of all other calls are ignored, so those calls may take effect at any later time, or never. A
    /// contradiction that remains does not depend on their answers.
    fn contradicts(&mut self, kept: &[usize]) -> bool {
        // Some attempts take much longer than others, so none gets the whole budget.
        let time = self.limits.time.saturating_sub(self.begun.elapsed()) / ATTEMPTS;
        if time < Duration::from_millis(1) {
            self.shortest = false;
            return false;
        }
        let configurations = self.limits.configurations / ATTEMPTS as usize;
        let limits = Limits { time, configurations };

        let mut sorted = kept.to_vec();
        sorted.sort_unstable();
        let some: Vec<Part> =
            self.part.iter().filter_map(|call| self.forget_unless_kept(*call, &sorted)).collect();

        let end = OrderSearch::new(self.model, self.history, &some, Instant::now(), &limits).run();
        self.shortest &= !matches!(end, End::OutOfTime | End::OutOfMemory);
        matches!(end, End::Contradiction { .. })
    }

    /// `call` without its answer, unless it is in the sorted list `kept`. `None` if the call is left out altogether.
    fn forget_unless_kept(&self, call: Part, kept: &[usize]) -> Option<Part> {
        if kept.binary_search(&call.call).is_ok() {
            return Some(call);
        }
        let (operation, answer) = self.history[call.call].done();
        if !self.refusals && self.model.only_reads(operation, answer) {
            return None;
        }
        Some(Part { answered: None, ..call })
    }

    /// Tries the last 2, 4, 8 and so on of `calls`, and keeps the first such set that is a contradiction. Returns
    /// whether there is one.
    fn keep_last(&mut self, calls: &mut Vec<usize>) -> bool {
        let mut count = 2;
        while count < calls.len() {
            let first = calls.len() - count;
            if self.contradicts(&calls[first..]) {
                calls.drain(..first);
                return true;
            }
            count *= 2;
        }
        false
    }

    /// Tries to remove chunks of calls, and halves the chunk size until it is one call.
    fn shorten(&mut self, calls: &mut Vec<usize>) {
        let mut chunk = calls.len().div_ceil(2);
        loop {
            self.shortest = true;
            let mut from = 0;
            while from < calls.len() {
                if self.begun.elapsed() > self.limits.time {
                    self.shortest = false;
                    return;
                }
                let to = (from + chunk).min(calls.len());
                let rest = [&calls[..from], &calls[to..]].concat();
                if !rest.is_empty() && self.contradicts(&rest) {
                    *calls = rest;
                } else {
                    from = to;
                }
            }

            if chunk <= 1 {
                return;
            }
            chunk = chunk.div_ceil(2);
        }
    }
}

/// Which calls an answer may come from.
struct Clues<'a, M: SequentialModel> {
    model: &'a M,
    history: &'a [Call<M::Operation, M::Answer>],
    part: &'a [Part],
}

impl<M: SequentialModel> Clues<'_, M> {
    fn only_reads(&self, call: usize) -> bool {
        let (operation, answer) = self.history[call].done();
        self.model.only_reads(operation, answer)
    }

    /// Adds the writes that were refused, and that these calls, or each other, would have seen.
    fn add_refusals(&self, calls: &mut Vec<usize>) {
        let mut looked = 0;
        while let Some(&later) = calls.get(looked) {
            looked += 1;
            let later = self.history[later].done();
            for Part { call, .. } in self.part {
                let operation = &self.history[*call].operation;
                let is_seen = self.model.precedence((operation, None), later) == Precedence::Seen;
                let is_refusal = self.only_reads(*call) && !self.model.only_reads(operation, None);
                if is_refusal && is_seen && !calls.contains(call) {
                    calls.push(*call);
                }
            }
        }
    }

    fn helps(&self, earlier: usize, later: usize) -> bool {
        if self.only_reads(earlier) {
            return false;
        }
        let precedence =
            self.model.precedence(self.history[earlier].done(), self.history[later].done());
        precedence == Precedence::Seen
    }

    /// Whether many others could have led to this answer, such as to a swap that was refused.
    fn is_vague(&self, call: usize) -> bool {
        let step = (self.part.len() / SAMPLE).max(1);
        let sample = self.part.iter().step_by(step).map(|other| other.call);
        sample.filter(|&other| self.helps(other, call)).nth(2).is_some()
    }

    /// The calls that this answer comes from, and those that they come from, as long as they are few.
    fn causes(&self, wrong: usize) -> Vec<usize> {
        let mut causes = vec![wrong];
        let mut looked = 0;
        while causes.len() < CAUSES
            && let Some(&later) = causes.get(looked)
        {
            looked += 1;
            let new = self.part.iter().map(|call| call.call);
            let new = new.filter(|call| !causes.contains(call) && self.helps(*call, later));
            let new: Vec<usize> = new.take(CAUSES).collect();
            if new.len() < CAUSES {
                causes.extend(new);
            }
        }
        causes
    }
}

fn text<O: fmt::Debug, A: fmt::Debug>(
    history: &[Call<O, A>],
    calls: &[usize],
    others: usize,
    shortest: bool,
) -> String {
    let mut text =
        format!("not linearizable: no order explains the answers of these {} calls", calls.len());
    if others > 0 {
        let _ = write!(text, ", whatever came of {others} other writes to the same keys");
    }
    if !shortest {
        text.push_str(" (fewer may do: the time was up)");
    }

    let hidden = calls.len().saturating_sub(SHOWN);
    if hidden > 0 {
        let _ = write!(text, "\n  {hidden} earlier ones, and");
    }
    for call in &calls[hidden..] {
        text.push_str(&line(&history[*call]));
    }
    text
}

/// A line break, and a call with its client and its times.
pub(super) fn line<O: fmt::Debug, A: fmt::Debug>(call: &Call<O, A>) -> String {
    let Call { client, operation, called, answered } = call;
    let from = millis(*called);
    match answered {
        Some((at, answer)) => {
            let to = millis(*at);
            format!("\n  client {client}, {from} to {to} ms: {operation:?} -> {answer:?}")
        }
        None => format!("\n  client {client}, from {from} ms: {operation:?} without an answer"),
    }
}

fn millis(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64() * 1e3)
}
