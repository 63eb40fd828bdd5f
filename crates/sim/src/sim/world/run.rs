//! One run from its start to its verdict.

use std::time::Duration;

use oarlock_core::StateMachine;
use oarlock_core::util::ids::with_seeded_ids;

use super::World;
use crate::sim::case::Case;
use crate::sim::report::{Failure, Outcome, panics};
use crate::sim::workload::Setup;

/// The simulated time after the last fault within which every member writes again: 60 election timeouts.
pub const HEALS_WITHIN: Duration = Duration::from_mins(1);

/// Runs one case. Returns the last `lines` lines of the trace, and the result.
pub(crate) fn run<M: StateMachine>(
    setup: &Setup<M>,
    case: &Case,
    lines: usize,
) -> (Vec<String>, Result<Outcome, Box<Failure>>) {
    let case = case.resolved();
    let mut world = World::new(setup, case, lines);

    // The ids of data directories and the like come from the thread's generator. No step of a run depends on their
    // values.
    let before = fastrand::get_seed();
    fastrand::seed(world.case.seed);
    let done = panics::catch(|| with_seeded_ids(|| run_to_end(&mut world)));
    fastrand::seed(before);

    let result = done.map(|()| world.outcome).map_err(|mut reason| {
        if let Some(applying) = &world.env.trace.applying {
            reason = format!("{reason}\n{applying}");
        }
        Box::new(Failure {
            states: world.env.trace.states.number(),
            repeats: true,
            case: world.case,
            events: world.outcome.events,
            time: Duration::from_millis(world.env.trace.now),
            disturbances: world.disturbances,
            idle: world.idle,
            reason,
            trace: Vec::new(),
        })
    });
    (world.env.trace.into_lines(), result)
}

fn run_to_end<M: StateMachine>(world: &mut World<'_, M>) -> Result<(), String> {
    let end = world.case.time.unwrap_or_default().as_millis() as u64;
    world.bootstrap()?;
    while world.step(end)? {}
    world.env.trace.now = end;
    heal_and_check(world)
}

/// Ends the faults, waits until every member has written, and checks the clients' history.
pub(super) fn heal_and_check<M: StateMachine>(world: &mut World<'_, M>) -> Result<(), String> {
    let end = world.env.trace.now;
    world.heal();

    await_healing(world, end + HEALS_WITHIN.as_millis() as u64)?;

    world.check_history()?;
    if world.outcome.stranded == 0 {
        world.end_subscribers()?;
    }

    world.outcome.time = Duration::from_millis(world.env.trace.now);
    world.outcome.healed_in = Duration::from_millis(world.env.trace.now - end);
    world.outcome.holds = world.env.holds;
    world.outcome.coverage = world.env.features.are_on.then_some(world.env.features.coverage);
    world.outcome.committed = world.cluster.witness.committed();
    world.outcome.trace = world.env.trace.number();
    Ok(())
}

/// Runs until the cluster is healed, or is found to be stranded at the time `limit`.
fn await_healing<M: StateMachine>(world: &mut World<'_, M>, limit: u64) -> Result<(), String> {
    let mut writers = world.wrote.len();
    let mut next_check = world.env.trace.now;
    loop {
        let goes_on = world.step(limit)?;
        if world.env.trace.now >= next_check || writers != world.wrote.len() {
            writers = world.wrote.len();
            next_check = world.env.trace.now + 50;
            if world.is_healed()? {
                return Ok(());
            }
        }
        if !goes_on {
            break;
        }
    }

    if !world.cluster.is_stranded() {
        return Err(format!(
            "nothing fails any more for {HEALS_WITHIN:?}, and only {:?} have written{}",
            world.wrote,
            world.progress_report()
        ));
    }
    world.outcome.stranded = 1;
    Ok(())
}
