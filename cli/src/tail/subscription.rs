//! `accord tail --subscription`: prints a durable subscription's events, as one of its workers.
//!
//! Invariant: a batch is acknowledged only after it has been written to standard output.

use hyper::http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::json;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::transcript::Transcript;
use crate::error::Error;
use crate::http::Request;
use crate::message::Message;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::note;
use crate::output::printable;
use crate::subscriptions::Subscription;

/// The wait of one pull. A closed pipe is noticed after it.
const WAIT_MS: u64 = 1_000;
/// Other workers get the same events if the reader of the output needs longer than a lease for this many.
const EVENTS_MAX: usize = 200;

#[derive(Deserialize)]
struct Pulled {
    batches: Vec<Batch>,
}

#[derive(Deserialize)]
struct Batch {
    server: Uuid,
    channel: Uuid,
    receipt: String,
    events: Vec<Box<RawValue>>,
}

pub(super) async fn run(
    nodes: &Nodes,
    output: Output,
    path: &str,
    follows: bool,
) -> Result<(), Error> {
    let post = |action, body| Request::write(Method::POST, format!("{path}/{action}")).json(&body);
    let pull = post(
        "pull",
        json!({ "wait_ms": WAIT_MS, "events_max": EVENTS_MAX }),
    );
    let mut was_drained = false;
    loop {
        output.check_open()?;
        let batches = fetch::<Pulled>(nodes, &pull, follows).await?.batches;
        if batches.is_empty() {
            if !follows {
                let lag = nodes
                    .fetch::<Subscription>(&Request::get(path))
                    .await?
                    .into_body();
                // The lag stays incomplete for as long as a node is down.
                if lag.channels_behind == 0 && (lag.complete || was_drained) {
                    return Ok(());
                }
                was_drained = lag.channels_behind == 0;
            }
            continue;
        }
        let receipts: Vec<_> = batches.iter().map(|it| &it.receipt).collect();
        if let Err(error) = batches.iter().try_for_each(|batch| print(output, batch)) {
            let nack = post("nack", json!({ "receipts": receipts, "delay_ms": 0 }));
            // Otherwise the leases expire.
            let _ = nodes.current().fetch::<IgnoredAny>(&nack).await;
            return Err(error);
        }
        let ack = post("ack", json!({ "receipts": receipts }));
        match fetch::<IgnoredAny>(nodes, &ack, follows).await {
            Err(error) if error.status() == Some(409) => {
                note("a receipt has expired, so some events will repeat")
            }
            result => result.map(drop)?,
        }
    }
}

async fn fetch<T: serde::de::DeserializeOwned>(
    nodes: &Nodes,
    request: &Request,
    follows: bool,
) -> Result<T, Error> {
    let mut retry = if follows {
        nodes.endless_retry()
    } else {
        nodes.retry()
    };
    Ok(nodes
        .fetch_with(request, &mut retry, |_| {})
        .await?
        .into_body())
}

fn print(output: Output, batch: &Batch) -> Result<(), Error> {
    let (server, channel) = (batch.server, batch.channel);
    let events = batch.events.iter().map(|it| it.get());
    let lines: String = match output.is_json {
        true => (events.map(|event| event.strip_prefix('{').unwrap_or(event)))
            .map(|fields| format!(r#"{{"server":"{server}","channel":"{channel}",{fields}"#))
            .map(|line| printable(&line) + "\n")
            .collect(),
        false => (events.map(to_text).collect::<Result<String, _>>()?.lines())
            .flat_map(|line| [channel.to_string(), format!(" {line}\n")])
            .collect(),
    };
    output.write(&lines)
}

/// Returns whole lines. Other workers may get a stream's other parts, so each part has its own line.
fn to_text(event: &str) -> Result<String, Error> {
    let line = |text: &str| format!("{:>6}  {}\n", "~", printable(text));
    let fields: Value = serde_json::from_str(event)?;
    Ok(match fields["type"].as_str().unwrap_or_default() {
        "message" => serde_json::from_str::<Message>(event)?.to_text() + "\n",
        "edited" | "deleted" | "reaction" => {
            Transcript::default().change(serde_json::from_value(fields)?)
        }
        "state" => Transcript::default().state(&serde_json::from_str(event)?),
        "appended" => line(&format!(
            "appended to {}: {}",
            fields["seq"], fields["text"]
        )),
        "trimmed" => line(&format!("trimmed below {}", fields["oldest"])),
        "channel_created" => line(&format!("channel created: {}", fields["name"])),
        "channel_deleted" => line("channel deleted"),
        "gap" => line(&format!("gap: {}", fields["reason"])),
        _ => line(event),
    })
}
