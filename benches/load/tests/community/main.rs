//! Tests of `accord-load community`.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used)]

mod smoke;
mod transcripts;
