//! Creates servers and channels.

use accord_raft::Channel;
use accord_raft::CreateRejection;
use accord_raft::Server;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use uuid::Uuid;

use super::app::App;
use super::post;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

pub async fn server(app: &App, name: &str, key: Option<&str>) -> Result<Server, Problem> {
    let name = ServerName::parse(name)?;
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let created = app.node.create_server(name, key.as_ref()).await;
    created.map_err(|error| Problem::of_execute(error, RetryAdvice::of_key(key.as_ref())))
}

pub async fn channel(
    app: &App,
    server: Uuid,
    name: &str,
    key: Option<&str>,
) -> Result<Channel, Problem> {
    let name = ChannelName::parse(name)?;
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let created = app.node.create_channel(server, name, key.as_ref()).await;
    created.map_err(|error| Problem::of_execute(error, RetryAdvice::of_key(key.as_ref())))
}

impl From<CreateRejection> for Problem {
    fn from(rejection: CreateRejection) -> Problem {
        match rejection {
            CreateRejection::KeyReused => post::key_reused(),
            CreateRejection::NoSuchServer => Problem::unknown_server(),
        }
    }
}
