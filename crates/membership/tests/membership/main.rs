//! Members, changes and rescues through the public API.

mod bootstrap;
mod cluster;
mod configuration;
mod plain;
mod profiles;
mod properties;
mod requests;
mod standalone;
