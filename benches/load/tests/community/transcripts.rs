//! The model user sends the same requests and frames as the JavaScript client, at the same times.
//!
//! `clients/js/test/transcript.test.js` checks that the transcripts are those of the real client. Each line has a time
//! in milliseconds, and an input or an output. These tests give the inputs to the model, and compare the outputs.

use std::collections::HashMap;
use std::time::Duration;

use accord_jepsen::Rng;
use accord_load::community::model::{Client, Output, Place, User};
use accord_load::http::Response;
use reqwest::header::HeaderMap;
use serde_json::{Value, from_value, json};

const CURRENT: &str = include_str!("current.jsonl");
const RELEASED: &str = include_str!("released.jsonl");

#[test]
fn the_model_of_the_current_client_matches_its_transcript() {
    assert_eq!(differences(CURRENT, Client::Current), [""; 0]);
}

#[test]
fn the_model_of_the_released_client_matches_its_transcript() {
    assert_eq!(differences(RELEASED, Client::Released), [""; 0]);
}

#[test]
fn the_model_of_the_current_client_falls_back_on_a_released_node() {
    // A released node ignores these parameters.
    let transcript = RELEASED.replace("me=true", "me=true&joined_heads=false&heartbeats=true");
    assert_eq!(differences(&transcript, Client::Current), [""; 0]);
}

#[test]
fn a_model_of_another_client_is_noticed() {
    let differences = differences(CURRENT, Client::Released).join("\n");
    assert!(differences.contains("GET /readyz") && differences.contains(r#""type":"read""#));
}

/// Returns the outputs of only the client, and of only the model. The order within a millisecond does not count.
fn differences(transcript: &str, client: Client) -> Vec<String> {
    let (mut replay, mut expected) = (Replay::new(client), Vec::new());
    replay.dial();
    for line in transcript.lines() {
        let entry: Value = serde_json::from_str(line).unwrap();
        replay.advance(Duration::from_millis(entry[0].as_u64().unwrap()));
        match entry[1].as_str().unwrap() {
            "dial" | "send" | "request" => expected.push(entry),
            kind => replay.input(kind, &entry),
        }
    }
    assert!(expected.len() > 30, "the transcript is incomplete");
    let mut differences = Vec::new();
    for entry in expected {
        match replay.outputs.iter().position(|output| *output == entry) {
            Some(position) => drop(replay.outputs.remove(position)),
            None => differences.push(format!("only the client: {entry}")),
        }
    }
    differences.extend(
        replay
            .outputs
            .iter()
            .map(|entry| format!("only the model: {entry}")),
    );
    differences
}

struct Replay {
    user: User,
    now: Duration,
    outputs: Vec<Value>,
    /// The model's nonces. The transcript calls them `n0`, `n1` and so on.
    nonces: Vec<Value>,
    /// The ids of requests, by method and target.
    requests: HashMap<String, u64>,
}

impl Replay {
    fn new(client: Client) -> Self {
        let id = |number| format!("00000000-0000-7000-8000-00000000000{number}");
        let place = |number| Place {
            server: id(0),
            channel: id(number),
        };
        Self {
            user: User::new(
                "ada".to_owned(),
                (1..=4).map(place).collect(),
                client,
                Rng::new(1),
            ),
            now: Duration::ZERO,
            outputs: Vec::new(),
            nonces: Vec::new(),
            requests: HashMap::new(),
        }
    }

    fn dial(&mut self) {
        let target = self.user.dial(self.now);
        self.outputs
            .push(json!([self.now.as_millis(), "dial", target]));
    }

    fn advance(&mut self, to: Duration) {
        while let Some(due) = self.user.wake_at().filter(|due| *due <= to) {
            self.now = due;
            self.user.on_time(due);
            self.collect();
        }
        self.now = to;
    }

    fn input(&mut self, kind: &str, entry: &Value) {
        match kind {
            "do" => {
                let (index, action) = from_value(json!([entry[2], entry[3]])).unwrap();
                self.user.act(self.now, index, action);
            }
            "receive" => self
                .user
                .on_frame(self.now, &self.frame_text(entry[2].clone())),
            "response" => {
                let headers: HashMap<String, String> = from_value(entry[3].clone()).unwrap();
                let response = Response {
                    headers: HeaderMap::try_from(&headers).unwrap(),
                    body: entry[4].to_string().into(),
                };
                if let Some(id) = self.requests.remove(entry[2].as_str().unwrap()) {
                    self.user.on_response(self.now, id, Ok(response));
                }
            }
            "drop" => {
                self.user.on_close(None);
                self.dial();
            }
            _ => assert_eq!(kind, "end"),
        }
        self.collect();
    }

    /// Writes a frame with the model's nonce, and with its type first, as a node does.
    fn frame_text(&self, mut frame: Value) -> String {
        if let Some(name) = frame["nonce"].as_str() {
            let nonce = self.nonces.get(name[1..].parse::<usize>().unwrap());
            frame["nonce"] = nonce.cloned().unwrap_or(json!("unknown"));
        }
        let kind = frame.as_object_mut().unwrap().remove("type").unwrap();
        format!(r#"{{"type":{kind},{}"#, &frame.to_string()[1..]).replace(",}", "}")
    }

    fn collect(&mut self) {
        let time = self.now.as_millis();
        for output in self.user.outputs() {
            match output {
                Output::Frame(text) => {
                    let mut frame: Value = serde_json::from_str(&text).unwrap();
                    if let Some(nonce) = frame.get_mut("nonce") {
                        if !self.nonces.contains(nonce) {
                            self.nonces.push(nonce.clone());
                        }
                        let number = self.nonces.iter().position(|known| known == nonce);
                        *nonce = json!(format!("n{}", number.unwrap()));
                    }
                    self.outputs.push(json!([time, "send", frame]));
                }
                Output::Request(id, request) => {
                    let line = format!("{} {}", request.method, request.target);
                    let body = request.body.map(|body| body.parse::<Value>().unwrap());
                    self.outputs
                        .push(json!([time, "request", line, body, request.key.is_some()]));
                    self.requests.insert(line, id);
                }
                Output::Done(..) | Output::Posted(..) => {}
                failure => self.outputs.push(json!([time, format!("{failure:?}")])),
            }
        }
    }
}
