//! Lets a test play the agent, so that it decides when an attempt ends.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{BUILTIN, openai};
use crate::support::{SOON, options, started};

/// A cluster whose agents `hook` and `ask`, and whose endpoint `sink`, call the test.
pub struct Stage {
    pub cluster: Cluster,
    pub configuration: String,
    listener: TcpListener,
    _secret: tempfile::NamedTempFile,
}

/// A request that waits for its response.
pub struct Call {
    stream: BufReader<TcpStream>,
    pub key: String,
    /// Empty unless the request is a webhook's.
    pub lease: String,
    pub body: String,
}

pub struct Room {
    pub api: Api,
    pub channel: ChannelRef,
}

impl Stage {
    pub async fn new(nodes: u64, more: &str) -> Stage {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "hush").unwrap();
        let extra = format!(
            "{BUILTIN}{0}\n[[endpoint]]\nname = 'sink'\nurl = '{url}'\nsecret_file = {1:?}\nbackoff_ms = 20\ntimeout_ms = 600000\n\
             [[agent]]\nname = 'hook'\nkind = 'webhook'\nurl = '{url}'\nsecret_file = {1:?}\n\
             context_messages = 3\nbackoff_ms = 20\ntimeout_ms = 600000\n{more}",
            openai("ask", &url, "shared = true"),
            secret.path()
        );
        Stage {
            configuration: extra.clone(),
            cluster: started(ClusterOptions {
                extra,
                ..options(nodes)
            })
            .await,
            listener,
            _secret: secret,
        }
    }

    pub async fn room(&self) -> Room {
        let api = self.cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        Room { api, channel }
    }

    /// Waits for the next request. A node may also close a connection without using it.
    pub async fn call(&self) -> Call {
        loop {
            let mut stream = BufReader::new(self.listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            if let Some((_, rest)) = head.split_once("content-length: ") {
                let mut body = vec![0; rest.lines().next().unwrap().parse().unwrap()];
                stream.read_exact(&mut body).await.unwrap();
                let body = String::from_utf8(body).unwrap();
                let key = head.lines().find(|it| it.starts_with("idempotency-key"));
                let key = key.unwrap().to_owned();
                let lease = head
                    .lines()
                    .find_map(|it| it.strip_prefix("accord-lease: "));
                let lease = lease.unwrap_or_default().to_owned();
                return Call {
                    stream,
                    key,
                    lease,
                    body,
                };
            }
        }
    }
}

impl Call {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    /// Returns the texts in a webhook's history.
    pub fn history(&self) -> Vec<String> {
        let text = |each: &Value| each["message"].as_str().unwrap().to_owned();
        self.json()["history"]
            .as_array()
            .unwrap()
            .iter()
            .map(text)
            .collect()
    }

    /// Sends the head of a response whose body ends with the connection.
    pub async fn begin(&mut self, media_type: &str) {
        let head =
            format!("HTTP/1.1 200 OK\r\ncontent-type: {media_type}\r\nconnection: close\r\n\r\n");
        self.write(&head).await;
    }

    pub async fn write(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
    }

    /// Responds, and returns the body of the request.
    pub async fn respond(self, status: u16, text: &str) -> String {
        self.respond_as(status, "text/plain", text).await
    }

    pub async fn respond_as(mut self, status: u16, media_type: &str, text: &str) -> String {
        let length = text.len();
        let response = format!(
            "HTTP/1.1 {status} X\r\ncontent-type: {media_type}\r\ncontent-length: {length}\r\n\r\n{text}"
        );
        self.stream.write_all(response.as_bytes()).await.unwrap();
        self.body
    }
}

impl Room {
    /// Sends a request as ann, and returns the JSON of its successful response.
    pub async fn send(&self, method: &str, below: &str, body: Value) -> Value {
        let target = format!("{}{below}?username=ann", self.channel.path());
        let headers = [("content-type", "application/json")];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self
            .api
            .send(method, &target, &headers, body)
            .await
            .unwrap();
        assert!(response.status < 300, "{target}: {}", response.text());
        response.json().unwrap_or_default()
    }

    pub async fn get(&self, below: &str) -> Value {
        self.send("GET", below, Value::Null).await
    }

    pub async fn post_with(&self, mut body: Value) {
        body["username"] = json!("ann");
        self.send("POST", "/messages", body).await;
    }

    pub async fn post(&self, texts: &[&str]) {
        for text in texts {
            self.post_with(json!({ "message": text })).await;
        }
    }

    pub async fn edit(&self, seq: u64, text: &str) {
        let body = json!({ "message": text });
        self.send("PATCH", &format!("/messages/{seq}"), body).await;
    }

    pub async fn delete(&self, seq: u64) {
        self.send("DELETE", &format!("/messages/{seq}"), Value::Null)
            .await;
    }

    pub async fn append(&self, seq: u64, index: u64, text: &str) {
        let body = json!({ "index": index, "text": text });
        self.send("POST", &format!("/messages/{seq}/append"), body)
            .await;
    }

    /// Keeps only the newest `count` messages, and waits until the oldest is `oldest`.
    pub async fn trim(&self, count: u64, oldest: u64) {
        let body = json!({ "retention": { "max_messages": count } });
        self.send("PATCH", "", body).await;
        let trimmed = wait_until("the trim", SOON * 3, || async {
            let page = self.get("/messages").await;
            let last = page.as_array().unwrap().last().unwrap();
            (last["seq"] == oldest)
                .then_some(())
                .ok_or(last.to_string())
        });
        trimmed.await.unwrap();
    }

    /// Waits until the newest job has ended, and returns its only reply.
    pub async fn reply(&self) -> Value {
        let ended = wait_until("the reply", SOON, || async {
            let jobs = self.get("/jobs").await;
            let job = jobs.as_array().unwrap().last().cloned().unwrap_or_default();
            match job["reply_seq"].is_u64() && job["state"] != "running" {
                true => Ok(job),
                false => Err(job.to_string()),
            }
        });
        let job = ended.await.unwrap();
        let page = self.get("/messages").await;
        let replies = page.as_array().unwrap().iter();
        let replies: Vec<_> = replies
            .filter(|each| each["reply_to"] == job["id"])
            .collect();
        assert_eq!(replies.len(), 1, "{page}");
        replies[0].clone()
    }
}
