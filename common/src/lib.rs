//! The code that the node and the client commands share: `cluster.toml`, TLS, outbound HTTP, and the syntax of
//! message data and parts, slash commands and backup requests.

// This crate is internal, and is documented with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod backup;
pub mod command;
pub mod config;
pub mod data;
pub mod net;
pub mod part;
