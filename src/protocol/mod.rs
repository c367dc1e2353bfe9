//! The client protocol that REST and sockets share: paths, frames, problems and close codes.
//!
//! The JSON form of a message is in `delivery::encode`, which encodes it once for all connections.

pub mod channel;
pub mod close;
pub mod era;
pub mod frames;
pub mod path;
pub mod problem;
pub mod request;
pub mod resume;
