//! Creates servers and channels.

use accord_machine::MachineError;
use accord_machine::NoRejection;
use accord_machine::Operation;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::Avoided;
use accord_machine::directory::CreateChannel;
use accord_machine::directory::CreateChannelAvoiding;
use accord_machine::directory::CreateChannelRejection;
use accord_machine::directory::CreateServer;
use accord_machine::directory::CreateWithMembers;
use accord_machine::directory::CreateWithMembersRejection;
use accord_machine::directory::Object;
use accord_machine::keyed_id;
use accord_machine::names::ChannelName;
use accord_machine::names::IdempotencyKey;
use accord_machine::names::ServerName;
use accord_runtime::pause;
use tokio::time::Instant;
use uuid::Uuid;

use super::Node;
use super::POLL_INTERVAL;
use crate::api::Channel;
use crate::api::CreateRejection;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::NewChannel;
use crate::api::Server;
use crate::api::WriteError;
use crate::groups::leadership::standings;

impl Node {
    /// Creates a server, or returns the one that was created with the same idempotency key.
    ///
    /// # Errors
    /// `KeyReused` if that server has another name, or a [`WriteError`].
    pub async fn create_server(
        &self,
        name: ServerName,
        key: Option<&IdempotencyKey>,
    ) -> Result<Server, ExecuteError<CreateRejection>> {
        let id = key.map_or_else(accord_runtime::fresh_id, keyed_id::of_server);
        let operation = CreateServer {
            id: id.into_bytes(),
            name: name.as_str(),
        };
        let recover = async {
            let found = self.find_created(Object::Server(operation.id), directory::server);
            Ok(found.await?.ok_or(WriteError::OutcomeUnknown)?)
        };
        let directory = self.groups().directory();
        let created = self
            .execute_or_recover(&directory, &operation, recover)
            .await;
        let server = created.map_err(ExecuteError::<NoRejection>::into_write)?;
        match server.name == name.as_str() {
            true => Ok(server),
            false => Err(ExecuteError::Rejected(CreateRejection::KeyReused)),
        }
    }

    /// Creates a channel, or returns the one that was created in this server with the same idempotency key.
    ///
    /// # Errors
    /// `NoSuchServer`, `KeyReused` if that channel has another name, or a [`WriteError`].
    pub async fn create_channel(
        &self,
        server: Uuid,
        name: ChannelName,
        key: Option<&IdempotencyKey>,
    ) -> Result<Channel, ExecuteError<CreateRejection>> {
        let id = key.map_or_else(accord_runtime::fresh_id, |key| {
            keyed_id::of_channel(server, key)
        });
        let operation = CreateChannel {
            id: id.into_bytes(),
            server: server.into_bytes(),
            name: name.as_str(),
        };
        let place = || self.place_channel(operation.clone());
        let channel = self.once_nodes_are_known(place, |rejection| match rejection {
            CreateChannelRejection::NoSuchServer => Some(CreateRejection::NoSuchServer),
            CreateChannelRejection::NoNodes => None,
        });
        check_name(channel.await?, &name)
    }

