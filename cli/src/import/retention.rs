//! Gives the destination its exported retention policy, and finds the time before which messages have expired.
//!
//! A policy deletes messages, so only the recovery of a deleted channel or server gets it. A copy may be an archive.

use std::num::NonZeroU64;
use std::time::UNIX_EPOCH;

use reqwest::Method;
use reqwest::header::DATE;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::destination::Entry;
use super::export_file::Section;
use crate::channel::Channel;
use crate::directory::List;
use crate::error::Error;
use crate::export::rules::is_refused;
use crate::http::Request;
use crate::nodes::Nodes;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub struct Policy {
    max_age_ms: Option<NonZeroU64>,
    max_messages: Option<NonZeroU64>,
}

/// Returns whether the cluster no longer has the exported server or channel.
pub async fn is_deleted(nodes: &Nodes, section: &Section) -> Result<bool, Error> {
    let path = match section.server_id {
        Some(server) => Channel::new(nodes, server, section.id).path,
        None => format!("{}/{}", List::Servers.path(), section.id),
    };
    match Entry::read(nodes, &path).await {
        Err(error) if error.status() == Some(404) => Ok(true),
        Err(error) if !is_refused(&error) => Err(error),
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Sets the exported policy of a destination that has no messages, unless it has its own or the caller may not.
pub async fn restore(nodes: &Nodes, path: &str, section: &Section) -> Result<(), Error> {
    let entry = Entry::read(nodes, path).await?;
    // A channel whose new server has no policy keeps the one that it inherited.
    let has_moved = entry.server_id != section.server_id && entry.effective_retention.is_none();
    let inherited = section.effective_retention.filter(|_| has_moved);
    let (Some(policy), None) = (section.retention.or(inherited), entry.retention) else {
        return Ok(());
    };
    let request = Request::write(Method::PATCH, path).json(&json!({ "retention": policy }));
    match nodes.fetch::<IgnoredAny>(&request).await {
        Err(error) if !is_refused(&error) => Err(error.context("the retention policy")),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns whether the export has a policy that does not apply to the destination.
pub async fn differs(nodes: &Nodes, path: &str, section: &Section) -> Result<bool, Error> {
    let Some(exported) = section.retention.or(section.effective_retention) else {
        return Ok(false);
    };
    let entry = Entry::read(nodes, path).await?;
    Ok(entry.retention.or(entry.effective_retention) != Some(exported))
}

/// Returns the oldest timestamp that the channel keeps. It uses the node's clock, because this machine's may be wrong.
pub async fn cutoff_ms(channel: &Channel<'_>) -> Result<u64, Error> {
    let response = channel
        .nodes
        .fetch::<Entry>(&Request::get(&channel.path))
        .await?;
    let cutoff_ms = || {
        let age_ms = response.body().effective_retention?.max_age_ms?;
        let now = httpdate::parse_http_date(response.headers().get(DATE)?.to_str().ok()?).ok()?;
        (now.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1_000).checked_sub(age_ms.get())
    };
    Ok(cutoff_ms().unwrap_or(0))
}
