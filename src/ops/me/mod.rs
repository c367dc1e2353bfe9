//! A user's memberships with their unread counts (docs/adr/0043). Nothing here wakes a channel.
//!
//! ```text
//! directory changes ─┐
//! read marks ────────┼─▶ Watchers ─▶ one Mailbox per socket ─▶ Feed ─▶ frames
//! heads, each second ┘
//! ```

mod feed;
pub mod inbox;
pub mod ranking;
mod watchers;

use accord_raft::ChannelHead;
use accord_raft::ReadError;
use accord_raft::Visibility;
use accord_raft::machine::directory::members::ChannelIds;
use accord_raft::machine::directory::members::Member;
use accord_raft::machine::directory::members::Relation;
use accord_raft::machine::directory::visibility::Listed;
use accord_raft::names::Username;
use uuid::Uuid;

pub use feed::Subscription;
pub use watchers::Mailbox;
pub use watchers::Watchers;

use super::app::App;
use super::members;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::protocol::channel::DirectUsers;
use crate::protocol::channel::MembershipView;

/// The number of relations per read. The task yields between reads.
const PAGE_RELATIONS: usize = 500;

/// One of a user's channels.
#[derive(Debug)]
pub struct Membership {
    pub listed: Listed,
    pub member: Member,
    pub head: ChannelHead,
}

/// The user whose memberships are read, and the caller that reads them.
#[derive(Clone, Debug)]
pub struct Me {
    pub caller: Caller,
    pub user: Username,
}

impl Me {
    /// Returns up to `limit` memberships after the channel `after`, and the cursor of the next page. It omits
    /// direct conversations that the user has left.
    pub async fn page(
        &self,
        app: &App,
        mut after: Option<ChannelIds>,
        limit: usize,
    ) -> Result<(Vec<MembershipView>, Option<ChannelIds>), ReadError> {
        let mut views = Vec::new();
        loop {
            let wanted = PAGE_RELATIONS.min(limit - views.len());
            let mut memberships = self.next_memberships(app, &mut after, wanted).await?;
            read_heads(app, &mut memberships).await?;
            for membership in memberships.iter().filter(|it| it.is_shown()) {
                views.push(membership.view(app).await?);
            }
            if after.is_none() || views.len() >= limit {
                return Ok((views, after));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the memberships in the next `wanted` relations, without their heads. Sets `after` to `None` at the end.
    async fn next_memberships(
        &self,
        app: &App,
        after: &mut Option<ChannelIds>,
        wanted: usize,
    ) -> Result<Vec<Membership>, ReadError> {
        let relations = app.node.relations(&self.user, None, *after, wanted).await?;
        *after = relations.get(wanted - 1).map(|(ids, _)| *ids);
        let mut readable = Vec::new();
        for (ids, relation) in relations {
            match self.member(app, ids, relation) {
                Ok(member) => readable.extend(member.map(|member| (ids, member))),
                Err(Refusal::DirectoryUnavailable(error)) => return Err(error),
                Err(_) => {}
            }
        }
        look_up(app, readable)
    }

    /// Returns the membership in a relation, and fails if the caller may not read its channel.
    fn member(
        &self,
        app: &App,
        (server, channel): ChannelIds,
        relation: Relation,
    ) -> Result<Option<Member>, Refusal> {
        // No message brings back a conversation that the user has left, if it has a user whom they block.
        if relation.member.is_some_and(|it| it.left_at.is_some())
            && (relation.is_former()
                || app
                    .node
                    .blocks_any_in(self.user.as_str(), (server, channel))?)
        {
            return Ok(None);
        }
        if relation.member.is_some() {
            let scope = Scope::Channel(server, channel);
            // The user's ban comes first, because a feed keeps the membership after `NoContact`.
            self.caller.check_name(&app.access, &self.user, scope)?;
            self.caller.check(&app.access, Right::Read, scope)?;
        }
        Ok(relation.member)
    }
}

impl Membership {
    fn is_shown(&self) -> bool {
        self.member
            .left_at
            .is_none_or(|left_at| self.head.seq > left_at)
    }

    async fn view(&self, app: &App) -> Result<MembershipView, ReadError> {
        let (channel, direct) = (&self.listed.channel, direct_users(app, &self.listed).await?);
        let (read_seq, preferences) = (self.member.read_seq, self.member.preferences);
        Ok(MembershipView {
            id: Uuid::from_bytes(channel.id),
            server_id: Uuid::from_bytes(channel.server),
            name: direct
                .as_ref()
                .map_or_else(|| channel.name.clone(), DirectUsers::title),
            private: !self.listed.visibility.is_public(),
            head: self.head.seq,
            read_seq,
            unread: self
                .head
                .seq
                .saturating_sub(read_seq.max(self.head.trimmed)),
            muted: preferences.is_muted.then_some(true),
            marked_unread: preferences.is_marked_unread.then_some(true),
            direct,
        })
    }
}

/// Returns the users of a channel if it is a direct conversation.
pub async fn direct_users(app: &App, listed: &Listed) -> Result<Option<DirectUsers>, ReadError> {
    if listed.visibility != Visibility::Direct {
        return Ok(None);
    }
    let users = members::direct_users(app, &listed.channel).await?;
    Ok(Some(DirectUsers::new(
        users,
        crate::agents::defined::party_of(&listed.channel),
        &app.hub.names,
    )))
}

/// Looks up the channels of memberships. Until its head is read, a channel has no unread messages.
fn look_up(app: &App, members: Vec<(ChannelIds, Member)>) -> Result<Vec<Membership>, ReadError> {
    let mut found = Vec::with_capacity(members.len());
    for (ids, member) in members {
        found.extend(app.node.listed_channel(ids)?.map(|listed| Membership {
            listed,
            member,
            head: ChannelHead {
                seq: member.read_seq,
                trimmed: 0,
            },
        }));
    }
    Ok(found)
}

/// Leaves the head of a channel without a reachable replica unchanged.
async fn read_heads(app: &App, memberships: &mut [Membership]) -> Result<(), ReadError> {
    let channels: Vec<_> = memberships.iter().map(|it| &it.listed.channel).collect();
    let heads = app.node.heads(&channels).await?;
    for membership in memberships {
        if let Some(head) = heads.get(&membership.listed.channel.group) {
            membership.head = *head;
        }
    }
    Ok(())
}