    /// Creates a channel with its first members, or returns the one that has this id.
    ///
    /// # Errors
    /// `NoSuchServer`, `TooManyChannels`, `KeyReused` if that channel has another name, or a [`WriteError`].
    pub async fn create_with_members(
        &self,
        server: Uuid,
        name: &ChannelName,
        new: NewChannel<'_>,
    ) -> Result<Channel, ExecuteError<CreateRejection>> {
        use CreateWithMembersRejection as Rejection;
        let operation = CreateWithMembers {
            channel: CreateChannel {
                id: new.id.into_bytes(),
                server: server.into_bytes(),
                name: name.as_str(),
            },
            avoided: standings::avoided(self.ctx()),
            visibility: new.visibility,
            members: new.members,
        };
        let directory = self.groups().directory();
        let place = || {
            let recover = self.recover_channel(&operation.channel, Rejection::Channel);
            self.execute_or_recover(&directory, &operation, recover)
        };
        let channel = self.once_nodes_are_known(place, |rejection| match rejection {
            Rejection::Channel(CreateChannelRejection::NoSuchServer) => {
                Some(CreateRejection::NoSuchServer)
            }
            Rejection::Channel(CreateChannelRejection::NoNodes) => None,
            Rejection::TooManyChannels => Some(CreateRejection::TooManyChannels),
        });
        let channel = channel.await?;
        // The leader's response can arrive before this node knows of the commit.
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown)?;
        check_name(channel, name)
    }

    /// Repeats a creation until the first leader has recorded the nodes in the directory. `convert` returns
    /// `None` for the rejection that says so.
    async fn once_nodes_are_known<R, F: Future<Output = Result<Channel, ExecuteError<R>>>>(
        &self,
        create: impl Fn() -> F,
        convert: fn(R) -> Option<CreateRejection>,
    ) -> Result<Channel, ExecuteError<CreateRejection>> {
        let deadline = self.deadline();
        loop {
            let rejection = match create().await {
                Ok(channel) => return Ok(channel),
                Err(ExecuteError::Rejected(rejection)) => convert(rejection),
                Err(ExecuteError::Write(error)) => return Err(error.into()),
            };
            match rejection {
                Some(rejection) => return Err(ExecuteError::Rejected(rejection)),
                None if Instant::now() >= deadline => return Err(WriteError::NoLeader.into()),
                None => pause(POLL_INTERVAL).await,
            }
        }
    }

    /// Executes the creation, and avoids unfit nodes if the feature level allows that.
    async fn place_channel<'a>(
        &self,
        channel: CreateChannel<'a>,
    ) -> ExecuteResult<CreateChannel<'a>> {
        let recover = self.recover_channel(&channel, std::convert::identity);
        let (directory, avoided) = (self.groups().directory(), standings::avoided(self.ctx()));
        if avoided == Avoided::default() || self.feature_level() < CreateChannelAvoiding::LEVEL {
            return self.execute_or_recover(&directory, &channel, recover).await;
        }
        let operation = CreateChannelAvoiding {
            channel: channel.clone(),
            avoided,
        };
        self.execute_or_recover(&directory, &operation, recover)
            .await
    }

    /// Derives the lost result of a channel's creation.
    async fn recover_channel<R>(
        &self,
        channel: &CreateChannel<'_>,
        wrap: fn(CreateChannelRejection) -> R,
    ) -> Result<Channel, ExecuteError<R>> {
        let first = Object::Channel(channel.server, channel.id);
        let server = Uuid::from_bytes(channel.server);
        match self.find_created(first, directory::channel).await? {
            Some(channel) => Ok(channel),
            None if self.groups().find_server(server).await == Ok(None) => Err(
                ExecuteError::Rejected(wrap(CreateChannelRejection::NoSuchServer)),
            ),
            None => Err(WriteError::OutcomeUnknown.into()),
        }
    }

    /// Finds the record of a creation whose result was lost. Returns `None` if the creation was rejected, or
    /// its key has been released since.
    async fn find_created<T>(
        &self,
        first: Object,
        get: impl Fn(&dyn View, &[u8; 16]) -> Result<Option<T>, MachineError>,
    ) -> Result<Option<T>, WriteError> {
        let caught_up = self.groups().directory().is_caught_up().await;
        caught_up.map_err(|_| WriteError::OutcomeUnknown)?;
        let rows = self.ctx().directory_rows();
        let found = directory::current(&rows, first).and_then(|object| get(&rows, &object.id()));
        found.map_err(|_| WriteError::OutcomeUnknown)
    }
}

fn check_name(
    channel: Channel,
    name: &ChannelName,
) -> Result<Channel, ExecuteError<CreateRejection>> {
    match channel.name == name.as_str() {
        true => Ok(channel),
        false => Err(ExecuteError::Rejected(CreateRejection::KeyReused)),
    }
}
