//! Users and roles through their public API.

mod large;
mod model;
mod records;
mod rules;
mod script;
