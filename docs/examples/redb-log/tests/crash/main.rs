//! The log, and a node over it, through power cuts and restarts.

mod disk;
mod node;
mod store;
