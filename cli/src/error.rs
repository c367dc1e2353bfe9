//! The errors of the client commands, and their exit codes (docs/build/scripts.md).

use std::io;
use std::time::Duration;

use serde::Deserialize;

use crate::secrets::TOKEN_VARIABLE;
use accord_common::net::outbound::RequestError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument or a file is invalid.
    #[error("{0}")]
    Input(String),
    #[error("{0}")]
    NotFound(String),
    /// No connection was made, so nothing was sent.
    #[error("{0}")]
    Unreachable(String),
    /// No response arrived. A write may have committed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{}{}", .0.detail, .0.advice())]
    Rejected(Problem),
    #[error("the response is not from an Accord node: {0}")]
    Protocol(String),
    #[error("the cluster is available but degraded")]
    Degraded,
    /// Another change has undone the one that the command waits for.
    #[error("stopped waiting, because {0}")]
    Overtaken(String),
    /// A backup cannot be read, written or restored.
    #[error("{0}")]
    Backup(String),
    /// A file of a backup is damaged or missing. `file` is its name in the target.
    #[error("{text}")]
    Damaged { file: String, text: String },
    #[error("interrupted")]
    Interrupted,
    /// The reader closed the pipe, as `head` does.
    #[error("standard output is closed")]
    OutputClosed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}: {1}")]
    Context(String, Box<Error>),
}

/// An error response from a node or from a proxy in front of it.
#[derive(Debug, Deserialize)]
pub struct Problem {
    pub status: u16,
    pub detail: String,
    /// The problem type. Error frames call this field `problem`.
    #[serde(default, rename = "type", alias = "problem")]
    pub kind: String,
    /// The number of groups that need a node which cannot stop.
    pub groups: Option<u64>,
    #[serde(skip)]
    pub retry_after: Option<Duration>,
}

impl Error {
    /// Parses an `error` frame of an event stream.
    pub fn of_frame(frame: &str) -> Error {
        // The tag consumes the frame's own `type`, which would collide with the problem's.
        #[derive(Deserialize)]
        #[serde(tag = "type", rename_all = "lowercase")]
        enum Frame {
            Error(Problem),
        }
        serde_json::from_str(frame).map_or_else(Error::from, |Frame::Error(it)| Error::Rejected(it))
    }

    pub fn context(self, context: impl Into<String>) -> Error {
        Error::Context(context.into(), Box::new(self))
    }

    pub fn damaged_file(&self) -> Option<&str> {
        match self {
            Error::Damaged { file, .. } => Some(file),
            Error::Context(_, cause) => cause.damaged_file(),
            _ => None,
        }
    }

    pub fn status(&self) -> Option<u16> {
        match self {
            Error::Rejected(problem) => Some(problem.status),
            _ => None,
        }
    }

    /// Returns whether the channel has been recovered since its era was read.
    pub fn is_era_change(&self) -> bool {
        matches!(self, Error::Rejected(problem) if problem.kind == "/problems/era-changed")
    }

    /// Returns whether retention has removed the requested messages.
    pub fn is_trimmed(&self) -> bool {
        matches!(self, Error::Rejected(problem) if problem.kind == "/problems/gone")
    }

    /// Returns whether the request was refused because of its content.
    pub fn is_bad_input(&self) -> bool {
        matches!(self, Error::Input(_))
            || matches!(self.status(), Some(400 | 413 | 422)) && !self.is_over_quota()
    }

    fn is_over_quota(&self) -> bool {
        matches!(self, Error::Rejected(problem) if problem.kind == "/problems/quota-exceeded")
    }

    /// Returns whether a retry may succeed, later or on another node.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Unreachable(_) | Error::Unavailable(_))
            || matches!(self.status(), Some(408 | 429 | 500 | 502..=504 | 507))
    }

    /// Returns whether a write may have committed despite the error. This includes 503, which may come from a
    /// proxy.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::Unavailable(_) | Error::Protocol(_))
            || matches!(self.status(), Some(408 | 500 | 502..=504))
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Error::OutputClosed => 0,
            Error::Io(_)
            | Error::Protocol(_)
            | Error::Overtaken(_)
            | Error::Backup(_)
            | Error::Damaged { .. }
            | Error::Interrupted => 1,
            Error::Input(_) => 2,
            Error::Unreachable(_) | Error::Unavailable(_) => 3,
            Error::NotFound(_) => 5,
            Error::Degraded => 6,
            Error::Rejected(problem) if problem.kind == "/problems/version-mismatch" => 7,
            Error::Rejected(_) if self.is_over_quota() => 1,
            Error::Rejected(problem) => match problem.status {
                400 | 413 | 422 => 2,
                408 | 429 | 500.. => 3,
                401 | 403 => 4,
                404 | 410 => 5,
                _ => 1,
            },
            Error::Context(_, cause) => cause.exit_code(),
        }
    }
}

impl Problem {
    fn advice(&self) -> String {
        match self.status {
            401 => format!(" Put it in {TOKEN_VARIABLE}."),
            _ if self.kind == "/problems/unknown-path" => {
                " Check --urls; the node may also be too old for this command.".to_owned()
            }
            _ => String::new(),
        }
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Error {
        match error {
            RequestError::Invalid(cause) => Error::Input(cause),
            RequestError::Connect(_) => Error::Unreachable(error.to_string()),
            RequestError::Tls(_) => {
                Error::Unreachable(format!("{error} (--ca-file adds a certificate authority)"))
            }
            RequestError::Transfer(cause) => Error::Unavailable(cause),
        }
    }
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Error {
        RequestError::from(error).into()
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Error {
        Error::Unavailable("the request timed out".to_owned())
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error::Protocol(error.to_string())
    }
}
