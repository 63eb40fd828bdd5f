//! What a service asks of the library: state in a database, sessions, events, joins, priorities, waits and settings.

mod backups;
mod database;
mod events;
mod fingerprints;
mod members;
mod own_data;
mod restores;
mod session_stores;
mod sessions;
mod waits;
