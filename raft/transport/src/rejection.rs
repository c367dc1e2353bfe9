//! The error with which a node rejects a peer's request.

use std::borrow::Cow;
use std::fmt::Display;

/// An error message for the caller. It is plain text because the caller may run a different version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejection(Cow<'static, str>);

impl Rejection {
    /// Creates a rejection from an error's message.
    pub fn of(error: impl Display) -> Rejection {
        Rejection(error.to_string().into())
    }
}

impl From<&'static str> for Rejection {
    fn from(why: &'static str) -> Rejection {
        Rejection(why.into())
    }
}

impl From<String> for Rejection {
    fn from(why: String) -> Rejection {
        Rejection(why.into())
    }
}
