//! Why a node rejects what another one asks of it.

use std::borrow::Cow;
use std::fmt::Display;

/// A sentence for the caller: another program, perhaps of another version, so that nothing but text fits all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejection(Cow<'static, str>);

impl Rejection {
    /// In the words of an error.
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
