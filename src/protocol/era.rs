//! Checks the era of a request. A recovery can reuse a channel's sequence numbers, so a client sends the era
//! that its numbers belong to. The request is rejected if the channel is in another era (docs/reference/protocol.md).

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Node;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::response::Response;

use super::problem::Problem;
use crate::delivery::Gap;

const ACCORD_ERA: HeaderName = HeaderName::from_static("accord-era");

/// Returns the channel's era, unless the client expects another one.
pub fn check(
    node: &Node,
    channel: &Channel,
    expected: Option<&str>,
) -> Result<ChannelEra, Problem> {
    let era = node.era(channel);
    match expected {
        Some(expected) if expected != era.to_string() => Err(Gap::EraChanged.into()),
        Some(_) | None => Ok(era),
    }
}

/// Whether the channel has never been recovered, so that a seq alone identifies a message.
pub fn is_first(era: ChannelEra) -> bool {
    era == ChannelEra::default()
}

pub fn add_header(response: &mut Response, era: ChannelEra) {
    let value = HeaderValue::try_from(era.to_string()).expect("an era is visible ASCII");
    response.headers_mut().insert(ACCORD_ERA, value);
}
