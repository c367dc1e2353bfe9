//! Configuration errors, and helpers that the sections use to validate their values.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// An unreadable or invalid configuration. The message tells the operator what to change.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    /// Invalid TOML, an unknown key, or a value of the wrong type. The message omits the line's text, which
    /// may contain a secret.
    #[error("{origin} is not a valid configuration: {place}{message}")]
    Syntax {
        origin: String,
        place: Location,
        message: String,
    },
    #[error("{key} {reason}")]
    Invalid { key: String, reason: String },
    #[error("there is no [[node]] with id {node}; the configuration has {known}")]
    NoSuchNode { node: u64, known: String },
}

/// The line and column of an error, if known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location(pub Option<(usize, usize)>);

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some((line, column)) => write!(f, "line {line}, column {column}: "),
            None => Ok(()),
        }
    }
}

pub fn within<T: PartialOrd + Display>(
    key: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), ConfigError> {
    if range.contains(&value) {
        return Ok(());
    }
    let (least, most) = (range.start(), range.end());
    Err(invalid(
        key,
        format!("must be {least} to {most}, not {value}"),
    ))
}

pub fn invalid(key: &str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Invalid {
        key: key.to_owned(),
        reason: reason.into(),
    }
}
