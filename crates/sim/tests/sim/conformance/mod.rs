//! The suite for state machines: a correct machine passes, and each check catches what breaks its promise.

#[path = "../../../../logstore/tests/storage/conformance/bugs.rs"]
mod bugs;
mod machines;
mod own_data;

use bugs::each_check_catches_its_bug;
