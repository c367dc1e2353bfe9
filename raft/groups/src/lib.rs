//! The open Raft groups of a node. Only `accord_raft` uses this crate, and adds the controllers and the node's facade.
//!
//! ```text
//! groups        the open groups: lanes, replicas, elections, feeds, and the handlers of requests to replicas
//! witness       checks of the peers' disks, eras and feature levels
//! context       the options, store and state that all of the above share
//! health        clocks, disk space, vitals     roster   the nodes and their links     rpc   peer requests
//! api           the public types               fair     the shares of servers and users in a pool
//! ```
//! A folder uses only those below it. A group does not depend on other groups, elections or hibernation; it reaches
//! them only through the trait in `groups/group/host.rs`.

// This crate is internal, and is documented with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod api;
pub mod budget;
pub mod context;
pub mod fair;
pub mod groups;
pub mod health;
#[cfg(feature = "planted-bugs")]
pub mod planted;
#[cfg(feature = "sim")]
pub mod planted_membership;
pub mod roster;
pub mod rpc;
pub mod witness;
