//! Flags, the configuration file, and the log.
