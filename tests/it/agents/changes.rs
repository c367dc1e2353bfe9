//! Agents and messages that change. Each test plays the agent, so it decides when an attempt ends.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{BUILTIN, closed, openai};
use crate::support::{SOON, options, run, started};

const CHANGED: &str =
    "No answer because text in the request was changed or removed between attempts.";
const DELETED: &str = "No answer because the command was deleted.";

/// A cluster whose agents `hook` and `ask` call the test.
struct Stage {
    cluster: Cluster,
    listener: TcpListener,
    _secret: tempfile::NamedTempFile,
}

/// A request that waits for its response.
struct Call {
    stream: BufReader<TcpStream>,
    body: String,
}

struct Room {
    api: Api,
    channel: ChannelRef,
}

impl Stage {
    async fn new(nodes: u64, more: &str) -> Stage {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "hush").unwrap();
        let extra = format!(
            "{BUILTIN}{}\n[[agent]]\nname = 'hook'\nkind = 'webhook'\nurl = '{url}'\nsecret_file = {:?}\n\
             context_messages = 3\nbackoff_ms = 20\ntimeout_ms = 600000\n{more}",
            openai("ask", &url, ""),
            secret.path()
        );
        Stage {
            cluster: started(ClusterOptions {
                extra,
                ..options(nodes)
            })
            .await,
            listener,
            _secret: secret,
        }
    }

    async fn room(&self) -> Room {
        let api = self.cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        Room { api, channel }
    }

    /// Waits for the next request. A node may also close a connection without using it.
    async fn call(&self) -> Call {
        loop {
            let mut stream = BufReader::new(self.listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            if let Some((_, rest)) = head.split_once("content-length: ") {
                let mut body = vec![0; rest.lines().next().unwrap().parse().unwrap()];
                stream.read_exact(&mut body).await.unwrap();
                let body = String::from_utf8(body).unwrap();
                return Call { stream, body };
            }
        }
    }
}

impl Call {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    /// Responds, and returns the body of the request.
    async fn respond(mut self, status: u16, text: &str) -> String {
        let length = text.len();
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{text}");
        self.stream.write_all(response.as_bytes()).await.unwrap();
        self.body
    }
}

impl Room {
    /// Sends a request as ann, and returns the JSON of its successful response.
    async fn send(&self, method: &str, below: &str, body: Value) -> Value {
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

    async fn get(&self, below: &str) -> Value {
        self.send("GET", below, Value::Null).await
    }

    async fn post_with(&self, mut body: Value) {
        body["username"] = json!("ann");
        self.send("POST", "/messages", body).await;
    }

    async fn post(&self, texts: &[&str]) {
        for text in texts {
            self.post_with(json!({ "message": text })).await;
        }
    }

    async fn edit(&self, seq: u64, text: &str) {
        let body = json!({ "message": text });
        self.send("PATCH", &format!("/messages/{seq}"), body).await;
    }

    async fn delete(&self, seq: u64) {
        self.send("DELETE", &format!("/messages/{seq}"), Value::Null)
            .await;
    }

    async fn append(&self, seq: u64, index: u64, text: &str) {
        let body = json!({ "index": index, "text": text });
        self.send("POST", &format!("/messages/{seq}/append"), body)
            .await;
    }

    /// Keeps only the newest `count` messages, and waits until the oldest is `oldest`.
    async fn trim(&self, count: u64, oldest: u64) {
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
    async fn reply(&self) -> Value {
        let ended = wait_until("the reply", SOON, || async {
            let jobs = self.get("/jobs").await;
            let job = jobs.as_array().unwrap().last().cloned().unwrap_or_default();
            match job["reply_seq"].is_u64() {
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

#[test]
fn a_webhook_gets_current_text_and_the_same_body_on_a_retry() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        room.post(&["too old to be sent", "secret", "typo"]).await;
        room.post_with(json!({ "streaming": true, "data": { "n": 1 } }))
            .await;
        room.delete(2).await;
        room.edit(3, "fixed").await;
        room.append(4, 0, "so far").await;
        room.post_with(json!({ "message": "/hook why", "thread": 3 }))
            .await;

        let call = stage.call().await;
        let request = call.json();
        assert_eq!(request["server"], room.channel.server);
        assert_eq!(request["command"]["thread"], 3);
        let history = request["history"].as_array().unwrap();
        let texts: Vec<_> = history.iter().map(|each| &each["message"]).collect();
        assert_eq!(texts, ["fixed", "so far"]);
        assert_eq!(history[1]["data"], json!({ "n": 1 }));

        // None of these changes text in the request.
        room.send("PUT", "/messages/3/reactions/ok", Value::Null)
            .await;
        room.send("PUT", "/messages/5/reactions/ok", Value::Null)
            .await;
        room.send("POST", "/messages/4/stop", Value::Null).await;
        room.post_with(json!({ "message": "later", "thread": 3 }))
            .await;
        room.edit(1, "still too old").await;
        room.edit(6, "/hook an edit starts no job").await;
        let first = call.respond(500, "").await;
        assert_eq!(stage.call().await.respond(200, "because").await, first);
        let reply = room.reply().await;
        assert_eq!(
            (&reply["message"], &reply["thread"]),
            (&json!("because"), &json!(3))
        );
        assert_eq!(room.get("/jobs").await.as_array().unwrap().len(), 1);
    });
}

#[test]
fn a_change_to_a_webhooks_request_ends_the_job() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        for change in [
            "edit",
            "delete",
            "append",
            "edit the command",
            "delete the command",
        ] {
            let room = stage.room().await;
            room.post(&["context"]).await;
            room.post_with(json!({ "streaming": true })).await;
            room.post(&["/hook why"]).await;
            let call = stage.call().await;
            let (mut notice, mut listed) = (CHANGED, "/hook why");
            match change {
                "edit" => room.edit(1, "other").await,
                "delete" => room.delete(1).await,
                "append" => room.append(2, 0, "more").await,
                "edit the command" => {
                    listed = "/hook how";
                    room.edit(3, listed).await;
                }
                _ => {
                    (notice, listed) = (DELETED, "");
                    room.delete(3).await;
                }
            }
            call.respond(500, "").await;
            assert_eq!(room.reply().await["message"], notice, "{change}");
            assert_eq!(room.get("/jobs").await[0]["message"], listed, "{change}");
        }
    });
}

#[test]
fn a_new_leader_repeats_a_request_only_if_its_text_is_unchanged() {
    run(180, async {
        let stage = Stage::new(3, "").await;
        let mut room = stage.room().await;
        room.post(&["typo"]).await;
        room.edit(1, "fixed").await;
        room.post(&["/hook why"]).await;
        let first = stage.call().await;
        let kill_leader = async |room: &mut Room| {
            let leader = room.api.leader_of(&room.channel, SOON).await.unwrap();
            room.api = stage.cluster.api(stage.cluster.others(leader)[0]);
            stage.cluster.kill(leader).unwrap();
            leader
        };
        let killed = kill_leader(&mut room).await;
        let second = stage.call().await;
        assert_eq!(second.body, first.body);

        stage.cluster.restart(killed).await.unwrap();
        room.edit(1, "again").await;
        kill_leader(&mut room).await;
        assert_eq!(room.reply().await["message"], CHANGED);
    });
}

#[test]
fn retention_ends_a_webhook_job_and_leaves_the_job_list_readable() {
    run(180, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        room.post(&["root"]).await;
        room.post_with(json!({ "message": "/hook why", "thread": 1 }))
            .await;
        let call = stage.call().await;
        room.trim(1, 2).await;
        call.respond(500, "").await;
        assert_eq!(room.reply().await["message"], CHANGED);
        room.trim(1, 3).await;
        let job = &room.get("/jobs").await[0];
        assert_eq!(
            (&job["message"], &job["state"]),
            (&json!(""), &json!("failed"))
        );
    });
}

