//! `accord tail --subscription`: prints a durable subscription's events, as one of its workers.
//!
//! Invariant: a batch is acknowledged only after it has been written to standard output.

use std::io;
use std::time::Duration;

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
/// Limits the events that repeat if the reader of the output exits.
const EVENTS_MAX: usize = 200;
/// A third of the default lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// A reader that hangs loses its batches after about an hour.
const RENEWALS_MAX: usize = 360;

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
        let receipts: Vec<_> = batches.iter().map(|it| it.receipt.clone()).collect();
        let extend = post("extend", json!({ "receipts": receipts }));
        let print_all = move || batches.iter().try_for_each(|batch| print(output, batch));
        if let Err(error) = with_renewals(nodes, &extend, RENEWAL_INTERVAL, print_all).await {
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

/// Runs `work` on another thread, and sends `extend` periodically until it ends.
async fn with_renewals(
    nodes: &Nodes,
    extend: &Request,
    interval: Duration,
    work: impl FnOnce() -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let renewing = async {
        for _ in 0..RENEWALS_MAX {
            accord_raft::pause(interval).await;
            // A failure only causes a repeat, and an earlier version lacks the route.
            let _ = nodes.fetch::<IgnoredAny>(extend).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        result = accord_raft::blocking(work) => result.map_err(io::Error::other)?,
        never = renewing => never,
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

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn renewals_continue_during_blocked_output_and_after_a_refusal() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let nodes = Nodes::local(&listener.local_addr().unwrap().to_string(), "key").unwrap();
        let wait_for_renewals = move || {
            for stream in listener.incoming().take(2) {
                let (mut stream, mut line) = (stream?, String::new());
                BufReader::new(&stream).read_line(&mut line)?;
                assert!(line.starts_with("POST /extend "), "{line}");
                stream.write_all(b"HTTP/1.1 409 Conflict\r\nconnection: close\r\n\r\n")?;
            }
            Ok(())
        };
        let extend = Request::write(Method::POST, "extend");
        let renewing = with_renewals(&nodes, &extend, Duration::ZERO, wait_for_renewals);
        renewing.await.unwrap();
    }
}
