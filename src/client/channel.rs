//! A channel and its messages, as `tail`, `send` and `import` see them.

use std::time::Duration;
use std::time::UNIX_EPOCH;

use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::directory::List;
use super::directory::PAGE_ITEMS;
use super::error::Error;
use super::http::Call;
use super::nodes::Nodes;
use super::output::printable;

/// The end of the year 9999, the last that RFC 3339 can write.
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
    timestamp: u64,
    pub username: String,
    pub message: String,
    pub seq: u64,
    /// `--json` passes on every field, also those of a newer node.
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
        })
    }
}

impl Channel<'_> {
    pub async fn head(&self) -> Result<u64, Error> {
        let newest = self.messages("limit=1").await?;
        Ok(newest.first().map_or(0, |message| message.seq))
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
                    "message {} is no longer kept",
                    after + 1
                )));
            }
            page.iter().try_for_each(&mut visit)?;
            after += page.len() as u64;
        }
        Ok(())
    }

    pub fn post_call(&self, key: &str, post: &Post<'_>) -> Call {
        Call::post(format!("{}/messages", self.path), key, post)
    }

    pub fn events_call(&self, after: u64) -> Call {
        Call::get(format!("{}/events?after={after}", self.path))
    }

    async fn messages(&self, query: &str) -> Result<Vec<Message>, Error> {
        let call = Call::get(format!("{}/messages?{query}", self.path));
        Ok(self.nodes.fetch(&call).await?.into_body())
    }
}

impl Message {
    /// Further lines are indented, so that none can pass for another user's message.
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
