//! The definition of a workload.

use std::path::Path;

use crate::Result;
use crate::args::Args;
use crate::report::Report;

/// A named measurement.
#[derive(Clone, Copy)]
pub struct Work {
    pub name: &'static str,
    pub title: &'static str,
    /// What is timed, and what to know about it.
    pub notes: &'static str,
    pub run: fn(&Setting<'_>, &mut Report) -> Result<()>,
}

/// The environment of a running workload.
pub struct Setting<'a> {
    pub args: &'a Args,
    pub dir: &'a Path,
}
