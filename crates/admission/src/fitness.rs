//! The query for whether a running member takes part in writes.

use bytes::Bytes;
use oarlock_core::Vitals;
use oarlock_transport::{QueryError, Refusal};

/// What a running member can do for its cluster. The numbers are sent over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Fitness {
    /// The member votes, and takes entries.
    Fit = 1,
    /// The member votes, and its disk is nearly full.
    Full = 2,
    /// The member neither votes nor takes entries.
    Quarantined = 3,
}

impl Fitness {
    /// The kind of the query, which has no payload.
    pub const QUERY: &str = "oarlock.fitness";

    /// The answer of a node with these vitals.
    #[must_use]
    pub fn answer(vitals: &Vitals) -> Bytes {
        let fitness = if vitals.is_quarantined {
            Self::Quarantined
        } else if vitals.is_disk_full {
            Self::Full
        } else {
            Self::Fit
        };
        Bytes::copy_from_slice(&[fitness as u8])
    }

    /// Reads the result of the query; `None` if no process has answered. A process without an answer is fit.
    #[must_use]
    pub fn of(answer: &Result<Bytes, QueryError>) -> Option<Self> {
        match answer {
            Ok(answer) => [Self::Fit, Self::Full, Self::Quarantined]
                .into_iter()
                .find(|fitness| answer[..] == [*fitness as u8]),
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Some(Self::Fit),
            Err(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_their_bytes() {
        let mut vitals = Vitals::default();
        for (is_quarantined, is_disk_full, byte, fitness) in [
            (false, false, 1, Fitness::Fit),
            (false, true, 2, Fitness::Full),
            (true, true, 3, Fitness::Quarantined),
        ] {
            (vitals.is_quarantined, vitals.is_disk_full) = (is_quarantined, is_disk_full);
            let answer = Fitness::answer(&vitals);
            assert_eq!((answer.to_vec(), Fitness::of(&Ok(answer))), (vec![byte], Some(fitness)));
        }
    }
}
