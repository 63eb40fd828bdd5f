//! The other members, as a starting member sees them: founding or joining with them, and their addresses.

pub(crate) mod founding;
pub(crate) mod moved_members;
pub(crate) mod peers;
