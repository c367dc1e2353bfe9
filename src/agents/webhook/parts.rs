//! Turns the events of a UI message stream into the parts that the AI SDK's own reader builds. No I/O.
//!
//! Provider metadata and signatures are left out: they are meant for the model's next request, and can be large.

use std::collections::HashMap;

use crate::agents::partial::fields::{Fields, TRUNCATED};
use crate::agents::partial::parts::{Key, Parts, REPLY_PARTS_MAX};

/// The maximum size of a tool part's `approval`, which is not cut with the rest of the part.
const APPROVAL_BYTES_MAX: usize = 8 << 10;
const SOURCE_FIELDS: [&str; 6] = [
    "sourceId",
    "url",
    "title",
    "mediaType",
    "filename",
    TRUNCATED,
];
/// The fields of a tool part that last until an event replaces them, and those that belong to one state.
const CALL_FIELDS: [&str; 5] = [
    "input",
    "title",
    "toolMetadata",
    "providerExecuted",
    TRUNCATED,
];
const RESULT_FIELDS: [&str; 3] = ["output", "errorText", "preliminary"];

#[derive(Debug, Default)]
pub struct PartReader {
    /// The tool call of each approval.
    approvals: HashMap<String, String>,
}

impl PartReader {
    pub fn add(&mut self, event: &Fields, parts: &mut Parts) {
        match event.text("type").as_str() {
            "reasoning-start" | "reasoning-delta" => {
                parts.add_reasoning(&event.text("id"), &event.text("delta"));
                if event.is_true(TRUNCATED) {
                    parts.mark_incomplete();
                }
            }
            "reasoning-end" => parts.end_reasoning(&event.text("id")),
            "tool-input-start" => add_input(event, "input-streaming", parts),
            "tool-input-available" => add_input(event, "input-available", parts),
            "tool-input-error" => add_input(event, "output-error", parts),
            "tool-output-available" => add_result(event, "output-available", parts),
            "tool-output-error" => add_result(event, "output-error", parts),
            "tool-output-denied" => add_result(event, "output-denied", parts),
            "tool-approval-request" => self.request_approval(event, parts),
            "tool-approval-response" => self.answer_approval(event, parts),
            kind @ ("source-url" | "source-document") => {
                parts.add(
                    None,
                    Fields::of_type(kind).with_copies(event, &SOURCE_FIELDS),
                );
            }
            kind if kind.starts_with("data-") => add_data(event, kind, parts),
            // This includes `tool-input-delta`, because each version would repeat the input so far.
            _ => {}
        }
    }

    fn request_approval(&mut self, event: &Fields, parts: &mut Parts) {
        let (id, call) = (event.text("approvalId"), event.text("toolCallId"));
        let Some(rank) = parts.find(&Key::Tool(call.clone())) else {
            return;
        };
        let approval = Fields::default()
            .with("id", &id)
            .with_copy("descriptor", event, "approvalDescriptor")
            .with_copy("requestReason", event, "reason")
            .with_copies(event, &["isAutomatic"])
            .into_json(APPROVAL_BYTES_MAX);
        parts.update(rank, |tool| {
            advance(tool, event, "approval-requested").with("approval", approval)
        });
        if self.approvals.len() < REPLY_PARTS_MAX {
            self.approvals.insert(id, call);
        }
    }

    fn answer_approval(&mut self, event: &Fields, parts: &mut Parts) {
        let call = self.approvals.remove(&event.text("approvalId"));
        let Some(rank) = call.and_then(|call| parts.find(&Key::Tool(call))) else {
            return;
        };
        parts.update(rank, |tool| {
            let approval: Fields = tool.get("approval").unwrap_or_default();
            let approval = approval.with_copies(event, &["approved", "reason"]);
            advance(tool, event, "approval-responded")
                .with("approval", approval.into_json(APPROVAL_BYTES_MAX))
        });
    }
}

fn add_input(event: &Fields, state: &str, parts: &mut Parts) {
    let (id, name) = (event.text("toolCallId"), event.text("toolName"));
    let key = Key::Tool(id.clone());
    // The name may change when the SDK repairs a call.
    let change = |tool: Fields, is_dynamic: bool| match is_dynamic {
        true => advance(tool, event, state)
            .with("type", "dynamic-tool")
            .with("toolName", &name),
        false => advance(tool, event, state).with("type", format!("tool-{name}")),
    };
    // Some providers use the same ids in every step.
    if let Some(rank) = parts.find_in_step(&key) {
        parts.update(rank, |tool| {
            let is_dynamic = tool.text("type") == "dynamic-tool";
            change(tool, is_dynamic)
        });
    } else {
        let tool = Fields::default().with("toolCallId", id);
        parts.add(Some(key), change(tool, event.is_true("dynamic")));
    }
}

fn add_result(event: &Fields, state: &str, parts: &mut Parts) {
    match parts.find(&Key::Tool(event.text("toolCallId"))) {
        Some(rank) => parts.update(rank, |tool| advance(tool, event, state)),
        None => parts.mark_incomplete(),
    }
}

fn advance(tool: Fields, event: &Fields, state: &str) -> Fields {
    tool.without(&RESULT_FIELDS)
        .with("state", state)
        .with_copies(event, &CALL_FIELDS)
        .with_copies(event, &RESULT_FIELDS)
}

