//! Reads everything that a cluster shows: its servers, channels, messages and logical hashes.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::STEP_WITHIN;
use crate::client::api::Api;
use crate::client::http::Response;
use crate::client::wire::ChannelRef;
use crate::history::backups::{ChannelContents, Contents, Replica};
use crate::history::changes::Message;
use crate::run::ending::logs;
use crate::wait::wait_until;
use crate::workload::changes::USERS;
use crate::workload::context::Context;
use crate::workload::rest::PAGE_MAX;

/// The time for a channel's replicas to apply the same entries.
const HASHES_WITHIN: Duration = Duration::from_secs(15);

/// Reads messages and state only in the given channels. The nodes and the readers take turns.
pub async fn read(
    context: &Context,
    with_messages: &[ChannelRef],
    with_state: &[ChannelRef],
) -> Result<Contents, String> {
    let nodes = context.nodes().into_iter();
    let apis: Vec<Api> = nodes.map(|node| context.api(node)).collect();
    let mut contents = Contents::default();
    let mut channels = Vec::new();
    for (server, object) in list(&apis[0], "/api/servers").await? {
        for (channel, object) in list(&apis[0], &format!("/api/servers/{server}/channels")).await? {
            contents.objects.insert(channel.clone(), object);
            let server = server.clone();
            channels.push(ChannelRef { server, channel });
        }
        contents.objects.insert(server, object);
    }
    let turns = apis.iter().cycle().zip(USERS.iter().cycle());
    for (channel, (api, reader)) in channels.into_iter().zip(turns) {
        let mut found = read_head(api, &channel).await?;
        if with_messages.contains(&channel) {
            found.reader = (*reader).to_owned();
            found.messages = read_messages(api, &channel, reader).await?;
        }
        if with_state.contains(&channel) {
            let target = format!("{}/state", channel.path());
            let state = get(api, &target).await?.json();
            found.state = Some(state.map_err(|error| format!("{target}: {error}"))?);
        }
        found.replicas = read_replicas(context, &channel).await;
        let is_complete = found.replicas.iter().all(|it| it.logical_hash.is_some());
        contents.channels.insert(channel.channel, found);
        // This shows an anomaly already, and every other channel might wait as long.
        if !is_complete {
            break;
        }
    }
    Ok(contents)
}

/// Returns the objects of a list with their ids.
async fn list(api: &Api, path: &str) -> Result<Vec<(String, Value)>, String> {
    let first = format!("{path}?limit={PAGE_MAX}");
    let listing = wait_until(path, STEP_WITHIN, || async {
        let objects = api.all_pages::<Value>(&first).await;
        objects.map_err(|error| error.to_string())
    });
    let objects = Box::pin(listing).await.map_err(|error| error.to_string())?;
    let with_id = |object: Value| Ok((String::deserialize(&object["id"])?, object));
    let objects: serde_json::Result<_> = objects.into_iter().map(with_id).collect();
    objects.map_err(|error| format!("{path}: {error}"))
}

async fn read_head(api: &Api, channel: &ChannelRef) -> Result<ChannelContents, String> {
    let response = get(api, &format!("{}?limit=1", channel.messages())).await?;
    let header = |name| {
        let value = response.header(name);
        value.ok_or_else(|| format!("a page of {} lacks {name}", channel.channel))
    };
    Ok(ChannelContents {
        era: header("accord-era")?.to_owned(),
        pos: header("accord-pos")?.parse()?,
        ..ChannelContents::default()
    })
}

/// Returns whatever the node shows, so that the checker sees a gap.
async fn read_messages(
    api: &Api,
    channel: &ChannelRef,
    reader: &str,
) -> Result<Vec<Message>, String> {
    let (path, mut messages) = (channel.messages(), Vec::<Message>::new());
    loop {
        let after = messages.last().map_or(0, |last| last.seq);
        let target = format!("{path}?after={after}&limit={PAGE_MAX}&username={reader}");
        let page = get(api, &target).await?.json::<Vec<Message>>();
        messages.extend(page.map_err(|error| format!("{target}: {error}"))?);
        if messages.last().is_none_or(|last| last.seq <= after) {
            return Ok(messages);
        }
    }
}

async fn read_replicas(context: &Context, channel: &ChannelRef) -> Vec<Replica> {
    let (holders, mut views) = logs::views(context, &channel.channel, HASHES_WITHIN).await;
    let replica = |node| Replica {
        node,
        logical_hash: views.remove(&node).and_then(|view| view.logical_hash),
    };
    holders.into_iter().map(replica).collect()
}

/// Retries while the channel has no leader. Any other rejection is an error.
async fn get(api: &Api, target: &str) -> Result<Response, String> {
    let answering = wait_until(target, STEP_WITHIN, || async {
        let response = api.get(target).await.map_err(|error| error.to_string())?;
        match response.status {
            429 | 503 => Err(response.text()),
            _ => Ok(response),
        }
    });
    match Box::pin(answering).await {
        Ok(response) if response.status == 200 => Ok(response),
        Ok(response) => Err(format!("{target}: {}", response.text())),
        Err(error) => Err(error.to_string()),
    }
}
