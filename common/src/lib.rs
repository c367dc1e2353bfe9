//! The code that the node and the client commands share: `cluster.toml`, TLS, outbound HTTP, and the syntax of
//! message data, slash commands and backup requests.

pub mod backup;
pub mod command;
pub mod config;
pub mod data;
pub mod net;
