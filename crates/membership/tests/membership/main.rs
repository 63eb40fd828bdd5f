//! Members, changes and rescues through the public API.

mod cluster;
mod configuration;
mod founding;
mod properties;
mod standalone;
