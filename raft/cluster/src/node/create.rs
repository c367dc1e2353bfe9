//! Creates servers and channels.

use accord_machine::NoRejection;
use accord_machine::Operation;
use accord_machine::directory::AdmissionRejection;
use accord_machine::directory::Avoided;
use accord_machine::directory::CreateAdmitting;
use accord_machine::directory::CreateChannel;
use accord_machine::directory::CreateChannelAvoiding;
use accord_machine::directory::CreateChannelRejection;
use accord_machine::directory::CreateServer;
use accord_machine::directory::CreateWithMembers;
use accord_machine::directory::CreateWithMembersRejection;
use accord_machine::keyed_id;
use accord_machine::names::ChannelName;
use accord_machine::names::IdempotencyKey;
use accord_machine::names::ServerName;
use accord_runtime::pause;
use tokio::time::Instant;
use uuid::Uuid;

use super::Node;
use super::POLL_INTERVAL;
use crate::api::Admitting;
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
        let created = self
            .execute_in(&self.groups().directory(), &operation)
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
        let _turn = self.admit_channel(&operation).await?;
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
        let operation = self.creation(server, name, new);
        let _turn = self.admit_channel(&operation.channel).await?;
        let directory = self.groups().directory();
        let place = || self.execute_in(&directory, &operation);
        let channel = self.once_nodes_are_known(place, convert).await?;
        // The leader's response can arrive before this node knows of the commit.
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown)?;
        check_name(channel, name)
    }

    /// Like [`Node::create_with_members`], but checks the members. A channel with an external id may have been renamed.
    ///
    /// # Errors
    /// Any [`CreateRejection`], or a [`WriteError`].
    pub async fn create_admitting(
        &self,
        server: Uuid,
        name: &ChannelName,
        new: NewChannel<'_>,
        admitting: Admitting<'_>,
    ) -> Result<Channel, ExecuteError<CreateRejection>> {
        let operation = CreateAdmitting {
            creation: Box::new(self.creation(server, name, new)),
            admission: admitting.admission,
            external_id: admitting.external_id,
            former_users: admitting.former_users,
        };
        let _turn = self.admit_channel(&operation.creation.channel).await?;
        let place = || self.change_directory(&operation);
        let channel = self.once_nodes_are_known(place, |rejection| match rejection {
            AdmissionRejection::Creation(rejection) => convert(rejection),
            AdmissionRejection::NotAMember => Some(CreateRejection::NotAMember),
            AdmissionRejection::Blocked => Some(CreateRejection::Blocked),
        });
        match operation.external_id {
            Some(_) => channel.await,
            None => check_name(channel.await?, name),
        }
    }

    fn creation<'a>(
        &self,
        server: Uuid,
        name: &'a ChannelName,
        new: NewChannel<'a>,
    ) -> CreateWithMembers<'a> {
        CreateWithMembers {
            channel: CreateChannel {
                id: new.id.into_bytes(),
                server: server.into_bytes(),
                name: name.as_str(),
            },
            avoided: standings::avoided(self.ctx()),
            visibility: new.visibility,
            members: new.members,
        }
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
        let (directory, avoided) = (self.groups().directory(), standings::avoided(self.ctx()));
        if avoided == Avoided::default() || self.feature_level() < CreateChannelAvoiding::LEVEL {
            return self.execute_in(&directory, &channel).await;
        }
        let operation = CreateChannelAvoiding { channel, avoided };
        self.execute_in(&directory, &operation).await
    }
}

/// Returns `None` if the directory does not know the nodes yet.
fn convert(rejection: CreateWithMembersRejection) -> Option<CreateRejection> {
    use CreateWithMembersRejection as Rejection;
    match rejection {
        Rejection::Channel(CreateChannelRejection::NoSuchServer) => {
            Some(CreateRejection::NoSuchServer)
        }
        Rejection::Channel(CreateChannelRejection::NoNodes) => None,
        Rejection::TooManyChannels => Some(CreateRejection::TooManyChannels),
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
