//! The operations that REST and sockets share.
//!
//! A handler parses its request, calls an operation, and formats the result. The operation validates the
//! input, applies rate limits and any rights that depend on the data, executes, and maps each rejection to a
//! [`Problem`]. The route's guard or the socket's permit has already checked the basic right.

pub mod agents;
pub mod app;
pub mod blocks;
pub mod calls;
pub mod change;
pub mod create;
pub mod drain;
pub mod health;
pub mod heartbeats;
pub mod invites;
pub mod jobs;
pub mod lists;
pub mod marks;
pub mod me;
pub mod members;
pub mod membership;
pub mod objects;
pub mod pools;
pub mod post;
pub mod push;
pub mod quota;
pub mod read;
pub mod reloads;
pub mod rules;
pub mod schedule;
pub mod search;
pub mod server_members;
pub mod signal;
pub mod state;
pub mod subscribe;
pub mod subscriptions;
pub mod users;
pub mod work;

use std::sync::Arc;

use accord_raft::Channel;
use uuid::Uuid;

use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use app::App;

/// Looks up a channel of a server.
pub async fn channel(app: &App, server: Uuid, channel: Uuid) -> Result<Arc<Channel>, Problem> {
    let found = app.node.channel(server, channel).await;
    found.map_err(|error| Problem::of_read(error, Subject::Channel))
}
