//! Lists the servers and channels that a caller may read.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Page;
use accord_raft::ReadError;
use accord_raft::Server;
use accord_raft::Visibility;
use accord_raft::machine::directory::visibility::Listed;
use uuid::Uuid;

use super::app::App;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::listing::ChannelCandidates;
use crate::access::listing::VisibleServers;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// Returns a page of servers from the local directory.
pub async fn servers(
    app: &App,
    visible: &VisibleServers,
    after: Option<u64>,
    limit: usize,
) -> Result<Page<Server>, ReadError> {
    if let VisibleServers::Only(ids) = visible {
        return app.node.servers_among(ids, after, limit).await;
    }
    let (mut items, mut next) = (Vec::new(), after);
    loop {
        let page = app
            .node
            .servers(Consistency::Stale, next, limit - items.len())
            .await?;
        for server in page.items {
            if visible.include(&app.access, server.id)? {
                items.push(server);
            }
        }
        next = page.next;
        if next.is_none() || items.len() >= limit {
            return Ok(Page { items, next });
        }
        tokio::task::consume_budget().await;
    }
}

/// Returns a page with the server that a creation with `first_id` would find, if it is visible.
pub fn one_server(
    app: &App,
    visible: &VisibleServers,
    first_id: [u8; 16],
) -> Result<Page<Server>, ReadError> {
    let items = match app.node.current_server(first_id)? {
        Some(server) if visible.include(&app.access, server.id)? => vec![server],
        Some(_) | None => Vec::new(),
    };
    Ok(Page { items, next: None })
}

/// The channels of one server that a caller may read.
pub struct ChannelList {
    app: Arc<App>,
    caller: Caller,
    server: [u8; 16],
    candidates: ChannelCandidates,
    /// The candidates that no scan of an inherited kind finds, in order of creation.
    unscanned: Vec<Listed>,
}

impl ChannelList {
    pub async fn new(
        app: Arc<App>,
        caller: Caller,
        server: Uuid,
        consistency: Consistency,
    ) -> Result<ChannelList, Problem> {
        let of_read = |error| Problem::of_read(error, Subject::Server);
        app.access.prepare_list(consistency).await?;
        let is_members_only = || {
            app.node
                .is_members_only(server.into_bytes())
                .map_err(of_read)
        };
        let was_members_only = is_members_only()?;
        let find_candidates = || caller.channel_candidates(&app.access, server.into_bytes());
        let mut candidates = find_candidates().await?;
        // A caller that may not read the whole server does not learn whether it exists.
        if !candidates.inherited.is_empty() {
            app.node.server(server).await.map_err(of_read)?;
            // This node may have learned of the server only now.
            if is_members_only()? && !was_members_only {
                candidates = find_candidates().await?;
            }
        }
        let (server, mut unscanned) = (server.into_bytes(), Vec::new());
        for id in &candidates.named {
            let found = app.node.listed_channel((server, *id)).map_err(of_read)?;
            unscanned
                .extend(found.filter(|found| !candidates.inherited.contains(&found.visibility)));
            tokio::task::consume_budget().await;
        }
        unscanned.sort_by_key(|listed| listed.number);
        let list = ChannelList {
            app,
            caller,
            server,
            candidates,
            unscanned,
        };
        // An outsider keeps the channels that a stored grant or a membership opens.
        if list.caller.reads_only_as_member(&list.app.access, server)?
            && !list.unscanned.iter().any(|it| list.is_visible(it))
        {
            return Err(Refusal::MissingRight(Right::Read, Scope::Server(server)).into());
        }
        Ok(list)
    }

    /// Returns a page in order of creation. Its cursor is the number of a channel that the caller may read.
    pub async fn page(
        &self,
        mut after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Listed>, ReadError> {
        let mut items = Vec::new();
        loop {
            let found = self.candidates_after(after, limit + 1).await?;
            let is_last = found.len() <= limit;
            after = found.last().map(|last| last.number);
            items.extend(found.into_iter().filter(|listed| self.is_visible(listed)));
            if items.len() > limit {
                items.truncate(limit);
                let next = items.last().map(|last| last.number);
                return Ok(Page { items, next });
            }
            if is_last {
                return Ok(Page { items, next: None });
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns a page with the channel that a creation with `first_id` would find, if the list has it.
    pub fn one(&self, first_id: [u8; 16]) -> Result<Page<Listed>, ReadError> {
        let ids = self.app.node.current_channel((self.server, first_id))?;
        let ChannelCandidates {
            inherited, named, ..
        } = &self.candidates;
        let found = self.app.node.listed_channel(ids)?.filter(|it| {
            (inherited.contains(&it.visibility) || named.contains(&ids.1)) && self.is_visible(it)
        });
        let items = found.into_iter().collect();
        Ok(Page { items, next: None })
    }

    async fn candidates_after(
        &self,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Vec<Listed>, ReadError> {
        let first = self
            .unscanned
            .partition_point(|it| Some(it.number) <= after);
        let mut found: Vec<_> = self.unscanned[first..]
            .iter()
            .take(limit)
            .cloned()
            .collect();
        let has_private = self.app.node.has_private_channels()?;
        let may_exist = |visibility: &&Visibility| has_private || visibility.is_public();
        for visibility in self.candidates.inherited.iter().filter(may_exist) {
            found.extend(
                self.app
                    .node
                    .listed_channels(self.server, *visibility, after, limit)
                    .await?,
            );
        }
        found.sort_by_key(|listed| listed.number);
        found.truncate(limit);
        Ok(found)
    }

    fn is_visible(&self, listed: &Listed) -> bool {
        let ids = (self.server, listed.channel.id);
        self.caller
            .lists(&self.app.access, &self.candidates, ids, listed.visibility)
    }
}
