//! Posts text that can be found in the nodes' table files, so that a flip can damage one chosen channel.

use std::ops::Range;
use std::sync::Arc;

use serde_json::json;

use crate::client::wire::{ChannelRef, Message};
use crate::cluster::Cluster;
use crate::history::{self, ChannelIx, Outcome};
use crate::rng::Rng;
use crate::run::upgrade::Failure;
use crate::wait::moment;
use crate::workload::changes::requests::{Request, Requests};
use crate::workload::context::Context;
use crate::workload::rest::{PAGE_MAX, Post, Rest};
use crate::workload::retries::may_be_cured;
use crate::world::PROBE_SERVER;
use crate::world::tables::{self, BLOCK_BYTES_MAX, Table};

const USER: &str = "unattended";
const MARKER_BYTES: u64 = 24;
const MESSAGE_BYTES: u64 = 4_000;
/// Even if a flush splits a channel's text, one part has an interior.
const MESSAGES: u64 = 5 * BLOCK_BYTES_MAX / MESSAGE_BYTES;
/// Enough that every node has a replica of one.
const SCRATCH_CHANNELS: usize = 5;
const REJECTED: &str = "the cluster rejected a request";

/// The bytes in which one bit is to flip.
pub struct Target {
    pub node: u64,
    pub table: Table,
    pub bytes: Range<u64>,
    /// The channel whose text they hold, if that is known.
    pub channel: Option<ChannelIx>,
}

pub struct Text {
    requests: Requests,
    /// For each of the run's channels, the start of its long messages.
    markers: Vec<(ChannelIx, String)>,
    scratch: Vec<ChannelRef>,
}

impl Text {
    /// Posts long messages to the run's channels. They are part of the history, so the checker covers them.
    pub async fn post(context: &Arc<Context>, rng: &mut Rng) -> Result<Self, Failure> {
        let mut rest = Rest::new(Arc::clone(context));
        let mut markers = Vec::new();
        for channel in context.channel_ixs() {
            let marker = incompressible(MARKER_BYTES, rng);
            for number in 0..MESSAGES {
                let post = Post {
                    channel,
                    user: USER.to_owned(),
                    body: marker.clone() + &incompressible(MESSAGE_BYTES, rng),
                    key: Some(format!("{USER}-{}-{number}", channel.0)),
                    if_head: None,
                };
                append(context, &mut rest, &post, Rng::new(rng.next_u64())).await?;
            }
            markers.push((channel, marker));
        }
        let requests = Requests::new(context);
        let server = requests.create("/api/servers", json!({"name": PROBE_SERVER}), rng);
        let server = server.await.ok_or(REJECTED)?;
        let collection = format!("/api/servers/{server}/channels");
        let mut scratch = Vec::new();
        for number in 0..SCRATCH_CHANNELS {
            let body = json!({"name": format!("scratch {number}")});
            let channel = requests.create(&collection, body, rng).await;
            scratch.push(ChannelRef {
                server: server.clone(),
                channel: channel.ok_or(REJECTED)?,
            });
        }
        Ok(Self {
            requests,
            markers,
            scratch,
        })
    }

    /// Makes the nodes write their recent data to table files, as days of use would. An erasure does that.
    pub async fn flush(&self, rng: &mut Rng) -> Result<(), Failure> {
        for channel in &self.scratch {
            let post = Request {
                method: "POST",
                target: channel.messages(),
                key: Some(rng.next_u64().to_string()),
                body: Some(json!({"username": USER, "message": "to be erased"})),
            };
            let posted = self.requests.persist(&post, rng).await.ok_or(REJECTED)?;
            let seq = posted.json::<Message>()?.seq;
            let delete = Request {
                method: "DELETE",
                key: Some(rng.next_u64().to_string()),
                ..Request::get(format!("{}/{seq}?username={USER}", channel.messages()))
            };
            self.requests.persist(&delete, rng).await.ok_or(REJECTED)?;
        }
        let erased = self.requests.persist(&Request::erase(), rng).await;
        Ok(erased.map(drop).ok_or(REJECTED)?)
    }

    /// Finds the text of a different channel on each of up to `count` nodes.
    pub fn find(
        &self,
        cluster: &Cluster,
        nodes: &[u64],
        count: usize,
        rng: &mut Rng,
    ) -> Vec<Target> {
        let mut unused = rng.shuffled(&self.markers);
        let on_node = |node: &u64| {
            let tables = tables::list(cluster.data_dir(*node));
            let (place, bytes, table) =
                unused.iter().enumerate().find_map(|(place, (_, marker))| {
                    let mut tables = tables.iter();
                    tables
                        .find_map(|table| Some((place, table.interior(marker.as_bytes())?, table)))
                })?;
            Some(Target {
                node: *node,
                table: table.clone(),
                bytes,
                channel: Some(unused.remove(place).0),
            })
        };
        nodes.iter().filter_map(on_node).take(count).collect()
    }

    /// Finds one channel's text on three nodes: its start, its middle and its end. No block spans all three places.
    pub fn find_copies(&self, cluster: &Cluster, rng: &mut Rng) -> Vec<Target> {
        let (channel, marker) = rng.pick(&self.markers);
        let on_node = |node| {
            tables::list(cluster.data_dir(node))
                .into_iter()
                .find_map(|table| {
                    let bytes = table.interior(marker.as_bytes())?;
                    (bytes.end - bytes.start > 2 * BLOCK_BYTES_MAX).then_some((node, table, bytes))
                })
        };
        let copies = rng.shuffled(&cluster.ids()).into_iter().filter_map(on_node);
        let targets = copies.zip(0..3).map(|((node, table, bytes), place)| {
            let at = bytes.start + (bytes.end - 1 - bytes.start) * place / 2;
            Target {
                node,
                table,
                bytes: at..at + 1,
                channel: Some(*channel),
            }
        });
        targets.collect()
    }
}

impl Target {
    /// Reads the text from the damaged node's own state. The checker verifies the response.
    pub async fn read(&self, context: &Arc<Context>) {
        let node = context.nodes().into_iter().find(|it| it.id == self.node);
        if let Some((node, channel)) = node.zip(self.channel) {
            let first_page = history::Range::After {
                seq: 0,
                limit: PAGE_MAX,
            };
            let mut rest = Rest::new(Arc::clone(context));
            rest.read(node, channel, false, first_page).await;
        }
    }
}

/// Repeats a post until it is acknowledged. The caller bounds the time.
async fn append(
    context: &Context,
    rest: &mut Rest,
    post: &Post,
    mut rng: Rng,
) -> Result<(), Failure> {
    loop {
        match rest.append(context.pick_node(&mut rng), post).await {
            Outcome::Ok { .. } => return Ok(()),
            outcome if may_be_cured(&outcome) => moment(super::LOOK_EVERY).await,
            outcome => return Err(format!("{REJECTED}: {outcome:?}").into()),
        }
    }
}

/// Returns random letters and digits, which compression leaves as they are.
fn incompressible(bytes: u64, rng: &mut Rng) -> String {
    const ALPHABET: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    (0..bytes)
        .map(|_| char::from(*rng.pick(ALPHABET)))
        .collect()
}
