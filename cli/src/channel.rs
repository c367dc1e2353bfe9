//! Reads a channel's messages, and builds the requests that write to it.

use std::cell::RefCell;

use accord_raft::machine::Pos;
use hyper::Response;
use hyper::header::HeaderMap;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use uuid::Uuid;

use super::directory::List;
use super::directory::PAGE_ITEMS;
use super::error::Error;
use super::http::Request;
use super::message::Message;
use super::message::Post;
use super::nodes::Nodes;

#[derive(Debug, clap::Args)]
pub struct ChannelName {
    /// The server's name or id
    pub server: String,
    /// The channel's name or id
    pub channel: String,
}

pub struct Channel<'a> {
    pub nodes: &'a Nodes,
    pub path: String,
    /// Sent with every read once it is known, so that seqs of two eras are never mixed.
    era: RefCell<Option<String>>,
}

/// The end of a channel's history.
pub struct Head {
    pub position: Pos,
    /// The timestamp of the newest message, or 0 if none is stored.
    pub newest_ms: u64,
    /// Whether the node knows changes to messages. Older versions do not.
    knows_changes: bool,
}

impl ChannelName {
    pub async fn resolve<'a>(&self, nodes: &'a Nodes) -> Result<Channel<'a>, Error> {
        self.resolve_for(nodes, None).await
    }

    /// Like `resolve`, but also finds the private channels of the user for whom the caller acts.
    pub async fn resolve_for<'a>(
        &self,
        nodes: &'a Nodes,
        user: Option<&str>,
    ) -> Result<Channel<'a>, Error> {
        let server = List::Servers.resolve(nodes, &self.server).await?;
        let id = List::Channels(server)
            .resolve_for(nodes, &self.channel, user)
            .await?;
        Ok(Channel::new(nodes, server, id))
    }
}

impl<'a> Channel<'a> {
    pub fn new(nodes: &'a Nodes, server: Uuid, id: Uuid) -> Channel<'a> {
        Channel {
            nodes,
            path: format!("{}/{id}", List::Channels(server).path()),
            era: RefCell::default(),
        }
    }

    pub async fn head(&self) -> Result<Head, Error> {
        let page = self.messages("limit=1").await?;
        let position = |name| header(page.headers(), name)?.parse().ok();
        let newest = page.body().first();
        let newest_seq = newest.map(|message| Pos::of(message.seq));
        let exact = position("accord-pos");
        Ok(Head {
            position: (exact.or(position("accord-seq")).or(newest_seq)).unwrap_or_default(),
            newest_ms: newest.map_or(0, |message| message.timestamp),
            knows_changes: exact.is_some(),
        })
    }

    /// Fails if the node is too old for changes. Such a node would store a post without its newer fields.
    pub async fn require_changes(&self) -> Result<(), Error> {
        match self.head().await {
            Ok(head) if !head.knows_changes => Err(Error::Input(format!(
                "{} runs an older version, without data, threads, streams and given timestamps",
                self.nodes.current().url
            ))),
            // A caller that may only write, or that is admitted only for a member, cannot find out.
            Err(error) if !matches!(error.status(), Some(401 | 403 | 404)) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub async fn message(&self, seq: u64) -> Result<Message, Error> {
        let request = Request::get(self.message_path(seq));
        Ok(self.nodes.fetch(&request).await?.into_body())
    }

    pub fn message_path(&self, seq: u64) -> String {
        format!("{}/messages/{seq}", self.path)
    }

    /// Stores the era unless one is already known. Older nodes report no era.
    pub fn set_era_if_unknown(&self, era: Option<String>) {
        self.era.replace_with(|known| known.take().or(era));
    }

    /// Switches to the channel's current era, and returns the last seq up to `cursor` that survived the
    /// recovery. `newest_ms` is the newest timestamp seen in the old era; all messages of the new era are
    /// later.
    pub async fn change_era(&self, cursor: u64, newest_ms: u64) -> Result<u64, Error> {
        let (mut before, mut era) = (cursor + 1, None);
        let kept = loop {
            let query = format!("before={before}&limit={PAGE_ITEMS}");
            let page = match self.page(&query, era.as_deref()).await {
                // Retention has removed the rest.
                Err(error) if error.is_trimmed() => break 0,
                page => page?,
            };
            era = era_of(&page);
            let page = page.into_body();
            let kept = page.iter().find(|message| message.timestamp <= newest_ms);
            match (kept, page.last()) {
                (Some(kept), _) => break kept.seq,
                (None, Some(oldest)) if oldest.seq < before => before = oldest.seq,
                (None, _) => break 0,
            }
        };
        self.era.replace(era);
        Ok(kept)
    }

    /// Visits the messages after `after` up to `head`, oldest first. If `after` is 0, it starts at the oldest
    /// retained message.
    pub async fn read(
        &self,
        mut after: u64,
        head: u64,
        mut visit: impl AsyncFnMut(Message) -> Result<(), Error>,
    ) -> Result<(), Error> {
        check_after(after, head)?;
        while after < head {
            let limit = (head - after).min(PAGE_ITEMS as u64);
            let query = format!("after={after}&limit={limit}");
            let page = self.messages(&query).await?.into_body();
            if after > 0 && page.first().is_none_or(|first| first.seq != after + 1) {
                return Err(Error::NotFound(format!(
                    "message {} is no longer stored",
                    after + 1
                )));
            }
            after = page.last().map_or(head, |last| last.seq);
            for message in page.into_iter().filter(|message| message.seq <= head) {
                visit(message).await?;
            }
        }
        Ok(())
    }

    pub fn post_request(&self, key: &str, post: &Post<'_>) -> Request {
        Request::post(format!("{}/messages", self.path), key, post)
    }

    pub fn events_request(&self, after: Pos, with_changes: bool) -> Request {
        let era = parameter("era", self.era.borrow().as_deref());
        let changes = parameter("changes", with_changes.then_some("true"));
        Request::get(format!("{}/events?after={after}{era}{changes}", self.path))
    }

    /// Requests one page of the replay after `after`, for a reader that has the state at `state_at`.
    pub fn replay_request(&self, after: Pos, state_at: Pos) -> Request {
        let (path, era) = (&self.path, parameter("era", self.era.borrow().as_deref()));
        Request::get(format!(
            "{path}/events?after={after}{era}&changes=true&follow=false&state_at={state_at}"
        ))
    }

    pub async fn messages(&self, query: &str) -> Result<Response<Vec<Message>>, Error> {
        let known = self.era.borrow().clone();
        let page = self.page(query, known.as_deref()).await?;
        self.set_era_if_unknown(era_of(&page));
        Ok(page)
    }

    async fn page(&self, query: &str, era: Option<&str>) -> Result<Response<Vec<Message>>, Error> {
        let era = parameter("era", era);
        let request = Request::get(format!("{}/messages?{query}{era}", self.path));
        self.nodes.fetch(&request).await
    }
}

pub fn check_after(after: u64, head: u64) -> Result<(), Error> {
    match after > head {
        true => Err(Error::Input(format!(
            "--after {after} is beyond the channel's last message, {head}"
        ))),
        false => Ok(()),
    }
}

/// Percent-encodes a path segment or a query value.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns the query that names the author of a change, or nothing.
pub fn author_query(user: Option<&str>) -> String {
    parameter("username", user).replacen('&', "?", 1)
}

/// Returns `&NAME=VALUE`, or nothing.
pub fn parameter(name: &str, value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| format!("&{name}={}", encoded(value)))
}

fn era_of<T>(response: &Response<T>) -> Option<String> {
    header(response.headers(), "accord-era").map(str::to_owned)
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
