//! Workers: claims, leases, checkpoints, waits, and the agents of a server.

use accord_jepsen::{Api, Cluster, ClusterOptions, Response, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::stage::Room;
use super::streaming::{Copy, until_said};
use crate::erasure::{request_erasure, text, wait_erased, wait_for_files};
use crate::support::{NOBODY, SOON, assert_problem, options, rich, run, started};

const JSON: (&str, &str) = ("content-type", "application/json");
pub(super) const HOUR_MS: u64 = 3_600_000;

/// A claimed job.
pub struct Held {
    pub job: Value,
    pub path: String,
    pub lease: String,
}

impl Held {
    pub fn of(job: Value, lease: &str) -> Held {
        let [server, channel, id] =
            ["server", "channel", "job"].map(|it| job[it].as_str().unwrap());
        let path = format!("/api/servers/{server}/channels/{channel}/jobs/{id}");
        let lease = lease.to_owned();
        Held { job, path, lease }
    }

    /// Claims the next job of the agent at this path, and waits through elections.
    pub async fn claim(api: &Api, agent: &str, lease_ms: u64) -> Held {
        let claimed = wait_until("a job", SOON * 2, || async {
            let body = json!({ "wait_ms": 2_000, "lease_ms": lease_ms });
            let response = send(api, "POST", &format!("{agent}/claim"), &body).await;
            assert!(
                matches!(response.status, 200 | 204 | 503),
                "{}",
                response.text()
            );
            (response.status == 200)
                .then(|| response.json::<Value>().unwrap())
                .ok_or(response.text())
        });
        let job = claimed.await.unwrap();
        Held::of(job.clone(), job["lease"].as_str().unwrap())
    }

    /// Returns the first response that is not a 503.
    pub async fn try_act(&self, api: &Api, action: &str, body: Value) -> Response {
        let (target, headers) = (
            format!("{}/{action}", self.path),
            [JSON, ("accord-lease", &self.lease)],
        );
        let answered = wait_until(action, SOON, || async {
            let response = api
                .send("POST", &target, &headers, body.to_string())
                .await
                .unwrap();
            match response.status {
                503 => Err(response.text()),
                _ => Ok(response),
            }
        });
        answered.await.unwrap()
    }

    pub async fn act(&self, api: &Api, action: &str, body: Value) -> Value {
        let response = self.try_act(api, action, body).await;
        assert_eq!(response.status, 200, "{action}: {}", response.text());
        response.json().unwrap()
    }

    pub async fn append(&self, api: &Api, index: u64, text: &str) {
        self.act(api, "append", json!({ "index": index, "text": text }))
            .await;
    }

    pub async fn assert_lost(&self, api: &Api) {
        let response = self.try_act(api, "heartbeat", json!({})).await;
        assert_problem(&response, 409);
        assert!(response.text().contains("lease-lost"));
    }
}

pub(super) async fn send(api: &Api, method: &str, target: &str, body: &Value) -> Response {
    api.send(method, target, &[JSON], body.to_string())
        .await
        .unwrap()
}

pub(super) async fn cluster(nodes: u64, agents: &str) -> Cluster {
    let extra = format!("{}{agents}", super::BUILTIN);
    started(ClusterOptions {
        extra,
        ..options(nodes)
    })
    .await
}

/// Returns a channel whose server has the worker `bot`, and the agent's path.
pub(super) async fn room_with_bot(cluster: &Cluster, mut definition: Value) -> (Room, String) {
    let api = cluster.api(1);
    let channel = api.new_channel().await.unwrap();
    let agent = format!("/api/servers/{}/agents/bot", channel.server);
    definition["kind"] = json!("worker");
    let defined = send(&api, "PUT", &agent, &definition).await;
    assert_eq!(defined.status, 200, "{}", defined.text());
    (Room { api, channel }, agent)
}

pub(super) async fn assert_no_job(api: &Api, agent: &str) {
    let response = send(api, "POST", &format!("{agent}/claim"), &json!({})).await;
    assert_eq!(response.status, 204, "{}", response.text());
}

#[test]
fn a_lease_and_its_checkpoint_outlive_the_leader_and_then_all_nodes() {
    run(240, async {
        let cluster = cluster(5, "").await;
        let (mut room, agent) = room_with_bot(&cluster, json!({ "reply": "stream" })).await;
        room.post(&["context", "/BOT refund"]).await;
        let held = Held::claim(&cluster.api(5), &agent, HOUR_MS).await;
        assert_eq!(
            (&held.job["text"], &held.job["history"][0]["message"]),
            (&json!("refund"), &json!("context"))
        );
        // Two of the five nodes have no replica.
        for (index, api) in cluster.apis(&cluster.ids()).iter().enumerate() {
            held.append(api, index as u64, &index.to_string()).await;
            assert_eq!(
                api.get(&held.path).await.unwrap().json::<Value>().unwrap()["reply_seq"],
                3
            );
        }
        let leader = room.api.leader_of(&room.channel, SOON).await.unwrap();
        cluster.kill(leader).unwrap();
        room.api = cluster.api(cluster.others(leader)[0]);
        held.append(&room.api, 5, "5").await;
        assert_no_job(&room.api, &agent).await;
        let wait =
            json!({ "checkpoint": { "step": 1 }, "message": "May I?", "data": { "order": 17 } });
        let waiting = held.act(&room.api, "wait", wait.clone()).await;
        assert_eq!(held.act(&room.api, "wait", wait).await, waiting);
        held.assert_lost(&room.api).await;

        cluster.kill_all().unwrap();
        cluster
            .ids()
            .into_iter()
            .for_each(|node| cluster.start_node(node).unwrap());
        cluster.wait_all_ready().await.unwrap();
        room.api = cluster.api(1);
        let job = &room.get("/jobs").await[0];
        assert_eq!(
            (&job["waits_for"], &job["question"]),
            (&json!("reply"), &waiting["question"])
        );
        room.post_with(json!({ "message": "yes", "reply_to": waiting["question"]["id"] }))
            .await;
        let held = Held::claim(&cluster.api(4), &agent, HOUR_MS).await;
        let resumed = ["attempt", "checkpoint"].map(|it| held.job[it].clone());
        assert_eq!(resumed, [json!(1), json!({ "step": 1 })]);
        assert_eq!(held.job["input"]["message"], "yes");
        held.append(&room.api, 0, " done").await;
        let usage = json!({ "input_tokens": 7, "output_tokens": 3 });
        let end =
            json!({ "data": { "ok": true }, "usage": usage, "state": { "set": { "_paid": 17 } } });
        for api in cluster.apis(&cluster.ids()) {
            assert_eq!(
                held.act(&api, "complete", end.clone()).await["reply_seq"],
                3
            );
        }
        let reply = room.reply().await;
        assert_eq!(
            (&reply["message"], &reply["data"]["ok"]),
            (&json!("012345 done"), &json!(true))
        );
        assert_eq!(room.get("/jobs").await[0]["usage"], usage);
        assert_eq!(room.get("/state").await["values"]["_paid"]["value"], 17);
    });
}

#[test]
fn an_expired_lease_passes_its_checkpoint_on_and_its_text_is_erased() {
    run(180, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = room_with_bot(&cluster, json!({ "reply": "stream" })).await;
        let api = &room.api;
        room.post(&["/bot go"]).await;
        let first = Held::claim(api, &agent, HOUR_MS).await;
        first.append(api, 0, &text("first")).await;
        let checkpoint = json!([text("checkpoint"), "x".repeat(250_000)]);
        first
            .act(api, "heartbeat", json!({ "checkpoint": checkpoint }))
            .await;
        first
            .act(api, "fail", json!({ "error": "the tool broke" }))
            .await;
        let second = Held::claim(api, &agent, 100).await;
        let third = Held::claim(api, &agent, HOUR_MS).await;
        assert_eq!(
            (&third.job["attempt"], &third.job["checkpoint"]),
            (&json!(3), &checkpoint)
        );
        for stale in [first, second] {
            assert_problem(
                &stale
                    .try_act(api, "append", json!({ "index": 0, "text": "!" }))
                    .await,
                409,
            );
        }
        let listed = room.get("/jobs").await.to_string();
        assert!(
            listed.contains("the tool broke")
                && !listed.contains("xxxx")
                && !listed.contains(&third.lease)
        );
        third.append(api, 0, &text("kept")).await;
        third.act(api, "complete", json!({})).await;
        assert_eq!(room.reply().await["message"], text("kept"));
        request_erasure(api).await;
        wait_erased(api, 1).await;
        wait_for_files(&cluster, 1, &["kept"], true).await;
        wait_for_files(&cluster, 1, &["first", "checkpoint"], false).await;
        assert!(!cluster.log(1).contains(&third.lease[16..]));
    });
}

