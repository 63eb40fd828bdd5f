//! Users and roles through their public API.

mod model;
mod records;
mod rules;
mod script;
