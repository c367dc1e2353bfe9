//! Accord's promises, tested from outside: real processes, real sockets.
//!
//! One binary, so that all of it links once and the tests that harm nobody share
//! one three-node cluster. Tests that kill, pause or mislead nodes start a
//! cluster of their own. Every test has a hard deadline and waits on
//! conditions only. `ACCORD_BIN` tests another binary, `ACCORD_SEED` replays a
//! randomised test, `ACCORD_KEEP` keeps data and logs.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used, clippy::large_futures)]

mod subscriptions;
mod support;

mod access;
mod addresses;
mod agents;
mod any_node;
mod auto_rejoin;
mod backup;
mod bad_requests;
mod bench;
mod between;
mod bodies;
mod cgroup;
mod changes;
mod client_commands;
mod command_line;
mod configuration;
mod connecting;
mod copies;
mod costs;
mod creating;
mod crowd;
mod damage;
mod disk;
mod eras;
mod erasure;
mod events;
mod failover_results;
mod fast_path;
mod formats;
mod full_disk;
mod hangup;
mod hibernation;
mod http_manners;
mod idempotency;
mod idle_feeds;
mod last_copy;
mod leader_loss;
mod lists;
mod local_cluster;
mod logical_hash;
mod membership;
mod memory;
mod multiplex;
mod names;
mod objects;
mod operating;
mod paging;
mod peer_port;
mod plain_socket;
#[cfg(feature = "planted-bugs")]
mod planted;
#[cfg(feature = "planted-bugs")]
mod planted_panics;
mod posting;
mod presence;
mod read_your_writes;
mod readiness;
mod reads;
mod rejoin;
mod repairs;
mod restart;
mod rich_socket;
mod scheduled;
mod scripts;
mod shares;
mod sizes;
mod snapshots;
mod socket_survival;
mod state;
mod stopping;
mod troubles;
mod unwritten_log;
mod web;
mod writer;
