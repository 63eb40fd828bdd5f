//! The log through its public interface: normal use, refused requests, crashes, failing calls and damage.
#![cfg(feature = "testing")]

mod basics;
mod confined;
mod crash;
mod damage;
mod descriptors;
mod directory;
mod durable;
mod eviction;
mod faults;
mod footers;
mod golden;
mod maintainer;
mod mistakes;
mod model;
mod open_files;
mod pairs;
mod pieces;
mod rebuild;
mod recycle;
mod repair;
mod reserve;
mod rot;
mod simdisk;
mod simdisk_log;
mod simdisk_real;
mod snapshot;
mod snapshot_crash;
mod snapshot_pairs;
mod states;
mod threads;
mod tools;
mod truncation;
mod unreadable;
mod util;
mod vectored;
