//! Members, changes and rescues through the public API.

mod cluster;
mod configuration;
mod founding;
mod plain;
mod profiles;
mod properties;
mod requests;
mod standalone;
