//! What the callers were told, and whether a state agrees with it.

use std::collections::HashMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The command is in progress, its caller was killed, or its error was not definite.
    Unknown,
    Refused,
    /// The answer, which is the command's place among all, from 1.
    Acknowledged(usize),
}

/// The fate of each command, by its id.
pub(super) type Ledger = HashMap<String, Fate>;

/// Compares the ledger with the ids that a member has applied, in their order.
pub(super) fn check(ledger: &Ledger, applied: &str) -> Result<(), String> {
    let mut places = HashMap::new();
    for (id, place) in applied.split_whitespace().zip(1..) {
        match ledger.get(id) {
            _ if places.insert(id, place).is_some() => return Err(format!("{id} counts twice")),
            None => return Err(format!("{id} counts, but was never proposed")),
            Some(Fate::Refused) => return Err(format!("{id} counts, but was definitely refused")),
            Some(_) => {}
        }
    }
    ledger.iter().try_for_each(|(id, fate)| match (fate, places.get(id.as_str())) {
        (Fate::Acknowledged(_), None) => Err(format!("{id} was acknowledged, and is lost")),
        (Fate::Acknowledged(answer), Some(place)) if answer != place => {
            Err(format!("{id} was answered with {answer}, but has place {place}"))
        }
        _ => Ok(()),
    })
}

#[test]
fn the_check_notices_lost_doubled_refused_and_misplaced_commands() {
    let fates = [("a", Fate::Acknowledged(1)), ("u", Fate::Unknown), ("r", Fate::Refused)];
    let ledger = fates.map(|(id, fate)| (id.to_owned(), fate)).into();
    assert_eq!((check(&ledger, "a"), check(&ledger, "a u")), (Ok(()), Ok(())));
    for (applied, fault) in [
        ("u", "is lost"),
        ("a a", "twice"),
        ("a u u", "twice"),
        ("a r", "refused"),
        ("a x", "never proposed"),
        ("u a", "has place 2"),
    ] {
        assert!(check(&ledger, applied).is_err_and(|it| it.contains(fault)), "{applied}");
    }
}
