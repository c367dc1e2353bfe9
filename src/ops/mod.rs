//! Operations that REST and sockets share.

pub mod app;
pub mod subscribe;
