//! `/api/users/{user}/export`: returns one page of a user's data, as an array of typed items.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ReadError;
use accord_raft::ReadMemory;
use accord_raft::UserPage;
use accord_raft::Visibility;
use accord_raft::machine::ScanCursor;
use accord_raft::machine::channel::UserItem;
use accord_raft::machine::directory::invites::InviteIds;
use accord_raft::machine::directory::members::ChannelIds;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::cursor::Cursor;
use super::cursor::POSTPONED_MAX;
use super::cursor::Scan;
use crate::access::Caller;
use crate::access::rights::Rule;
use crate::access::rights::Scope;
use crate::api::json;
use crate::api::link_next;
use crate::api::paging;
use crate::api::shares;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::delivery::encode::MessageView;
use crate::json::write_json;
use crate::ops::app::App;
use crate::ops::server_members;
use crate::parse::query::Query;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The number of the directory's rows that a page examines.
const PAGE_ROWS: usize = 250;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Item<'a> {
    User {
        username: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        display_name: Option<String>,
    },
    Grant {
        allow: Vec<Right>,
    },
    Ban,
    Membership {
        /// A direct conversation has no stored name.
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<&'a str>,
        direct: bool,
        read_seq: u64,
        muted: bool,
        marked_unread: bool,
    },
    Block {
        username: &'a str,
    },
    Invite {
        id: Uuid,
        created_at: u64,
    },
    Scheduled {
        id: Uuid,
        deliver_at: u64,
        message: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        reply_to: Option<Uuid>,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        thread: Option<u64>,
    },
    /// The message's fields follow.
    Message,
    Reaction {
        seq: u64,
        key: &'a str,
    },
}

/// A page that is being written. Each section returns the cursor of the next page.
struct Page<'a> {
    app: &'a App,
    user: &'a Username,
    out: Vec<u8>,
    /// The names of the channels that this request has failed to read.
    unreadable: Vec<String>,
}

pub async fn page(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    User(user): User,
    uri: Uri,
) -> Result<Response, Problem> {
    let parse = |text| Cursor::parse(text).ok_or_else(paging::bad_cursor);
    let query = Query::parse(uri.query())?;
    let cursor = query.text("cursor")?.map(parse).transpose()?;
    server_members::require_level(&app).await?;
    let mut memory = shares::read_memory(&app, caller.share(Scope::All));
    let mut page = Page {
        app: &app,
        user: &user,
        out: vec![b'['],
        unreadable: Vec::new(),
    };
    let next = Box::pin(page.fill(cursor, &mut memory)).await;
    let next = next.map_err(|error| page.problem(error))?;
    page.out.push(b']');
    let mut response = json(page.out);
    shares::keep(&mut response, memory);
    if let Some(next) = next {
        link_next(&mut response, uri.path(), &format!("cursor={next}"));
    }
    // The guard audits no successful read.
    let (access, action) = (&app.access, format!("GET {}", uri.path()));
    access.audit.write(&caller.event(access, &action, 200));
    Ok(response)
}

