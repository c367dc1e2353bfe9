//! Turns the reasoning, tool calls and citations of a chat completion into parts. No I/O.
//!
//! Few of these fields are standard, so one with an unexpected type is skipped and never fails the attempt.

use accord_raft::machine::channel::MESSAGE_PART_BYTES_MAX;
use serde_json::value::RawValue;

use super::text::{SurrogateJoiner, Text};
use crate::agents::partial::Partial;
use crate::agents::partial::fields::Fields;
use crate::agents::partial::parts::{Key, Parts, REPLY_PARTS_MAX};

/// A completion has one block of reasoning at a time.
const BLOCK: &str = "";

#[derive(Debug, Default)]
pub struct PartReader {
    joiner: SurrogateJoiner,
    calls: Vec<Call>,
}

/// A tool call. Its key is its position, because some servers omit or repeat the index or the id.
#[derive(Debug, Default)]
struct Call {
    index: Option<u64>,
    id: String,
    arguments: String,
    joiner: SurrogateJoiner,
}

impl PartReader {
    /// Adds a chunk's reasoning, then its `text`, and then its other parts.
    pub fn add(&mut self, json: &[u8], text: &str, partial: &Partial) {
        let chunk = Fields::parse(json);
        let choice = objects(&chunk, "choices").find(|it| it.get("index").unwrap_or(0_u32) == 0);
        let content = choice.and_then(|it| it.get("delta").or_else(|| it.get("message")));
        let content: Fields = content.unwrap_or_default();
        let reasoning = self.reasoning(&content);
        if !reasoning.is_empty() {
            partial.change_parts(|parts| parts.add_reasoning(BLOCK, &reasoning));
        }
        partial.push(text);
        partial.change_parts(|parts| {
            if !text.is_empty() {
                parts.end_reasoning(BLOCK);
            }
            for call in objects(&content, "tool_calls") {
                parts.end_reasoning(BLOCK);
                self.add_call(&call, parts);
            }
            let cited = objects(&content, "annotations").filter_map(|it| it.get("url_citation"));
            for url in chunk.get::<Vec<String>>("citations").unwrap_or_default() {
                add_source(&url, "", parts);
            }
            for source in objects(&chunk, "search_results").chain(cited) {
                add_source(&source.text("url"), &source.text("title"), parts);
            }
        });
    }

    /// Gives the tool calls their inputs, which are complete only now.
    pub fn finish(&self, parts: &mut Parts) {
        for (position, call) in self.calls.iter().enumerate() {
            if let Some(rank) = parts.find(&Key::Tool(position.to_string())) {
                parts.update(rank, |tool| with_input(tool, &call.arguments));
            }
        }
    }

    fn reasoning(&mut self, content: &Fields) -> String {
        // Some servers send the same text under both names.
        let named = ["reasoning_content", "reasoning"]
            .into_iter()
            .find_map(|name| content.get::<Text>(name).filter(|it| !it.is_empty()));
        match named {
            Some(text) => self.joiner.next(&text),
            None => objects(content, "content")
                .filter_map(|it| it.get::<Text>("thinking"))
                .map(|text| self.joiner.next(&text))
                .collect(),
        }
    }

    fn add_call(&mut self, delta: &Fields, parts: &mut Parts) {
        let function: Fields = delta.get("function").unwrap_or_default();
        let (index, id, name) = (delta.get("index"), delta.text("id"), function.text("name"));
        let is_continued = |call: &Call| {
            let is_same = if id.is_empty() {
                index.is_some()
            } else {
                call.id == id
            };
            call.index == index && (is_same || name.is_empty())
        };
        let position = self.calls.iter().rposition(is_continued);
        let position = position.unwrap_or(self.calls.len());
        if position == self.calls.len() {
            if name.is_empty() || position == REPLY_PARTS_MAX {
                return parts.mark_incomplete();
            }
            let key = position.to_string();
            let tool = Fields::of_type(&format!("tool-{name}"))
                .with("toolCallId", if id.is_empty() { &key } else { &id })
                .with("state", "input-streaming");
            parts.add(Some(Key::Tool(key)), tool);
            self.calls.push(Call {
                index,
                id,
                ..Call::default()
            });
        }
        let call = &mut self.calls[position];
        if call.arguments.len() > MESSAGE_PART_BYTES_MAX {
            return;
        }
        if let Some(text) = function.get("arguments") {
            call.arguments += &call.joiner.next(&text);
        } else if let Some(Some(object)) = function.get::<Option<Box<RawValue>>>("arguments") {
            call.arguments += object.get();
        }
    }
}

