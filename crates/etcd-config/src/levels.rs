//! The levels that `--max-levels` may name.

use oarlock_membership::{Levels, ParseLevelsError};

/// The lowest levels at which a server runs: the library's floor, and the machine level with history and leases.
pub const FLOOR: Levels = Levels::new(7, 1);

pub(crate) fn parse_max_levels(text: &str) -> Result<Levels, String> {
    let cap: Levels = text.parse().map_err(|error: ParseLevelsError| error.to_string())?;
    if !cap.covers(FLOOR) {
        return Err(format!(
            "no member runs below level {FLOOR}: leave the flag out, or use --max-levels=7.4 to keep a rollback to \
             commit 114788d4 possible"
        ));
    }
    Ok(cap)
}
