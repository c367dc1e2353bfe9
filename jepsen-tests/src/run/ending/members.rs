//! The final reads of the `members` workload.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::patience::Patience;
use crate::checker::disagreements;
use crate::client::api::Api;
use crate::client::http::Http;
use crate::client::wire::ChannelRef;
use crate::history::Ending;
use crate::history::members::{NodeState, Overview, Overviews, Snapshot};
use crate::wait::wait_until;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::members::{MANAGER, Member, SEARCHED, Session, USERS};
use crate::workload::rest::PAGE_MAX;

/// The pause between two snapshots. `head` frames come only once a second.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(250);
/// Small, so that even a short run follows links.
const MATCHES_PER_PAGE: u32 = 3;

/// Takes snapshots until one is consistent or the time is up, and returns the last. Returns none if the workload
/// did not run.
pub async fn look(context: &Arc<Context>, ending: &Ending) -> Option<Snapshot> {
    let channels = context.members.channels();
    if channels.is_empty() {
        return None;
    }
    let within = Patience::after_healing(ending).streams;
    let until = Instant::now() + within;
    let manager = Session::new(context, MANAGER);
    let users = USERS.map(|user| Session::new(context, user));
    loop {
        let nodes = context.nodes();
        let states = nodes
            .iter()
            .map(|node| read_node(&manager, &users, *node, &channels));
        let mut snapshot = Snapshot {
            nodes: join_all(states).await,
            sockets: context.members.lists(),
            ..Snapshot::default()
        };
        for channel in &channels {
            let head = users[0].read(nodes[0], channel, false).await;
            snapshot
                .heads
                .extend(head.map(|head| (channel.channel.clone(), head)));
        }
        if disagreements(&snapshot).is_empty() || Instant::now() > until {
            if context.members.has_server_members() {
                snapshot.overviews =
                    Some(Box::pin(read_overviews(context, &channels, within)).await);
            }
            return Some(snapshot);
        }
        tokio::time::sleep_until(Instant::now() + SNAPSHOT_PAUSE).await;
    }
}

/// A node answers even a linearizable list from its own copy of the directory.
async fn read_node(
    manager: &Session,
    users: &[Session],
    node: NodeAddress,
    channels: &[ChannelRef],
) -> NodeState {
    let mut state = NodeState {
        node: node.id,
        ..NodeState::default()
    };
    for channel in channels {
        let members = manager.list_members(node, channel).await;
        state
            .members
            .extend(members.map(|it| (channel.channel.clone(), it)));
    }
    for (name, session) in USERS.into_iter().zip(users) {
        let items = session.list_own(node, false).await;
        state.lists.extend(items.map(|it| (name.to_owned(), it)));
    }
    state
}

/// Reads the messages last, because that wakes their channels.
async fn read_overviews(
    context: &Context,
    channels: &[ChannelRef],
    within: Duration,
) -> Result<Overviews, String> {
    let reader = |node: NodeAddress, user: &'static str| Reader {
        api: Api::new(
            Http::with_access(context.members.access[user].clone()),
            node.id,
            node.api,
        ),
        user,
        within,
    };
    let nodes = context.nodes();
    let mut overviews = Overviews::default();
    for user in USERS {
        let views = nodes
            .iter()
            .map(|node| Box::pin(reader(*node, user).overview(&channels[0].server)));
        overviews.views.extend(try_join_all(views).await?);
    }
    let member = reader(nodes[0], USERS[0]);
    for channel in channels {
        let target = format!("{}?limit={PAGE_MAX}", channel.messages());
        overviews
            .messages
            .insert(channel.channel.clone(), member.all(&target).await?);
    }
    Ok(overviews)
}

/// One user's reads through one node.
struct Reader {
    api: Api,
    user: &'static str,
    within: Duration,
}

impl Reader {
    async fn overview(self, server: &str) -> Result<Overview, String> {
        let blocks: Vec<Member> = self.all("/api/me/blocks?consistency=linearizable").await?;
        let search = format!("/api/servers/{server}/search?q={SEARCHED}&limit={MATCHES_PER_PAGE}");
        Ok(Overview {
            node: self.api.node(),
            user: self.user.to_owned(),
            blocks: blocks.into_iter().map(|it| it.username).collect(),
            inbox: self.all("/api/me/channels?order=recent&limit=2").await?,
            matches: self.all(&search).await?,
        })
    }

    /// Follows all links. A user whom the server does not admit gets nothing.
    async fn all<T: DeserializeOwned>(&self, target: &str) -> Result<Vec<T>, String> {
        let target = format!("{target}&username={}", self.user);
        let reading = wait_until(&target, self.within, || async {
            match self.api.all_pages(&target).await {
                Err(error) if error.status() == Some(403) => Ok(Vec::new()),
                read => read.map_err(|error| error.to_string()),
            }
        });
        Box::pin(reading).await.map_err(|error| error.to_string())
    }
}
