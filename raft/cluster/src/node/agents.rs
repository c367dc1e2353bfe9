//! Reads and changes the agents of servers, and counts their calls. Reads use this node's copy of the directory.

use accord_machine::directory::CountCall;
use accord_machine::directory::Profile;
use accord_machine::directory::SetAgent;
use accord_machine::directory::agents;
use accord_machine::directory::agents::Call;
use accord_machine::directory::agents::ServerAgent;
use accord_machine::directory::members;
use accord_machine::directory::rules;
use accord_machine::directory::rules::Scope;

use super::Node;
use crate::api::Channel;
use crate::api::ExecuteResult;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::api::storage_error;

#[allow(
    clippy::missing_errors_doc,
    reason = "a read fails only if the directory cannot be read"
)]
impl Node {
    pub fn server_agent(
        &self,
        server: [u8; 16],
        name: &str,
    ) -> Result<Option<ServerAgent>, ReadError> {
        agents::find(&self.ctx().directory_rows(), server, name).map_err(storage_error)
    }

    pub fn server_agents(&self, server: [u8; 16]) -> Result<Vec<ServerAgent>, ReadError> {
        let directory = self.groups().directory().open_replica();
        agents::list(&directory.ok_or(ReadError::NoLeader)?.rows, server).map_err(storage_error)
    }

    /// Commits the operation, and waits briefly until the other nodes have applied it.
    pub async fn set_agent<'a>(&self, operation: &SetAgent<'a>) -> ExecuteResult<SetAgent<'a>> {
        let directory = self.groups().directory();
        self.execute_in(&directory, operation).await?;
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown)?;
        self.spread_directory().await;
        Ok(())
    }

    /// Returns the number of the caller's calls on this day, or `None` if this call is one of them.
    pub fn calls_before(&self, call: &Call) -> Result<Option<u32>, ReadError> {
        let rows = self.ctx().directory_rows();
        match call.is_counted(&rows).map_err(storage_error)? {
            true => Ok(None),
            false => call.count(&rows).map(Some).map_err(storage_error),
        }
    }

    /// Counts a call, and waits until this node has applied that.
    pub async fn count_call(&self, call: Call) -> ExecuteResult<CountCall> {
        let directory = self.groups().directory();
        self.execute_in(&directory, &CountCall(call)).await?;
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown.into())
    }

    /// Returns whether a name is banned in a channel, its server or the cluster. The ban during a user's deletion does
    /// not count: an agent may have the same name, and the deletion cancels the user's jobs itself.
    pub fn is_banned(&self, name: &str, channel: &Channel) -> Result<bool, ReadError> {
        let own = channel.object().scope();
        let rows = self.ctx().directory_rows();
        let found = rules::in_scope(&rows, name, own).map_err(storage_error)?;
        let has_ban = |scope| found.iter().any(|it| it.is_banned && it.scope == scope);
        Ok(has_ban(own)
            || has_ban(Scope::Server(channel.server))
            || has_ban(Scope::All) && rules::has_listed_ban(&rows, name).map_err(storage_error)?)
    }

    /// Returns whether a user of this name has a display name, a grant or a channel.
    pub fn knows_user(&self, name: &str) -> Result<bool, ReadError> {
        let directory = self.groups().directory().open_replica();
        let rows = &directory.ok_or(ReadError::NoLeader)?.rows;
        let is_known = || -> Result<bool, accord_machine::MachineError> {
            Ok(Profile::of(rows, name)?.is_some()
                || rules::of_user(rows, name)?
                    .iter()
                    .any(|rule| rule.rights != 0)
                || (members::of_user(rows, name, None, None, 1)?.iter())
                    .any(|(_, it)| it.member.is_some()))
        };
        is_known().map_err(storage_error)
    }
}
