//! A check that begins with a guess at the order of the calls.

use crate::misfit::{Misfit, follow};
use crate::{Call, CheckError, Contradiction, Limits, SequentialModel, check, explain, parts};

/// As [`check`], with a guess at the order that explains every answer. `order` lists indexes into the history. A good
/// guess is the order of a replicated log, with each read placed at the state that it saw.
///
/// A right guess takes linear time, however many calls were concurrent or never answered. A wrong guess never changes
/// the result. The checker then first examines the calls around the first one that the guess does not explain, and
/// afterwards the whole history.
///
/// # Errors
/// As for [`check`].
pub fn check_guess<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    order: &[usize],
    limits: &Limits,
) -> Result<(), CheckError> {
    let Err(misfit) = follow(model, history, order) else { return Ok(()) };
    match around(model, history, &misfit, limits) {
        Some(found) => Err(CheckError::Contradiction(found)),
        None => check(model, history, limits),
    }
}

/// The fewest calls that no order explains, looked for around a call that does not fit the known one. `None` proves
/// nothing.
#[doc(hidden)]
#[must_use]
pub fn around<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    misfit: &Misfit<M::Answer>,
    limits: &Limits,
) -> Option<Contradiction> {
    let parts = parts::parts(model, history);
    let part = parts.iter().find(|part| part.iter().any(|call| call.call == misfit.call))?;
    explain::near(model, history, part, misfit, limits)
}