impl Page<'_> {
    async fn fill(
        &mut self,
        cursor: Option<Cursor>,
        memory: &mut ReadMemory,
    ) -> Result<Option<Cursor>, ReadError> {
        let node = &self.app.node;
        node.catch_up_directory(Consistency::Linearizable).await?;
        match cursor {
            None => self.profile().map(Some),
            Some(Cursor::Relations(after)) => self.relations(after).await.map(Some),
            Some(Cursor::Blocks(after)) => self.blocks(&after).await.map(Some),
            Some(Cursor::Invites(after)) => self.invites(after).await.map(Some),
            Some(Cursor::Channels(scan)) => self.channels(scan, memory).await,
        }
    }

    fn profile(&mut self) -> Result<Cursor, ReadError> {
        let (node, username) = (&self.app.node, self.user.as_str());
        let user = Item::User {
            username,
            display_name: node.profile(username)?.map(|it| it.display_name),
        };
        self.add(Scope::All, &user);
        for rule in node.rules(self.user, Scope::All)? {
            self.add_rule(rule);
        }
        Ok(Cursor::Relations(None))
    }

    async fn relations(&mut self, after: Option<ChannelIds>) -> Result<Cursor, ReadError> {
        let node = &self.app.node;
        let page = node.relations(self.user, None, after, PAGE_ROWS).await?;
        for (ids, relation) in &page {
            let Some(listed) = node.listed_channel(*ids)? else {
                continue;
            };
            let (rule, direct) = (relation.rule(*ids), listed.visibility == Visibility::Direct);
            if let Some(member) = relation.member.filter(|_| !relation.is_former()) {
                let membership = Item::Membership {
                    name: (!direct).then_some(listed.channel.name.as_str()),
                    direct,
                    read_seq: member.read_seq,
                    muted: member.preferences.is_muted,
                    marked_unread: member.preferences.is_marked_unread,
                };
                self.add(rule.scope, &membership);
            }
            // A ban in a direct conversation is the other user's block, and so that user's data.
            if !direct {
                self.add_rule(rule);
            }
        }
        Ok(match page.get(PAGE_ROWS - 1) {
            Some((last, _)) => Cursor::Relations(Some(*last)),
            None => Cursor::Blocks(String::new()),
        })
    }

    async fn blocks(&mut self, after: &str) -> Result<Cursor, ReadError> {
        let (node, user) = (&self.app.node, self.user.as_str());
        let page = node.blocks(user, Consistency::Stale, after, PAGE_ROWS);
        let page = page.await?;
        for username in &page {
            self.add(Scope::All, &Item::Block { username });
        }
        let last = page.into_iter().nth(PAGE_ROWS - 1);
        Ok(last.map_or(Cursor::Invites(None), Cursor::Blocks))
    }

    async fn invites(&mut self, after: Option<InviteIds>) -> Result<Cursor, ReadError> {
        let (node, user) = (&self.app.node, self.user.as_str());
        let (own, last) = node.invites_of(user, after, PAGE_ROWS).await?;
        for (server, invite) in own {
            let item = Item::Invite {
                id: Uuid::from_bytes(invite.hash.id()),
                created_at: invite.created_ms,
            };
            self.add(Scope::Server(server), &item);
        }
        Ok(match last {
            Some(_) => Cursor::Invites(last),
            None => Cursor::Channels(Scan {
                next: Some(ScanCursor::FIRST),
                postponed: Vec::new(),
            }),
        })
    }

    /// Postpones a channel that cannot be read, so that the export fails only once it has all the others.
    async fn channels(
        &mut self,
        mut scan: Scan,
        memory: &mut ReadMemory,
    ) -> Result<Option<Cursor>, ReadError> {
        let (node, user) = (&self.app.node, self.user.as_str());
        match scan.next {
            None => self.postponed(&mut scan.postponed, memory).await?,
            Some(from) => {
                let page = match node.user_data(memory, user, from).await {
                    // The cause may be another channel of the page, or a node that has just stopped.
                    Err(error) if error.concerns_channel() => self.channel(from, memory).await,
                    page => page,
                };
                scan.next = match page {
                    Ok(page) => self.add_page(&page),
                    Err(error)
                        if error.concerns_channel() && scan.postponed.len() < POSTPONED_MAX =>
                    {
                        scan.postponed.push(from);
                        Some(ScanCursor::start_of(from.group.saturating_add(1)))
                    }
                    Err(error) => return Err(error),
                };
            }
        }
        let has_more = scan.next.is_some() || !scan.postponed.is_empty();
        Ok(has_more.then_some(Cursor::Channels(scan)))
    }

    /// Reads a page of the first postponed channel that has become readable. Fails if none has.
    async fn postponed(
        &mut self,
        postponed: &mut Vec<ScanCursor>,
        memory: &mut ReadMemory,
    ) -> Result<(), ReadError> {
        let mut result = Ok(());
        for (place, from) in postponed.clone().into_iter().enumerate() {
            match self.channel(from, memory).await {
                Ok(page) => {
                    postponed.remove(place);
                    let rest = self.add_page(&page).filter(|it| it.group == from.group);
                    postponed.splice(..0, rest);
                    return Ok(());
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn channel(
        &mut self,
        from: ScanCursor,
        memory: &mut ReadMemory,
    ) -> Result<UserPage, ReadError> {
        let (node, user) = (&self.app.node, self.user.as_str());
        let page = node.user_data_of_channel(memory, user, from).await;
        if page.as_ref().is_err_and(ReadError::concerns_channel)
            && let Some(Channel { name, id, .. }) = node.channel_at(from)?
        {
            let id = Uuid::from_bytes(id);
            self.unreadable.push(format!("{name:?} ({id})"));
        }
        page
    }

    fn problem(&self, error: ReadError) -> Problem {
        let problem = Problem::of_read(error, Subject::Channel);
        match self.unreadable.is_empty() {
            true => problem,
            false => problem.and(&format!(
                "The export cannot finish until these channels are readable or deleted: {}.",
                self.unreadable.join(", ")
            )),
        }
    }

    /// Returns the cursor after the page.
    fn add_page(&mut self, page: &UserPage) -> Option<ScanCursor> {
        for (channel, items) in &page.channels {
            for item in items {
                self.add_of_channel(channel, item);
            }
        }
        page.next
    }

    fn add_rule(&mut self, rule: Rule) {
        if rule.rights != 0 {
            let allow = Rights(rule.rights).named();
            self.add(rule.scope, &Item::Grant { allow });
        }
        if rule.is_banned {
            self.add(rule.scope, &Item::Ban);
        }
    }

    fn add_of_channel(&mut self, channel: &Channel, item: &UserItem) {
        let scope = channel.object().scope();
        match item {
            // Its command is a message.
            UserItem::Job(_) => {}
            UserItem::Scheduled(it) => {
                let scheduled = Item::Scheduled {
                    id: Uuid::from_bytes(it.id),
                    deliver_at: it.due_ms,
                    message: &it.body,
                    reply_to: it.reply_to.map(Uuid::from_bytes),
                    data: (it.data.as_deref()).and_then(|data| serde_json::from_str(data).ok()),
                    thread: it.thread,
                };
                self.add(scope, &scheduled);
            }
            UserItem::Message(message) => {
                self.open(scope, &Item::Message);
                self.out.push(b',');
                MessageView::of(message, None).write_fields(&mut self.out);
                self.out.push(b'}');
            }
            UserItem::Reaction { seq, key } => self.add(scope, &Item::Reaction { seq: *seq, key }),
        }
    }

    fn add(&mut self, scope: Scope, item: &Item<'_>) {
        self.open(scope, item);
        self.out.push(b'}');
    }

    /// Writes an item with the ids of its scope, and leaves the object open.
    fn open(&mut self, scope: Scope, item: &Item<'_>) {
        let out = &mut self.out;
        if out.len() > 1 {
            out.push(b',');
        }
        write_json(out, item);
        out.pop();
        if let Scope::Server(server) | Scope::Channel(server, _) = scope {
            out.extend_from_slice(br#","server":"#);
            write_json(out, &Uuid::from_bytes(server));
        }
        if let Scope::Channel(_, channel) = scope {
            out.extend_from_slice(br#","channel":"#);
            write_json(out, &Uuid::from_bytes(channel));
        }
    }
}