fn with_input(tool: Fields, arguments: &str) -> Fields {
    let tool = tool.with("state", "input-available");
    match serde_json::from_str::<&RawValue>(arguments) {
        Ok(input) => tool.with_untrusted("input", input),
        Err(_) if arguments.len() > MESSAGE_PART_BYTES_MAX => tool.with("input", arguments),
        Err(_) if arguments.trim().is_empty() => tool.with("input", Fields::default()),
        Err(_) => tool
            .with("input", arguments)
            .with("state", "output-error")
            .with("errorText", "The tool's input is not valid JSON."),
    }
}

/// Adds a source once, although some servers repeat all of them in every chunk.
fn add_source(url: &str, title: &str, parts: &mut Parts) {
    let key = Key::Source(url.to_owned());
    if !url.is_empty() && parts.find(&key).is_none() {
        let source = Fields::of_type("source-url").with("sourceId", url);
        parts.add(Some(key.clone()), source.with("url", url));
    }
    if let Some(rank) = parts.find(&key).filter(|_| !title.is_empty()) {
        parts.update(rank, |source| source.with("title", title));
    }
}

fn objects(fields: &Fields, name: &str) -> std::vec::IntoIter<Fields> {
    fields
        .get::<Vec<Fields>>(name)
        .unwrap_or_default()
        .into_iter()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::agents::openai::said;

    fn read(deltas: &Value, citations: &Value) -> Value {
        let chunk = |it| json!({ "choices": [{ "delta": it }], "citations": citations });
        let deltas = deltas.as_array().unwrap().iter();
        let events: Vec<String> = deltas
            .map(|it| format!("data: {}\n\n", chunk(it)))
            .collect();
        let stream = events.concat() + "data: [DONE]\n\n";
        let (ended, stored) = said(stream.as_bytes(), 7, Partial::with_parts(1 << 20));
        assert_eq!(ended, Ok(true));
        stored.story()
    }

    #[test]
    fn reasoning_and_citations_have_several_forms() {
        let cite = |url| json!({ "url_citation": { "url": url, "title": "T" } });
        let deltas = json!([
            { "reasoning_content": "a", "reasoning": "a", "content": "" },
            { "reasoning_content": null, "reasoning": "b", "content": "A" },
            { "reasoning": 7, "tool_calls": {}, "annotations": [cite("x"), cite("y")] },
            { "content": [{ "type": "thinking", "thinking": [{ "type": "text", "text": "c" }] }] },
        ]);
        let expected = json!([
            { "type": "reasoning", "state": "done", "text": "ab" },
            { "type": "source-url", "sourceId": "x", "url": "x", "title": "T" },
            "A",
            { "type": "source-url", "sourceId": "y", "url": "y", "title": "T" },
            { "type": "reasoning", "state": "done", "text": "c" },
        ]);
        assert_eq!(read(&deltas, &json!(["x"])), expected);
    }

    #[test]
    fn the_pieces_of_parallel_tool_calls_are_joined() {
        let calls = [
            json!({ "index": 0, "id": "a", "function": { "name": "t", "arguments": "[1," } }),
            json!({ "index": 1, "id": "b", "function": { "name": "t", "arguments": null } }),
            json!({ "index": 0, "function": { "arguments": "2]" } }),
            json!({ "index": 0, "id": "c", "function": { "name": "t", "arguments": { "k": 1 } } }),
            json!({ "function": { "name": "t", "arguments": "{" } }),
        ];
        let expected = json!([
            { "type": "tool-t", "toolCallId": "a", "state": "input-available", "input": [1, 2] },
            { "type": "tool-t", "toolCallId": "b", "state": "input-available", "input": {} },
            { "type": "tool-t", "toolCallId": "c", "state": "input-available", "input": { "k": 1 } },
            { "type": "tool-t", "toolCallId": "3", "state": "output-error", "input": "{",
              "errorText": "The tool's input is not valid JSON." },
        ]);
        let deltas = calls.map(|it| json!({ "tool_calls": [it] }));
        assert_eq!(read(&json!(deltas), &Value::Null), expected);
    }
}
