//! Stands around the node's WebSocket writer as its own folder does.

#[path = "../../../src/socket/close.rs"]
pub mod close;
#[path = "../../../src/socket/intake.rs"]
mod intake;
#[path = "../../../src/socket/wire.rs"]
pub mod wire;
