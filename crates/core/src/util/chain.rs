//! Errors in log lines, with all their sources.

use std::error::Error;
use std::fmt;

/// Formats an error followed by its sources, leaving out those whose text the one before already ends with.
#[derive(Debug)]
pub struct Chain<'a>(pub &'a dyn Error);

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut previous = self.0.to_string();
        f.write_str(&previous)?;
        let mut source = self.0.source();
        while let Some(error) = source {
            let text = error.to_string();
            if !previous.ends_with(&text) {
                write!(f, ": {text}")?;
            }
            (previous, source) = (text, error.source());
        }
        Ok(())
    }
}
