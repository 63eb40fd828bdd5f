#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod change;
pub use change::{Change, PasswordHash, TokenHash};

mod error;
pub use error::{AuthError, DecodeError};

mod permission;
pub use permission::{Access, Permission, Role};

mod rights;
pub use rights::{Identity, Rights};

mod users;
pub use users::{ROOT, User, Users};

mod merged;
mod record;
mod table;
mod tree;
