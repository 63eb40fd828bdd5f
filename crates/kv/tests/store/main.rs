//! The store through its public API.

mod backups;
mod golden;
mod histories;
mod images;
mod leases;
mod listings;
mod model;
mod random;
mod rules;
mod shared;
mod watches;
