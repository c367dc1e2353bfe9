//! The requests that nodes send to each other.

pub(crate) mod agenda;
pub(crate) mod feed;
pub(crate) mod hibernation;
pub(crate) mod kind;
pub(crate) mod messages;
pub(crate) mod query;
pub(crate) mod status;