fn add_data(event: &Fields, kind: &str, parts: &mut Parts) {
    if event.is_true("transient") {
        return;
    }
    let fields = Fields::of_type(kind).with_copies(event, &["data", TRUNCATED]);
    let (kind, id) = (kind.to_owned(), event.text("id"));
    let key = (!id.is_empty()).then_some(Key::Data { kind, id });
    if let Some(rank) = key.as_ref().and_then(|key| parts.find(key)) {
        parts.update(rank, |_| fields);
    } else {
        parts.add(key, fields);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::agents::partial::Partial;
    use crate::agents::retry::Failure;
    use crate::agents::webhook::stream::{Format, read_all};

    /// Reads events whose keys are sorted, so that `type` comes last.
    fn read(events: &Value) -> Result<Value, Failure> {
        let events = events.as_array().unwrap().iter();
        let events: Vec<String> = events.map(|it| format!("data: {it}\n\n")).collect();
        let stream = events.concat() + "data: [DONE]\n\n";
        let [slowly, at_once] = [37, stream.len()].map(|at_a_time| {
            read_all(
                Format::Events,
                stream.as_bytes(),
                at_a_time,
                Partial::with_parts(1 << 20),
            )
        });
        assert_eq!(slowly, at_once);
        Ok(slowly?.story())
    }

    fn call(id: &str) -> Value {
        json!({ "type": "tool-input-available", "toolCallId": id, "toolName": "t", "input": 1 })
    }

    fn text(delta: &str) -> Value {
        json!({ "type": "text-delta", "delta": delta })
    }

    #[test]
    fn a_tool_call_is_one_part_through_all_its_states() {
        let events = json!([
            { "type": "tool-input-start", "toolCallId": "a", "toolName": "t", "dynamic": true },
            call("b"), text("A"), call("c"),
            { "type": "tool-input-error", "toolCallId": "a", "toolName": "t", "input": "{", "errorText": "bad" },
            { "type": "tool-output-available", "toolCallId": "b", "output": 2, "preliminary": true },
            { "type": "tool-output-error", "toolCallId": "b", "errorText": "down" },
            { "type": "tool-approval-request", "toolCallId": "c", "approvalId": "p", "signature": "s" },
            { "type": "start-step" },
            { "type": "tool-approval-response", "approvalId": "p", "approved": false },
            { "type": "tool-output-denied", "toolCallId": "c" },
            call("b"),
            { "type": "tool-output-available", "toolCallId": "b", "output": null },
        ]);
        let expected = json!([
            { "type": "dynamic-tool", "toolName": "t", "toolCallId": "a", "state": "output-error",
              "input": "{", "errorText": "bad" },
            { "type": "tool-t", "toolCallId": "b", "state": "output-error", "input": 1, "errorText": "down" },
            "A",
            { "type": "tool-t", "toolCallId": "c", "state": "output-denied", "input": 1,
              "approval": { "id": "p", "approved": false } },
            { "type": "step-start" },
            { "type": "tool-t", "toolCallId": "b", "state": "output-available", "input": 1, "output": null },
        ]);
        assert_eq!(read(&events), Ok(expected));
    }

    #[test]
    fn data_is_replaced_by_its_type_and_id_and_a_reset_removes_its_step() {
        let source = json!({ "type": "source-url", "sourceId": "s", "url": "https://a" });
        let events = json!([
            { "type": "data-a", "id": "x", "data": 1 },
            { "type": "data-b", "id": "x", "data": 2 },
            call("a"), text("A"),
            { "type": "data-a", "id": "x", "data": 3 },
            { "type": "start-step" },
            { "type": "reasoning-delta", "id": "r", "delta": "wrong" },
            call("a"), text("wrong"), source,
            { "type": "reset-step" },
            { "type": "reasoning-delta", "id": "r", "delta": "right" },
            { "type": "tool-output-available", "toolCallId": "a", "output": 2 },
            text("B"), source,
        ]);
        let expected = json!([
            { "type": "data-a", "data": 3 },
            { "type": "data-b", "data": 2 },
            { "type": "tool-t", "toolCallId": "a", "state": "output-available", "input": 1, "output": 2 },
            "A",
            { "type": "step-start" },
            { "type": "reasoning", "state": "done", "text": "right" },
            "B", source,
        ]);
        assert_eq!(read(&events), Ok(expected));
    }

    #[test]
    fn an_oversized_part_is_cut() {
        let long = "é\"},\\".repeat(40_000);
        for output in [json!(long), json!([long]), json!([long[..90_000]])] {
            let events = json!([
                call("a"),
                { "type": "tool-output-available", "toolCallId": "a", "output": output },
                { "type": "data-a", "data": output, "transient": true },
                text("A"),
            ]);
            let story = read(&events).unwrap();
            assert!(story[0]["truncated"] == true && story[0]["input"] == 1 && story[1] == "A");
            let whole = output
                .as_str()
                .map_or_else(|| output.to_string(), str::to_owned);
            let start = story[0]["output"].as_str().unwrap();
            assert_eq!(start.as_bytes()[..10_000], whole.as_bytes()[..10_000]);
        }
        assert_eq!(read(&json!([text(&long)])), Ok(json!([long])));
    }
}
