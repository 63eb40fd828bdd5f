//! The order of applying: [`Applier`] turns committed entries into steps, and [`Machine`] calls a state machine for
//! them.

mod applier;
pub use applier::{Action, Applier, MembersEntry};

mod machine;
pub use machine::Machine;

mod step;
pub use step::{Command, Step};
