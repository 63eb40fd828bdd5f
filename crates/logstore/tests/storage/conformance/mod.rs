//! The suites of `testing`: this crate's own implementations pass, and each check catches what breaks its promise.

mod bugs;
mod logs;
mod snapshots;

use bugs::each_check_catches_its_bug;