#[test]
fn a_worker_that_disconnects_takes_no_job() {
    run(120, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = room_with_bot(&cluster, json!({})).await;
        let mut gone = TcpStream::connect(cluster.api_addr(1)).await.unwrap();
        let (host, body) = (cluster.api_addr(1), r#"{"wait_ms":60000}"#);
        let request = format!(
            "POST {agent}/claim HTTP/1.1\r\nhost: {host}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        gone.write_all(request.as_bytes()).await.unwrap();
        gone.shutdown().await.unwrap();
        let closed = tokio::time::timeout(SOON, gone.read_to_end(&mut Vec::new())).await;
        assert!(matches!(closed, Ok(Ok(0) | Err(_))), "{closed:?}");
        room.post(&["/bot go"]).await;
        assert_eq!(
            Held::claim(&room.api, &agent, HOUR_MS).await.job["attempt"],
            1
        );
    });
}

#[test]
fn bad_requests_name_their_cause_and_change_nothing() {
    run(120, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = room_with_bot(&cluster, json!({})).await;
        let api = &room.api;
        for (body, status, cause) in [
            (
                json!({ "kind": "model", "provider": "accord" }),
                400,
                "unknown-provider",
            ),
            (
                json!({ "kind": "worker", "url": "http://localhost" }),
                400,
                "cluster.toml",
            ),
            (json!({ "kind": "worker", "triggers": [] }), 400, "triggers"),
            (json!({ "kind": "webhook" }), 400, "kind"),
        ] {
            let response = send(api, "PUT", &agent, &body).await;
            assert!(
                response.status == status && response.text().contains(cause),
                "{}",
                response.text()
            );
        }
        let worker = json!({ "kind": "worker" });
        assert_problem(
            &send(api, "PUT", &agent.replace("bot", "accord"), &worker).await,
            409,
        );
        assert_problem(
            &send(api, "POST", "/api/agents/bot/claim", &json!({})).await,
            404,
        );
        assert_problem(
            &send(api, "POST", "/api/agents/accord/claim", &json!({})).await,
            400,
        );

        room.post(&["/bot go"]).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        held.act(api, "heartbeat", json!({ "checkpoint": 1 })).await;
        held.append(api, 0, "a").await;
        let large = "x".repeat(256 << 10);
        for (action, body, status, cause) in [
            (
                "heartbeat",
                json!({ "checkpoint": large }),
                413,
                "checkpoint",
            ),
            ("append", json!({ "index": 2, "text": "c" }), 409, "index 1"),
            (
                "append",
                json!({ "index": 0, "text": "b" }),
                422,
                "index-reused",
            ),
            (
                "append",
                json!({ "index": 1, "text": large[..16_384] }),
                413,
                "stream",
            ),
            ("heartbeat", json!(r#"{"checkpoint":2}"#), 400, "object"),
            ("complete", json!({ "usage": [1, 2] }), 400, "JSON"),
            ("wait", json!({ "checkpoint": 2 }), 400, "until"),
            ("wait", json!({ "until": u64::MAX / 2 }), 400, "30 days"),
            (
                "wait",
                json!({ "until": 1_800_000_000 }),
                400,
                "milliseconds",
            ),
            ("complete", json!({ "message": " " }), 400, "empty"),
            (
                "complete",
                json!({ "state": { "if": { "k": "9.9" } } }),
                412,
                "version",
            ),
        ] {
            let response = held.try_act(api, action, body).await;
            assert!(
                response.status == status && response.text().contains(cause),
                "{action}: {}",
                response.text()
            );
        }
        let forged = Held::of(held.job.clone(), &format!("{:0<48}", &held.lease[..16]));
        forged.assert_lost(api).await;
        let path = held.path.replace(&room.channel.channel, NOBODY);
        let unknown = Held { path, ..forged };
        unknown.assert_lost(api).await;
        let with_era =
            async |held: &Held| held.try_act(api, "heartbeat?era=x", json!({})).await.text();
        assert_eq!(
            with_era(&held).await,
            with_era(&unknown).await,
            "the channel's existence stays hidden"
        );
        held.act(api, "wait", json!({ "until": 1 })).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        assert_eq!(held.job["checkpoint"], 1);
        held.act(api, "complete", json!({})).await;
        assert_eq!(room.reply().await["message"], "a");
    });
}

#[test]
fn a_configured_worker_sends_deltas_and_fails_when_its_attempts_or_its_time_end() {
    run(120, async {
        let sections = "[[agent]]\nname = 'all'\nkind = 'worker'\nattempts_max = 1\nserial = true\n\
                        [[agent]]\nname = 'absent'\nkind = 'worker'\naway_timeout_ms = 1\n";
        let cluster = cluster(1, sections).await;
        let (room, _) = room_with_bot(&cluster, json!({})).await;
        let (api, agent) = (&room.api, "/api/agents/all");
        let (mut socket, _) = rich(api, &room.channel, "bea").await;
        room.post(&["/all one", "/all two"]).await;
        let held = Held::claim(api, agent, HOUR_MS).await;
        assert_no_job(api, agent).await;
        held.append(api, 0, "😀 ").await;
        held.append(api, 1, "so").await;
        until_said(&mut socket, &mut Copy::default(), "😀 so").await;
        held.act(api, "wait", json!({ "message": "Go on?" })).await;
        assert_eq!(Held::claim(api, agent, 100).await.job["text"], "two");
        assert_eq!(
            room.reply().await["message"],
            "No answer after 1 attempt: the lease expired."
        );

        let (room, _) = room_with_bot(&cluster, json!({})).await;
        room.post(&["/absent hello"]).await;
        // The agenda checks a queued job again when its channel's jobs change.
        room.post(&["/roll 1d6", "/roll 1d6"]).await;
        let failed = wait_until("the notice", SOON, || async {
            let page = room.get("/messages").await.to_string();
            page.contains("no worker claimed").then_some(()).ok_or(page)
        });
        failed.await.unwrap();
    });
}

#[test]
fn a_waiting_job_sleeps_and_ends_with_its_command_or_its_agent() {
    run(180, async {
        let mut options = ClusterOptions {
            extra: super::BUILTIN.to_owned(),
            ..options(1)
        };
        options.raft.idle_ms = Some(300);
        let cluster = started(options).await;
        let (room, agent) = room_with_bot(&cluster, json!({})).await;
        let api = &room.api;
        let ask = async || {
            room.post(&["/bot go"]).await;
            let held = Held::claim(api, &agent, HOUR_MS).await;
            held.act(api, "wait", json!({ "message": "Sure?" })).await
        };
        ask().await;
        let asleep = wait_until("hibernation", SOON, || async {
            let view: Value = api.get("/api/cluster").await.unwrap().json().unwrap();
            (view["groups"]["open"] == 1)
                .then_some(())
                .ok_or(view["groups"].to_string())
        });
        asleep.await.unwrap();
        room.post(&["later", "last"]).await;
        room.send("PATCH", "", json!({ "retention": { "max_messages": 2 } }))
            .await;
        assert_eq!(
            room.reply().await["message"],
            "No answer because the command was deleted."
        );
        room.send("PATCH", "", json!({ "retention": { "max_messages": 100 } }))
            .await;

        let question = ask().await["question"]["id"].clone();
        room.post_with(json!({ "message": "/cancel", "reply_to": question }))
            .await;
        room.reply().await;
        ask().await;
        room.post(&["/help"]).await;
        assert!(
            room.reply().await["message"]
                .as_str()
                .unwrap()
                .contains("/bot")
        );
        assert_eq!(
            api.send("DELETE", &agent, &[], "").await.unwrap().status,
            204
        );
        let jobs = room.get("/jobs").await;
        let of_bot = jobs
            .as_array()
            .unwrap()
            .iter()
            .filter(|job| job["agent"] == "bot");
        let states: Vec<_> = of_bot.map(|job| job["state"].as_str().unwrap()).collect();
        assert_eq!(states, ["failed", "cancelled", "cancelled"]);
        assert_problem(&api.get(&agent).await.unwrap(), 404);
    });
}
