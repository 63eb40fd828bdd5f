//! What is stored: the logs, their encodings, golden files, boots, and the suites for implementers.

#[path = "../support/mod.rs"]
mod support;

mod bootstrap;
mod conformance;
mod encoding;
mod golden;
mod log_stores;
