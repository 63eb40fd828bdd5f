//! Measures contenders in turns, so that all of them meet the same noise.

use std::time::{Duration, Instant};

/// What a contender does in its turn: a few operations, and a sample for each.
pub type Turn<'a, E> = Box<dyn FnMut(&mut Vec<f64>) -> Result<(), E> + 'a>;

/// Rounds that are always run, however slow they are.
const MIN_ROUNDS: usize = 5;

/// Parts of a run, each with a median of its own. A disturbance that lasts for one part does not move the median of
/// these medians.
const BLOCKS: usize = 9;

/// How long a run lasts.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub time: Duration,
    pub rounds: usize,
}

/// A summary of one contender's samples, in their unit.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The median of the medians of blocks.
    pub p50: f64,
    /// The 10th percentile, which noise affects least.
    pub p10: f64,
    pub p99: f64,
    pub samples: usize,
    /// The median of each block, in order. Blocks without samples are not a number.
    pub blocks: [f64; BLOCKS],
}

/// Lets the contenders take turns until the budget is used up. The first round warms up and does not count. Every
/// second one of the others runs in reverse order, so that no contender always follows the same other one.
pub fn take_turns<E>(contenders: &mut [Turn<'_, E>], budget: Budget) -> Result<Vec<Vec<f64>>, E> {
    let n = contenders.len();
    let mut samples = vec![Vec::new(); n];
    let begun = Instant::now();
    for round in 0..=budget.rounds.max(MIN_ROUNDS) {
        for turn in 0..n {
            let turn = if round % 2 == 0 { turn } else { n - 1 - turn };
            let who = (round / 2 + turn) % n;
            contenders[who](&mut samples[who])?;
        }
        if round == 0 {
            for warm_up in &mut samples {
                warm_up.clear();
            }
        } else if round >= MIN_ROUNDS && begun.elapsed() > budget.time {
            break;
        }
    }
    Ok(samples)
}

/// Runs `operation` and returns how many nanoseconds it took.
pub fn timed<T, E>(operation: impl FnOnce() -> Result<T, E>) -> Result<f64, E> {
    let begun = Instant::now();
    let done = std::hint::black_box(operation()?);
    let took = begun.elapsed().as_nanos() as f64;
    drop(done);
    Ok(took)
}

/// Summarises samples, given in the order in which they were taken.
pub fn summary(samples: &[f64]) -> Summary {
    let block = samples.len().div_ceil(BLOCKS).max(1);
    let medians: Vec<f64> = samples.chunks(block).map(|block| quantile(block, 0.5)).collect();
    Summary {
        p50: quantile(&medians, 0.5),
        p10: quantile(samples, 0.1),
        p99: quantile(samples, 0.99),
        samples: samples.len(),
        blocks: std::array::from_fn(|at| medians.get(at).copied().unwrap_or(f64::NAN)),
    }
}

fn quantile(samples: &[f64], q: f64) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = (sorted.len().saturating_sub(1) as f64 * q).round() as usize;
    sorted.get(at).copied().unwrap_or(f64::NAN)
}
