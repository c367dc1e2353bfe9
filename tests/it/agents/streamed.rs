//! Models and webhooks whose replies are streamed messages, and webhooks that accept a job.

use accord_jepsen::wait_until;
use serde_json::{Value, json};

use super::stage::{Call, Room, Stage};
use super::workers::Held;
use crate::support::{SOON, run};

const STREAM: &str = "reply = 'stream'";

/// Waits until the message `seq` has this text, and returns it.
async fn until_text(room: &Room, seq: u64, text: &str) -> Value {
    let shown = wait_until(text, SOON, || async {
        let response = room
            .api
            .get(&format!("{}/{seq}", room.channel.messages()))
            .await;
        let message: Value = response.unwrap().json().unwrap();
        (message["message"] == text)
            .then(|| message.clone())
            .ok_or(message.to_string())
    });
    shown.await.unwrap()
}

async fn until_state(room: &Room, state: &str, field: &str) -> Value {
    let reached = wait_until(state, SOON, || async {
        let job = room.get("/jobs").await[0].clone();
        (job["state"] == state && !job[field].is_null())
            .then(|| job.clone())
            .ok_or(job.to_string())
    });
    reached.await.unwrap()
}

async fn begin_text(stage: &Stage, text: &str) -> Call {
    let mut call = stage.call().await;
    call.begin("text/plain").await;
    call.write(text).await;
    call
}

#[test]
fn a_new_leader_restarts_the_reply_and_a_long_answer_is_whole() {
    run(180, async {
        let stage = Stage::new(3, STREAM).await;
        let mut room = stage.room().await;
        room.post(&["/hook write"]).await;
        let _first = begin_text(&stage, "wrong").await;
        assert_eq!(until_text(&room, 2, "wrong").await["streaming"], true);
        let leader = room.api.leader_of(&room.channel, SOON).await.unwrap();
        stage.cluster.kill(leader).unwrap();
        room.api = stage.cluster.api(stage.cluster.others(leader)[0]);
        let mut second = begin_text(&stage, "right").await;
        until_text(&room, 2, "right").await;
        let rest = "é".repeat(100_000);
        second.write(&rest).await;
        drop(second);
        assert_eq!(until_state(&room, "done", "reply_seq").await["attempt"], 2);
        let reply = room.reply().await;
        assert!(reply["message"] == format!("right{rest}") && reply["streaming"].is_null());
    });
}

/// Stops a node during a job's only attempt. It tries again, because a stop does not wait for a stalled disk.
async fn stop_during_request(uses_lease: bool) -> (Stage, Room, Call) {
    let settings = "reply = 'stream'\nattempts_max = 1\nidle_timeout_ms = 600000";
    let mut log = String::new();
    for _ in 0..3 {
        let stage = Stage::new(1, settings).await;
        let room = stage.room().await;
        room.post(&["/hook write"]).await;
        let call = begin_text(&stage, "wrong").await;
        until_text(&room, 2, "wrong").await;
        if uses_lease {
            let held = Held::of(call.json(), &call.lease);
            held.act(&room.api, "heartbeat", json!({})).await;
        }
        stage.cluster.stop(1, SOON).await.unwrap();
        log = stage.cluster.log(1);
        if !log.contains("attempts timed out") {
            return (stage, room, call);
        }
    }
    panic!("every stop timed out:\n{log}");
}

#[test]
fn a_graceful_stop_leaves_a_used_lease_to_its_service() {
    run(120, async {
        let (stage, mut room, call) = stop_during_request(true).await;
        stage.cluster.start_node(1).unwrap();
        stage.cluster.wait_ready(1).await.unwrap();
        room.api = stage.cluster.api(1);
        let held = Held::of(call.json(), &call.lease);
        held.act(&room.api, "complete", json!({ "message": "right" }))
            .await;
        assert_eq!(room.reply().await["message"], "right");
    });
}

#[test]
fn a_graceful_stop_does_not_use_the_last_attempt() {
    run(120, async {
        let (stage, mut room, first) = stop_during_request(false).await;
        stage.cluster.start_node(1).unwrap();
        stage.cluster.wait_ready(1).await.unwrap();
        room.api = stage.cluster.api(1);
        let second = stage.call().await;
        assert_eq!((&second.key, &second.body), (&first.key, &first.body));
        second.respond_as(200, "text/plain", "right").await;
        assert_eq!(until_state(&room, "done", "reply_seq").await["attempt"], 1);
        until_text(&room, 2, "right").await;
    });
}

#[test]
fn a_retracted_step_is_replaced_within_its_attempt_and_an_early_end_is_marked() {
    run(120, async {
        let stage = Stage::new(1, STREAM).await;
        let room = stage.room().await;
        room.post(&["/hook write"]).await;
        let event = |part: Value| format!("data: {part}\n\n");
        let text = |delta: &str| event(json!({ "type": "text-delta", "delta": delta }));
        let mut call = stage.call().await;
        call.begin("text/event-stream").await;
        call.write(&text("wrong")).await;
        until_text(&room, 2, "wrong").await;
        let right = "é".repeat(100_000);
        let rest = [
            event(json!({ "type": "reset-step" })),
            text(&right),
            event(json!({ "type": "finish", "finishReason": "length" })),
        ];
        // The response stays open.
        call.write(&rest.concat()).await;
        assert_eq!(until_state(&room, "done", "reply_seq").await["attempt"], 1);
        let reply = room.reply().await;
        assert!(reply["message"] == format!("{right} … (cut off)") && reply["streaming"].is_null());
        assert_eq!(reply["truncated"], true);
    });
}

