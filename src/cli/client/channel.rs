//! Reads and posts a channel's messages for `tail`, `send` and `import`.

use std::cell::RefCell;
use std::time::Duration;
use std::time::UNIX_EPOCH;

use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::directory::List;
use super::directory::PAGE_ITEMS;
use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::printable;

/// The end of the year 9999, the latest time that RFC 3339 can represent.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Debug, clap::Args)]
pub struct ChannelName {
    /// The server's name or id
    server: String,
    /// The channel's name or id
    channel: String,
}

pub struct Channel<'a> {
    pub nodes: &'a Nodes,
    path: String,
    /// Sent with every read once it is known, so that seqs of two eras are never mixed.
    era: RefCell<Option<String>>,
}

#[derive(Serialize)]
pub struct Post<'a> {
    pub username: Option<&'a str>,
    pub message: &'a str,
    pub reply_to: Option<Uuid>,
}

#[derive(Deserialize, Serialize)]
pub struct Message {
    pub id: Uuid,
    pub timestamp: u64,
    pub username: String,
    pub message: String,
    pub seq: u64,
    /// All other fields, including those of a newer node. `--json` prints them.
    #[serde(flatten)]
    other: serde_json::Map<String, serde_json::Value>,
}

impl ChannelName {
    pub async fn resolve<'a>(&self, nodes: &'a Nodes) -> Result<Channel<'a>, Error> {
        let channels = List::Channels(List::Servers.resolve(nodes, &self.server).await?);
        let id = channels.resolve(nodes, &self.channel).await?;
        Ok(Channel {
            nodes,
            path: format!("{}/{id}", channels.path()),
            era: RefCell::default(),
        })
    }
}

impl Channel<'_> {
    pub async fn head(&self) -> Result<u64, Error> {
        Ok(self.newest().await?.map_or(0, |message| message.seq))
    }

    pub async fn newest(&self) -> Result<Option<Message>, Error> {
        Ok(self.messages("limit=1").await?.pop())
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
            let page;
            (page, era) = self.page(&query, era.as_deref()).await?;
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

    /// Visits the messages after `after` up to `head`, oldest first.
    pub async fn read(
        &self,
        mut after: u64,
        head: u64,
        mut visit: impl FnMut(&Message) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if after > head {
            return Err(Error::Input(format!(
                "--after {after} is beyond the channel's last message, {head}"
            )));
        }
        while after < head {
            let limit = (head - after).min(PAGE_ITEMS as u64);
            let page = self
                .messages(&format!("after={after}&limit={limit}"))
                .await?;
            if page.first().is_none_or(|first| first.seq != after + 1) {
                return Err(Error::NotFound(format!(
                    "message {} is no longer stored",
                    after + 1
                )));
            }
            page.iter().try_for_each(&mut visit)?;
            after += page.len() as u64;
        }
        Ok(())
    }

    pub fn post_request(&self, key: &str, post: &Post<'_>) -> Request {
        Request::post(format!("{}/messages", self.path), key, post)
    }

    pub fn events_request(&self, after: u64) -> Request {
        let era = era_parameter(self.era.borrow().as_deref());
        Request::get(format!("{}/events?after={after}{era}", self.path))
    }

    async fn messages(&self, query: &str) -> Result<Vec<Message>, Error> {
        let known = self.era.borrow().clone();
        let (messages, era) = self.page(query, known.as_deref()).await?;
        self.set_era_if_unknown(era);
        Ok(messages)
    }

    /// Reads messages, and returns them with their era.
    async fn page(
        &self,
        query: &str,
        era: Option<&str>,
    ) -> Result<(Vec<Message>, Option<String>), Error> {
        let era = era_parameter(era);
        let request = Request::get(format!("{}/messages?{query}{era}", self.path));
        let (head, messages) = self.nodes.fetch(&request).await?.into_parts();
        let era = head.headers.get("accord-era");
        let era = era.and_then(|value| value.to_str().ok());
        Ok((messages, era.map(str::to_owned)))
    }
}

fn era_parameter(era: Option<&str>) -> String {
    era.map(|era| format!("&era={}", utf8_percent_encode(era, NON_ALPHANUMERIC)))
        .unwrap_or_default()
}

impl Message {
    /// Formats the message. Continuation lines are indented, so that they cannot imitate another user's
    /// message.
    pub fn to_text(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.timestamp.min(TIMESTAMP_MS_MAX));
        let prefix = format!(
            "{:>6}  {}  ",
            self.seq,
            humantime::format_rfc3339_seconds(time)
        );
        let lines: Vec<_> = self
            .message
            .replace('\t', "    ")
            .lines()
            .map(printable)
            .collect();
        let body = lines.join(&format!("\n{}| ", " ".repeat(prefix.len())));
        format!("{prefix}{}: {body}", printable(&self.username))
    }
}
