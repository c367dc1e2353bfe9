//! Turns the changes to one user's memberships into the frames of a `me` socket.
//!
//! A feed compares the directory with what it has sent, so a slow reader skips intermediate states. The client
//! may have listed such a state. So the feed also reports each departure, even of a channel that it has never sent.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;

use accord_raft::Permit;
use accord_raft::ReadError;
use accord_raft::machine::directory::blocks;
use accord_raft::machine::directory::members::ChannelIds;
use accord_raft::machine::directory::members::Member;
use accord_raft::machine::directory::members::Relation;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::Me;
use super::PAGE_RELATIONS;
use super::look_up;
use super::read_heads;
use super::watchers::Mailbox;
use super::watchers::News;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rates::ConnectionGuard;
use crate::access::rights::Rule;
use crate::access::rights::Scope;
use crate::ops::app::App;
use crate::protocol::channel::MeFrame;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The number of frames that wait for the socket. The feed pauses when they do.
const FRAMES_MAX: usize = 32;
/// The number of watched channels that take about as much memory as one joined channel.
const WATCHED_PER_JOIN: usize = 2;
/// With rate limits enabled, this many watched channels count as one more connection of the user and the address.
const WATCHED_PER_CONNECTION: usize = 2_000;

/// The socket's end of a feed. Dropping it stops the feed.
pub struct Subscription {
    frames: mpsc::Receiver<Bytes>,
    mailbox: Arc<Mailbox>,
    _task: JoinSet<()>,
}

impl Subscription {
    /// Loads the user's memberships, and starts to report changes to them.
    pub async fn start(app: &Arc<App>, me: Me) -> Result<Subscription, Problem> {
        let departures = app.node.departure_count().map_err(read_failed)?;
        let mailbox = Arc::new(Mailbox::new(departures));
        app.watchers.add_user(me.user.as_str(), &mailbox);
        let mut feed = Feed {
            app: Arc::clone(app),
            memory: app.pools.joined.permit(me.caller.share(Scope::All)),
            me,
            rules: Vec::new(),
            blocks: blocks::Counts::default(),
            members_only: BTreeMap::new(),
            mailbox: Arc::clone(&mailbox),
            channels: BTreeMap::new(),
            connections: Vec::new(),
            frames: None,
        };
        feed.reload().await?;
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        feed.frames = Some(sender);
        let mut task = JoinSet::new();
        task.spawn(accord_raft::boxed(async move {
            while feed.handle_news().await.is_ok() {}
        }));
        Ok(Subscription {
            frames,
            mailbox,
            _task: task,
        })
    }

    /// Returns `None` if the feed has failed. The socket must then close, because its client would miss changes.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.frames.poll_recv(context)
    }

    pub fn try_frame(&mut self) -> Option<Bytes> {
        self.frames.try_recv().ok()
    }

    pub fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }

    /// Rechecks the memberships if the caller's rights have changed.
    pub fn review(&self, caller: &Caller) {
        self.mailbox.post(|news| news.caller = Some(caller.clone()));
    }
}

struct Feed {
    app: Arc<App>,
    me: Me,
    /// The user's rules for the cluster and its servers, as of the last reload.
    rules: Vec<Rule>,
    blocks: blocks::Counts,
    /// For each server of the user's relations, whether it was for members only when they were compared.
    members_only: BTreeMap<[u8; 16], bool>,
    mailbox: Arc<Mailbox>,
    channels: BTreeMap<ChannelIds, Sent>,
    memory: Permit,
    connections: Vec<Vec<ConnectionGuard>>,
    /// `None` during the first load, which sends nothing.
    frames: Option<mpsc::Sender<Bytes>>,
}

/// A membership as the client knows it.
struct Sent {
    group: u64,
    member: Member,
    head: u64,
    /// False after `channel_removed`. A direct conversation that the user has left stays watched.
    is_shown: bool,
}