/// Waits until the reply has this text, and parts with these types and places.
async fn until_parts(room: &Room, text: &str, expected: Value) {
    let shown = wait_until("the parts", SOON, || async {
        let reply = until_text(room, 2, text).await;
        let parts = reply["parts"].as_array().into_iter().flatten();
        let parts: Value = parts
            .map(|it| json!([it["type"], it["text_offset"]]))
            .collect();
        (parts == expected).then_some(()).ok_or(reply.to_string())
    });
    shown.await.unwrap();
}

/// Returns events of a UI message stream that have these types.
fn events(kinds: &str) -> String {
    let event = |kind: &str| {
        let event = json!({ "type": kind, "delta": "🦀", "toolCallId": "c", "toolName": "t" });
        format!("data: {event}\n\n")
    };
    kinds.split(' ').map(event).collect()
}

#[test]
fn a_stream_after_a_wait_continues_the_reply() {
    run(120, async {
        for has_parts in [true, false] {
            let settings = format!("{STREAM}\nparts = {has_parts}\nidle_timeout_ms = 600000");
            let stage = Stage::new(1, &settings).await;
            let room = stage.room().await;
            room.post(&["/hook write"]).await;
            let call = stage.call().await;
            let held = Held::of(call.json(), &call.lease);
            call.respond(202, "").await;
            let part = json!({ "id": "part-0", "type": "tool-t", "toolCallId": "c" });
            held.act(
                &room.api,
                "append",
                json!({ "index": 0, "text": "é🦀", "part": part }),
            )
            .await;
            held.act(&room.api, "wait", json!({ "until": 1 })).await;

            let parts = match has_parts {
                true => json!([["tool-t", 3], ["reasoning", 3]]),
                false => json!([["tool-t", 3]]),
            };
            let mut call = stage.call().await;
            call.begin("text/event-stream").await;
            call.write(&events("reasoning-delta text-delta text-delta"))
                .await;
            until_parts(&room, "é🦀\n\n🦀🦀", parts).await;
            call.write(&events("reset-step tool-output-denied text-delta finish"))
                .await;
            drop(call);
            let reply = room.reply().await;
            until_parts(&room, "é🦀\n\n🦀", json!([["tool-t", 3]])).await;
            assert_eq!(reply["parts"][0]["state"] == "output-denied", has_parts);
        }
    });
}

#[test]
fn parts_are_live_and_a_reset_or_a_retry_removes_them() {
    run(120, async {
        let stage = Stage::new(
            1,
            "reply = 'stream'\nparts = true\nidle_timeout_ms = 600000",
        )
        .await;
        let room = stage.room().await;
        room.post(&["/hook write"]).await;
        let mut call = stage.call().await;
        call.begin("text/event-stream").await;
        for (kinds, text, parts) in [
            ("reasoning-delta", "", json!([["reasoning", 0]])),
            ("reset-step", "", json!([])),
            (
                "text-delta start-step text-delta tool-input-start",
                "🦀🦀",
                json!([["step-start", 2], ["tool-t", 4]]),
            ),
            ("reset-step", "🦀", json!([["step-start", 2]])),
        ] {
            call.write(&events(kinds)).await;
            until_parts(&room, text, parts).await;
        }
        drop(call);
        // Reasoning alone is no answer, but a tool call is.
        for kinds in ["reasoning-delta finish", "tool-input-available finish"] {
            let call = stage.call().await;
            call.respond_as(200, "text/event-stream", &events(kinds))
                .await;
        }
        assert_eq!(until_state(&room, "done", "reply_seq").await["attempt"], 3);
        until_parts(&room, "", json!([["tool-t", 0]])).await;
    });
}

#[test]
fn a_servers_model_has_parts_only_with_the_setting() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        for (has_parts, parts) in [
            (false, json!([])),
            (true, json!([["reasoning", 0], ["source-url", 4]])),
        ] {
            let room = stage.room().await;
            let target = format!("/api/servers/{}/agents/poet", room.channel.server);
            let agent = json!({ "kind": "model", "provider": "ask", "reply": "stream", "parts": has_parts });
            let headers = [("content-type", "application/json")];
            let defined = room.api.send("PUT", &target, &headers, agent.to_string());
            assert_eq!(
                defined.await.unwrap().json::<Value>().unwrap()["name"],
                "poet"
            );
            room.post(&["/poet sky"]).await;
            let message = json!({ "reasoning": "hm", "content": "blue" });
            let whole = json!({ "choices": [{ "message": message }], "citations": ["https://a"] });
            let call = stage.call().await;
            call.respond_as(200, "application/json", &whole.to_string())
                .await;
            until_state(&room, "done", "reply_seq").await;
            until_parts(&room, "blue", parts).await;
        }
    });
}

