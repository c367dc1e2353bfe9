//! The JSON encoding of a durable subscription's batches (docs/build/subscriptions.md).

use accord_raft::ChangeTarget;
use accord_raft::EventBatch;
use accord_raft::Visibility;
use serde_json::json;
use uuid::Uuid;

use super::encode;
use crate::json::{write_id, write_json, write_text};
use crate::presence::DisplayNames;

/// The approximate size of a batch's own fields, and of an event without its texts.
const BATCH_BYTES: usize = 384;
const EVENT_BYTES: usize = 192;

/// Encodes the response to a pull.
pub fn pulled(batches: &[EventBatch], names: &DisplayNames) -> Vec<u8> {
    let mut out = Vec::with_capacity(batches.iter().map(estimated_size).sum::<usize>() + 16);
    out.extend_from_slice(br#"{"batches":["#);
    for batch in batches {
        write_fields(&mut out, batch, names);
        let (attempt, receipt) = (batch.attempt, &batch.receipt);
        write_text(
            &mut out,
            format_args!(r#","attempt":{attempt},"receipt":"{receipt}"}},"#),
        );
    }
    end_array(&mut out);
    out.extend_from_slice(b"}\n");
    out
}

/// Encodes the request that pushes a batch. It has no field that differs between two attempts.
pub fn pushed(subscription: &str, batch: &EventBatch, names: &DisplayNames) -> Vec<u8> {
    let mut out = Vec::with_capacity(estimated_size(batch));
    out.extend_from_slice(br#"{"subscription":"#);
    write_json(&mut out, subscription);
    out.extend_from_slice(br#","batches":["#);
    write_fields(&mut out, batch, names);
    out.extend_from_slice(b"}]}");
    out
}

pub fn estimated_size(batch: &EventBatch) -> usize {
    BATCH_BYTES + EVENT_BYTES * batch.events.event_count() + batch.text_bytes()
}

/// Writes a batch without its closing brace.
fn write_fields(out: &mut Vec<u8>, batch: &EventBatch, names: &DisplayNames) {
    out.extend_from_slice(br#"{"server":"#);
    write_id(out, Uuid::from_bytes(batch.server));
    out.extend_from_slice(br#","channel":"#);
    write_id(out, Uuid::from_bytes(batch.channel));
    let (era, cluster_era) = (&batch.era, &batch.cluster_era);
    let (after, pos) = (batch.events.after, batch.events.through);
    write_text(
        out,
        format_args!(
            r#","era":"{era}","cluster_era":"{cluster_era}","after":"{after}","pos":"{pos}","events":["#
        ),
    );
    let created = batch.created.as_ref().map(|it| {
        json!({
            "type": "channel_created",
            "name": it.name,
            "private": it.visibility != Visibility::Public,
            "direct": it.visibility == Visibility::Direct,
            "timestamp": it.created_ms,
        })
    });
    let notices = [
        (batch.is_new_era).then(|| json!({ "type": "gap", "reason": "era" })),
        created,
        (batch.trimmed_below)
            .map(|oldest| json!({ "type": "gap", "reason": "trimmed", "oldest": oldest })),
        (batch.deleted_ms).map(|at| json!({ "type": "channel_deleted", "timestamp": at })),
    ];
    for notice in notices.iter().flatten() {
        write_json(out, notice);
        out.push(b',');
    }
    let mut targets = batch.fields.targets.iter().peekable();
    encode::write_events(out, &batch.events, names, |out, pos| {
        if let Some(target) = targets.next_if(|it| it.pos == pos) {
            write_target(out, target);
        }
    });
    end_array(out);
}

fn write_target(out: &mut Vec<u8>, target: &ChangeTarget) {
    let fields = [
        ("username", Some(&target.username)),
        ("agent", target.agent.as_ref()),
        ("message", target.text.as_ref()),
    ];
    for (name, text) in fields {
        if let Some(text) = text {
            write_text(out, format_args!(r#","{name}":"#));
            write_json(out, text.as_str());
        }
    }
    encode::write_parts(out, &target.parts);
}

/// Closes an array in which a comma follows each item.
fn end_array(out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(b']');
}
