//! Lease checkpoints.