#[test]
fn stopping_keeps_the_text_and_the_asker_can_delete_it() {
    run(120, async {
        let stage = Stage::new(1, STREAM).await;
        for way in ["job", "stop", "command"] {
            let room = stage.room().await;
            room.post(&["/hook talk"]).await;
            let _call = begin_text(&stage, "so far").await;
            let reply = until_text(&room, 2, "so far").await;
            let job = reply["reply_to"].as_str().unwrap();
            match way {
                "job" => drop(
                    room.send("DELETE", &format!("/jobs/{job}"), Value::Null)
                        .await,
                ),
                "stop" => drop(room.send("POST", "/messages/2/stop", Value::Null).await),
                _ => {
                    room.post_with(json!({ "message": "/cancel", "reply_to": reply["id"] }))
                        .await;
                    room.reply().await;
                }
            }
            assert_eq!(until_text(&room, 2, "so far").await["interrupted"], true);
            assert_eq!(room.get("/jobs").await[0]["state"], "cancelled");
            let by_other = format!("{}/2?username=bea", room.channel.messages());
            assert_eq!(
                room.api
                    .send("DELETE", &by_other, &[], "")
                    .await
                    .unwrap()
                    .status,
                403
            );
            if way == "job" {
                room.trim(1, 2).await;
            }
            room.delete(2).await;
        }
    });
}

#[test]
fn a_webhook_keeps_an_accepted_job_through_a_failover_and_a_wait() {
    run(180, async {
        let stage = Stage::new(3, "").await;
        let mut room = stage.room().await;
        room.post(&["/hook research"]).await;
        let call = stage.call().await;
        let (key, held) = (call.key.clone(), Held::of(call.json(), &call.lease));
        call.respond(202, "").await;
        until_state(&room, "running", "lease_expires_at").await;
        let leader = room.api.leader_of(&room.channel, SOON).await.unwrap();
        stage.cluster.kill(leader).unwrap();
        room.api = stage.cluster.api(stage.cluster.others(leader)[0]);
        let transacts = json!({ "message": "done", "state": { "set": { "_k": 1 } } });
        assert_eq!(
            held.try_act(&room.api, "complete", transacts).await.status,
            403
        );
        let wait = json!({ "checkpoint": "half", "message": "Go on?" });
        let question = held.act(&room.api, "wait", wait).await["question"].clone();
        room.post_with(json!({ "message": "yes", "thread": question["seq"] }))
            .await;

        let call = stage.call().await;
        assert_ne!(call.key, key);
        assert_eq!(
            (&call.json()["checkpoint"], &call.json()["input"]["message"]),
            (&json!("half"), &json!("yes"))
        );
        let held = Held::of(call.json(), &call.lease);
        call.respond_as(202, "application/json", r#"{"ok":true}"#)
            .await;
        until_state(&room, "running", "lease_expires_at").await;
        held.act(&room.api, "wait", json!({ "until": 1 })).await;
        let call = stage.call().await;
        // The service may finish before it has responded.
        Held::of(call.json(), &call.lease)
            .act(&room.api, "complete", json!({ "message": "done" }))
            .await;
        assert_eq!(room.reply().await["message"], "done");
        assert_eq!(room.get("/jobs").await[0]["attempt"], 1);
    });
}

#[test]
fn a_servers_model_has_its_own_prompt_and_records_usage() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = stage.room().await;
        let target = format!("/api/servers/{}/agents/poet", room.channel.server);
        let definition = json!({
            "kind": "model", "provider": "ask", "system_prompt": "Rhyme.", "reply": "stream",
            "triggers": ["command", "reply"],
        });
        let headers = [("content-type", "application/json")];
        let defined = room
            .api
            .send("PUT", &target, &headers, definition.to_string())
            .await;
        assert_eq!(
            defined.unwrap().json::<Value>().unwrap()["system_prompt"],
            "Rhyme."
        );
        let mut post = json!({ "message": "/poet sky" });
        for expected in ["/poet sky", "and sea?"] {
            room.post_with(post).await;
            let mut call = stage.call().await;
            assert!(
                call.body.contains("Rhyme.")
                    && call.body.contains(expected)
                    && call.body.contains("include_usage")
            );
            let text =
                json!({ "choices": [{ "delta": { "content": "blue" }, "finish_reason": "stop" }] });
            let usage =
                json!({ "choices": [], "usage": { "prompt_tokens": 9, "completion_tokens": 1 } });
            call.begin("text/event-stream").await;
            call.write(&format!(
                "data: {text}\n\ndata: {usage}\n\ndata: [DONE]\n\n"
            ))
            .await;
            let reply = room.reply().await;
            assert_eq!(reply["agent"], "poet");
            post = json!({ "message": "and sea?", "reply_to": reply["id"] });
        }
        let job = until_state(&room, "done", "usage").await;
        assert_eq!(
            job["usage"],
            json!({ "input_tokens": 9, "output_tokens": 1 })
        );
    });
}
