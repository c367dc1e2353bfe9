//! Superseded turns, and questions in claims and in the context.

use accord_jepsen::Cluster;
use serde_json::{Value, json};

use super::stage::Room;
use super::workers::{HOUR_MS, Held, cluster, room_with_bot, send};
use crate::support::{assert_problem, rich, run};

/// Returns ann's direct conversation with a worker, and the agent's path.
async fn conversation(cluster: &Cluster) -> (Room, String) {
    let definition = json!({ "reply": "stream", "triggers": ["direct"] });
    let (mut room, agent) = room_with_bot(cluster, definition).await;
    let target = format!("/api/servers/{}/direct?username=ann", room.channel.server);
    let opened = send(&room.api, "POST", &target, &json!({ "agent": "bot" })).await;
    let opened: Value = opened.json().unwrap();
    room.channel.channel = serde_json::from_value(opened["id"].clone()).unwrap();
    (room, agent)
}

fn history(held: &Held) -> Vec<&str> {
    let all = held.job["history"].as_array().unwrap().iter();
    all.map(|it| it["message"].as_str().unwrap()).collect()
}

#[test]
fn every_route_supersedes_and_the_context_reaches_past_the_superseded_turns() {
    run(60, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = conversation(&cluster).await;
        let api = &room.api;
        room.post(&["kept"]).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        held.act(api, "complete", json!({ "message": "answer" }))
            .await;
        room.post(&["old"]).await;
        let mut held = Held::claim(api, &agent, HOUR_MS).await;
        room.post(&["queued"; 25]).await;
        let (mut socket, _) = rich(api, &room.channel, "ann").await;
        for route in ["post", "transaction", "socket"] {
            held.append(api, 0, "old").await;
            let asked = held.act(api, "wait", json!({ "message": "May I?" })).await;
            let first = &held.job["command"]["seq"];
            let mut post = json!({ "message": route, "supersedes": first, "reply_to": asked["question"]["id"] });
            match route {
                "post" => assert_eq!(room.send("POST", "/messages", post).await["supersedes"], 3),
                "transaction" => drop(
                    room.send("POST", "/state", json!({ "message": post }))
                        .await,
                ),
                _ => {
                    post["type"] = json!("send");
                    socket.send_json(&post).await.unwrap();
                }
            }
            held = Held::claim(api, &agent, HOUR_MS).await;
            assert_eq!(held.job["text"], route);
            // The question is there because the command replies to it.
            assert_eq!(history(&held), ["kept", "answer", "May I?"]);
        }
        let target = format!("{}?username=ann", room.channel.messages());
        for (first, deliver_at, status) in [
            (0, None, 400),
            (1, held.job["expires_at"].as_u64(), 400),
            (2, None, 403),
            (99, None, 404),
        ] {
            let post = json!({ "message": "x", "supersedes": first, "deliver_at": deliver_at });
            let response = send(api, "POST", &target, &post).await;
            assert_problem(&response, status);
            assert!(
                response.text().contains("supersedes"),
                "{}",
                response.text()
            );
        }
    });
}

#[test]
fn claims_have_their_question_and_later_turns_the_order_of_events() {
    run(60, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = conversation(&cluster).await;
        let api = &room.api;
        room.post(&["go"]).await;
        let mut held = Held::claim(api, &agent, HOUR_MS).await;
        // The answer ends up older than the 20 messages of the context.
        for round in 1..=11 {
            let part = json!({ "id": round.to_string(), "type": "step-start" });
            held.act(
                api,
                "append",
                json!({ "index": 0, "text": "😀", "part": part }),
            )
            .await;
            held.act(
                api,
                "wait",
                json!({ "message": "May I?", "data": { "round": round } }),
            )
            .await;
            let page = room.get("/messages").await;
            assert_eq!(page[0]["job"], held.job["job"]);
            assert_eq!(page[0]["answer_offset"], 2 * round);
            assert_eq!(page[0]["answer_parts"], round);
            room.post(&["yes"]).await;
            held = Held::claim(api, &agent, HOUR_MS).await;
            assert_eq!(held.job["question"]["data"]["round"], round);
        }
        held.append(api, 0, "Done.").await;
        held.act(api, "complete", json!({})).await;
        room.post(&["thanks"]).await;
        held = Held::claim(api, &agent, HOUR_MS).await;
        assert_eq!(
            history(&held)[15..],
            ["yes", "😀", "May I?", "yes", "Done."]
        );

        for question in [json!("More?"), Value::Null] {
            held.act(api, "wait", json!({ "message": question, "for_ms": 1 }))
                .await;
            held = Held::claim(api, &agent, HOUR_MS).await;
            assert_eq!(held.job["question"]["message"], question);
        }
        for (reason, retry) in [("other", false), ("edited", true)] {
            let body = json!({ "error": "e", "reason": reason, "retry": retry });
            assert_problem(&held.try_act(api, "fail", body).await, 400);
        }
        held.act(api, "fail", json!({ "error": "e", "reason": "edited" }))
            .await;
        let notice = "No answer because the command was edited. Send it again.";
        assert_eq!(room.reply().await["message"], notice);
    });
}