impl Feed {
    async fn handle_news(&mut self) -> Result<(), Problem> {
        let News {
            heads,
            mut changed,
            marked,
            mut must_reload,
            departed,
            has_lost_departures,
            caller,
        } = self.mailbox.take().await;
        if has_lost_departures {
            let detail = "Too many memberships ended at once.";
            return Err(Problem::new(Kind::OVERLOADED, detail));
        }
        if let Some(caller) = caller {
            must_reload |= caller != self.me.caller || self.have_rules_changed()?;
            self.me.caller = caller;
        }
        for ids in departed {
            self.report_departure(ids).await;
            changed.insert(ids);
        }
        if must_reload {
            self.reload().await?;
        }
        self.refresh(changed).await?;
        for ids in marked {
            self.report_mark(ids).await?;
        }
        let mut returned = BTreeSet::new();
        for (ids, seq) in heads {
            let Some(sent) = self.channels.get_mut(&ids).filter(|sent| seq > sent.head) else {
                continue;
            };
            sent.head = seq;
            let channel = Uuid::from_bytes(ids.1);
            match sent.is_shown {
                true => self.send(&MeFrame::Head { channel, seq }).await,
                false => returned.extend([ids]),
            }
        }
        self.refresh(returned).await
    }

    /// Sends a mark that has advanced. A mark changes no right, so this checks none.
    async fn report_mark(&mut self, ids: ChannelIds) -> Result<(), Problem> {
        let Some(sent) = self.channels.get_mut(&ids).filter(|sent| sent.is_shown) else {
            return Ok(());
        };
        let relation = self.app.node.relation(&self.me.user, ids);
        let member = relation.map_err(read_failed)?.member;
        let seq = member.map_or(0, |member| member.read_seq);
        if seq > sent.member.read_seq {
            sent.member.read_seq = seq;
            self.send_mark(ids, seq).await;
        }
        Ok(())
    }

    /// Omits the socket's own marks, which get a confirmation.
    async fn send_mark(&self, ids: ChannelIds, seq: u64) {
        if !self.mailbox.take_own_mark(ids, seq) {
            let channel = Uuid::from_bytes(ids.1);
            self.send(&MeFrame::Read { channel, seq }).await;
        }
    }

    /// Takes a channel off the client's list. The next comparison adds it again if the user has returned.
    async fn report_departure(&mut self, ids: ChannelIds) {
        let sent = self.channels.get_mut(&ids);
        let was_shown = sent.is_some_and(|sent| std::mem::take(&mut sent.is_shown));
        let Me { caller, user } = &self.me;
        if was_shown || caller.may_see_departures(&self.app.access, user, ids.0) {
            let channel = Uuid::from_bytes(ids.1);
            self.send(&MeFrame::ChannelRemoved { channel }).await;
        }
    }

    async fn reload(&mut self) -> Result<(), Problem> {
        (self.rules, self.blocks) = (self.wider_rules()?, self.block_counts()?);
        self.members_only.clear();
        let mut missing: BTreeSet<_> = self.channels.keys().copied().collect();
        let mut after = None;
        loop {
            let relations = self
                .app
                .node
                .relations(&self.me.user, None, after, PAGE_RELATIONS);
            let relations = relations.await.map_err(read_failed)?;
            after = relations.get(PAGE_RELATIONS - 1).map(|(ids, _)| *ids);
            for (ids, _) in &relations {
                missing.remove(ids);
            }
            self.apply(relations).await?;
            if after.is_none() {
                return self.refresh(missing).await;
            }
            tokio::task::yield_now().await;
        }
    }

    async fn refresh(&mut self, channels: BTreeSet<ChannelIds>) -> Result<(), Problem> {
        let read = |ids| Ok((ids, self.app.node.relation(&self.me.user, ids)?));
        let relations = channels.into_iter().map(read).collect::<Result<_, _>>();
        self.apply(relations.map_err(read_failed)?).await
    }

    /// Sends the differences between these relations and what the client knows.
    async fn apply(&mut self, relations: Vec<(ChannelIds, Relation)>) -> Result<(), Problem> {
        let mut unsent = Vec::new();
        for (ids, relation) in relations {
            if let Entry::Vacant(unknown) = self.members_only.entry(ids.0) {
                unknown.insert(self.app.node.is_members_only(ids.0).map_err(read_failed)?);
            }
            let member = match self.me.member(&self.app, ids, relation) {
                Ok(member) => member,
                // The membership has not ended. The watchers hold back its heads.
                Err(Refusal::NoContact) => relation.member,
                Err(Refusal::DirectoryUnavailable(error)) => return Err(read_failed(error)),
                Err(_) => None,
            };
            match (self.channels.get_mut(&ids), member) {
                (Some(sent), Some(member))
                    if sent.is_shown
                        && sent.member.left_at == member.left_at
                        && sent.member.preferences == member.preferences =>
                {
                    let seq = member.read_seq;
                    if std::mem::replace(&mut sent.member, member).read_seq != seq {
                        self.send_mark(ids, seq).await;
                    }
                }
                (_, Some(member)) => unsent.push((ids, member)),
                (_, None) => self.remove(ids).await,
            }
        }
        self.add(unsent).await
    }

