//! Tests of the store's public API, on real files.
#![allow(clippy::unwrap_used)]

mod copy;
mod crash;
mod damage;
mod due;
mod erasure;
mod faults;
mod files;
mod groups;
mod model;
mod opening;
mod patches;
mod snapshots;
mod support;