#[test]
fn a_model_gets_the_current_text_in_every_request() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        room.post(&["secret one", "secret two", "/ask typo"]).await;
        let call = stage.call().await;
        assert!(call.body.contains("secret one"), "{}", call.body);
        room.delete(1).await;
        room.edit(3, "/ask fixed").await;
        call.respond(500, "").await;

        let call = stage.call().await;
        assert!(!call.body.contains("secret one"), "{}", call.body);
        assert!(
            call.body.contains(r"ann: secret two\nann: /ask fixed"),
            "{}",
            call.body
        );
        room.delete(2).await;
        // A server that is starting gets another request within the same attempt.
        call.respond(503, "").await;

        let call = stage.call().await;
        assert!(!call.body.contains("secret"), "{}", call.body);
        room.delete(3).await;
        call.respond(500, "").await;
        assert_eq!(room.reply().await["message"], DELETED);
    });
}

#[test]
fn a_deleted_command_does_not_wait_for_an_unreachable_agent() {
    run(120, async {
        let (_socket, nobody) = closed("nobody", "");
        let stage = Stage::new(1, &nobody).await;
        let room = stage.room().await;
        room.post(&["/nobody hello"]).await;
        room.delete(1).await;
        assert_eq!(room.reply().await["message"], DELETED);
    });
}

#[test]
fn a_summary_quotes_only_current_text_and_stays_in_its_thread() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        room.post(&[
            "The password is swordfish today.",
            "The release is planned for Monday.",
        ])
        .await;
        room.delete(1).await;
        room.edit(2, "The release is planned for Friday.").await;
        room.post(&["root"]).await;
        room.post_with(json!({ "message": "/summary", "thread": 3 }))
            .await;
        let reply = room.reply().await;
        let text = reply["message"].as_str().unwrap();
        assert!(text.contains("Friday"), "{text}");
        assert!(
            !text.contains("Monday") && !text.contains("swordfish"),
            "{text}"
        );
        assert_eq!(reply["thread"], 3);
    });
}

#[test]
fn a_reply_is_posted_even_if_the_root_of_its_thread_was_deleted() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        room.post(&["root"]).await;
        room.post_with(json!({ "message": "/hook why", "thread": 1 }))
            .await;
        let call = stage.call().await;
        room.delete(1).await;
        call.respond(200, "because").await;
        assert_eq!(room.reply().await["message"], "because");
    });
}

#[test]
fn a_scheduled_command_shows_its_data_and_thread_on_every_node() {
    run(120, async {
        // Two of the nodes have no replica of the channel.
        let extra = BUILTIN.to_owned();
        let cluster = started(ClusterOptions {
            extra,
            replication: 1,
            ..options(3)
        })
        .await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let mut room = Room { api, channel };
        room.post(&["root"]).await;
        let now_ms = room.get("/messages/1").await["timestamp"].as_u64().unwrap();
        let mut post = json!({
            "username": "ann", "message": "/help", "data": { "n": 1 }, "thread": 1, "deliver_at": now_ms + 3_600_000,
        });
        let accepted = room.send("POST", "/messages", post.clone()).await;
        assert_eq!(
            (&accepted["data"], &accepted["thread"]),
            (&post["data"], &post["thread"])
        );
        for node in cluster.ids() {
            room.api = cluster.api(node);
            assert_eq!(room.get("/scheduled").await, json!([accepted]));
        }
        post["deliver_at"] = json!(now_ms);
        room.post_with(post).await;
        assert_eq!(room.reply().await["thread"], 1);
    });
}
