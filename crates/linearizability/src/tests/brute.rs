//! The definition of linearizability, tried order by order.

use crate::{Call, SequentialModel};

pub(crate) trait Brute: SequentialModel {
    /// Whether some order of the calls in `left` explains their answers from this state on.
    fn explained_from(
        &self,
        state: &Self::State,
        left: &[&Call<Self::Operation, Self::Answer>],
    ) -> bool {
        // What was never answered may never happen.
        left.iter().all(|call| call.answered.is_none())
            || left.iter().enumerate().any(|(place, first)| {
                let is_first = left.iter().all(|other| {
                    other.answered.as_ref().is_none_or(|(answered, _)| *answered >= first.called)
                });
                let answer = first.answered.as_ref().map(|(_, answer)| answer);
                is_first
                    && self.step(state, &first.operation, answer).is_some_and(|state| {
                        let rest = [&left[..place], &left[place + 1..]].concat();
                        self.explained_from(&state, &rest)
                    })
            })
    }
}

impl<M: SequentialModel> Brute for M {}

pub(crate) fn explained<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
) -> bool {
    model.explained_from(&model.initial(), &history.iter().collect::<Vec<_>>())
}