    /// Starts to watch new memberships, and shows or hides direct conversations.
    async fn add(&mut self, members: Vec<(ChannelIds, Member)>) -> Result<(), Problem> {
        let mut memberships = look_up(&self.app, members).map_err(read_failed)?;
        self.reserve_memory(self.channels.len() + memberships.len())?;
        // Watch before reading the heads, so that no message is missed.
        for membership in &memberships {
            let channel = &membership.listed.channel;
            self.app
                .watchers
                .add_channel(&membership.listed, &self.mailbox);
            self.channels
                .entry((channel.server, channel.id))
                .or_insert(Sent {
                    group: channel.group,
                    member: membership.member,
                    head: 0,
                    is_shown: false,
                });
        }
        read_heads(&self.app, &mut memberships)
            .await
            .map_err(read_failed)?;
        for membership in memberships {
            let (channel, is_shown) = (&membership.listed.channel, membership.is_shown());
            let sent = Sent {
                group: channel.group,
                member: membership.member,
                head: membership.head.seq,
                is_shown,
            };
            let old = self.channels.insert((channel.server, channel.id), sent);
            if is_shown && self.frames.is_some() {
                let view = membership.view(&self.app).await.map_err(read_failed)?;
                self.send(&MeFrame::ChannelAdded(view)).await;
            } else if !is_shown && old.is_some_and(|old| old.is_shown) {
                let channel = Uuid::from_bytes(channel.id);
                self.send(&MeFrame::ChannelRemoved { channel }).await;
            }
        }
        Ok(())
    }

    async fn remove(&mut self, ids: ChannelIds) {
        self.mailbox.take_own_mark(ids, u64::MAX);
        if let Some(sent) = self.channels.remove(&ids) {
            self.app.watchers.remove_channel(sent.group, &self.mailbox);
            if sent.is_shown {
                let channel = Uuid::from_bytes(ids.1);
                self.send(&MeFrame::ChannelRemoved { channel }).await;
            }
        }
    }

    /// Charges the peak number of watched channels to the connection limits and the node's limit of joined channels.
    fn reserve_memory(&mut self, channels: usize) -> Result<(), Problem> {
        while self.connections.len() < channels / WATCHED_PER_CONNECTION {
            self.connections
                .push(self.me.caller.open_stream(&self.app.access)?);
        }
        let joins = channels.div_ceil(WATCHED_PER_JOIN);
        if joins > self.memory.amount() && !self.memory.resize_or_refuse(joins) {
            let detail =
                "This node has reached its memory limit for watched channels. Try another node.";
            return Err(Problem::new(Kind::OVERLOADED, detail));
        }
        Ok(())
    }

    /// Whether anything has changed that decides about memberships besides their own relations.
    fn have_rules_changed(&self) -> Result<bool, Problem> {
        for (server, was_on) in &self.members_only {
            if self
                .app
                .node
                .is_members_only(*server)
                .map_err(read_failed)?
                != *was_on
            {
                return Ok(true);
            }
        }
        Ok(self.wider_rules()? != self.rules || self.block_counts()? != self.blocks)
    }

    fn block_counts(&self) -> Result<blocks::Counts, Problem> {
        let counts = self.app.node.block_counts(self.me.user.as_str());
        counts.map_err(read_failed)
    }

    fn wider_rules(&self) -> Result<Vec<Rule>, Problem> {
        self.app
            .node
            .rules(&self.me.user, Scope::All)
            .map_err(read_failed)
    }

    async fn send(&self, frame: &MeFrame) {
        if let Some(frames) = &self.frames {
            // The receiver goes only together with this task.
            let _ = frames.send(frame.encode()).await;
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let watchers = &self.app.watchers;
        watchers.remove_user(self.me.user.as_str(), &self.mailbox);
        for sent in self.channels.values() {
            watchers.remove_channel(sent.group, &self.mailbox);
        }
    }
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}
