//! Watches: each rule of etcd's protocol by itself, and random histories with clients that read, stall and reconnect.

#![expect(clippy::print_stdout, reason = "a random history that fails says which it was")]

mod costs;
mod denied;
mod histories;
mod large;
mod rules;
mod script;
mod slow;
