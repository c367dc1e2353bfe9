//! Keeps samples of what nodes answer, which `tests/openapi` compares with `docs/openapi.json`.
//!
//! With `ACCORD_ANSWERS` set to a folder, each process appends lines of JSON to a file of its own
//! there. Only the first answer of each shape is kept, so a million messages make one line.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, PoisonError};

use serde_json::{Value, json};

use super::http::Response;

/// Fields whose value selects a schema or is one of a fixed set: each value is a shape of its own.
const TAGS: [&str; 6] = ["type", "problem", "state", "kind", "event", "ended"];
/// Of a body that is not JSON, the beginning is enough to recognise it.
const TEXT_CHARS_MAX: usize = 200;
const UUID_BYTES: usize = 36;

static SAMPLES: LazyLock<Option<Mutex<Samples>>> = LazyLock::new(Samples::open);

/// What frames travel on. Each has its own set of them.
#[derive(Debug, Clone, Copy, Hash, serde::Serialize)]
pub enum Carrier {
    PlainSocket,
    RichSocket,
    MultiplexedSocket,
    EventStream,
}

/// `target` is a path, with or without a query.
pub fn note_response(method: &str, target: &str, response: &Response) {
    let Some(samples) = &*SAMPLES else { return };
    // The query may hold a token.
    let path = target.split('?').next().unwrap_or_default();
    let route: Vec<_> = path
        .split('/')
        .map(|part| if part.len() == UUID_BYTES { "" } else { part })
        .collect();
    let names: Vec<_> = response.headers.iter().map(|(name, _)| name).collect();
    let head = (response.status, response.header("content-type"), names);
    let body = serde_json::from_slice::<Value>(&response.body).ok();
    let key = hash((method, route, head, body.as_ref().map(shape)));
    keep(samples, key, || {
        let text = match body {
            Some(body) => thinned(body).to_string(),
            None => response.text().chars().take(TEXT_CHARS_MAX).collect(),
        };
        json!({
            "method": method,
            "path": path,
            "status": response.status,
            "headers": response.headers,
            "body": text,
        })
    });
}

/// The same for a request that was sent as bytes. One without a request line names no route.
pub fn note_exchange(request: &[u8], response: &Response) {
    let mut words = request
        .split(|byte| *byte == b' ')
        .map(String::from_utf8_lossy);
    if let (Some(method), Some(target)) = (words.next(), words.next()) {
        note_response(&method, &target, response);
    }
}

pub fn note_frame(carrier: Carrier, frame: &Value) {
    let Some(samples) = &*SAMPLES else { return };
    let line = || json!({ "carrier": carrier, "frame": frame });
    keep(samples, hash((carrier, shape(frame))), line);
}

pub fn note_close(code: u16) {
    let Some(samples) = &*SAMPLES else { return };
    keep(samples, hash(code), || json!({ "close": code }));
}

struct Samples {
    file: File,
    seen: HashSet<u64>,
}

impl Samples {
    fn open() -> Option<Mutex<Samples>> {
        // This crate's unit tests talk to fake servers.
        let folder = std::env::var_os("ACCORD_ANSWERS");
        let folder = PathBuf::from(folder.filter(|folder| !folder.is_empty() && !cfg!(test))?);
        let path = folder.join(format!("{}.jsonl", std::process::id()));
        let file = std::fs::create_dir_all(&folder)
            .and_then(|()| File::options().create(true).append(true).open(path))
            .expect("ACCORD_ANSWERS names a folder that can be written to");
        let seen = HashSet::new();
        Some(Mutex::new(Samples { file, seen }))
    }
}

fn keep(samples: &Mutex<Samples>, key: u64, line: impl FnOnce() -> Value) {
    let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
    if samples.seen.insert(key) {
        let line = format!("{}\n", line());
        let written = samples.file.write_all(line.as_bytes());
        written.expect("the folder ACCORD_ANSWERS has room");
    }
}

/// Equal for values with the same fields, types and tags.
fn shape(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    std::mem::discriminant(value).hash(&mut hasher);
    match value {
        Value::Array(items) => {
            let shapes: BTreeSet<u64> = items.iter().map(shape).collect();
            shapes.hash(&mut hasher);
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let tag = field.as_str().filter(|_| TAGS.contains(&name.as_str()));
                (name, tag, shape(field)).hash(&mut hasher);
            }
        }
        Value::Number(number) => number.is_u64().hash(&mut hasher),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
    hasher.finish()
}

/// A list with one item of each shape.
fn thinned(mut body: Value) -> Value {
    if let Value::Array(items) = &mut body {
        let mut seen = HashSet::new();
        items.retain(|item| seen.insert(shape(item)));
    }
    body
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_item_with_the_same_fields_types_and_tags_is_dropped() {
        let distinct = vec![
            json!({ "state": "done", "seq": 1 }),
            json!({ "state": "failed", "seq": 1 }),
            json!({ "state": "done", "seq": "1" }),
            json!({ "state": "done", "seq": 1, "node": 2 }),
        ];
        let mut all = distinct.clone();
        all.push(json!({ "state": "done", "seq": 2 }));
        assert_eq!(thinned(Value::Array(all)), Value::Array(distinct));
    }
}
