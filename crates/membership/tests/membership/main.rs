//! Members, changes and rescues through the public API.

mod cluster;
mod configuration;
mod founding;
mod plain;
mod properties;
mod standalone;
