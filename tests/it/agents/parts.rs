//! The parts of a message, through each route that appends.

use serde_json::{Value, json};

use super::workers::{HOUR_MS, Held, cluster, room_with_bot};
use crate::changes::{call, column, connect, get, ok, post, response_to, until};
use crate::support::{assert_problem, run};

fn part(id: &str, bytes: usize) -> Value {
    let mut part = json!({ "id": id, "type": "t", "x": "" });
    part["x"] = json!("x".repeat(bytes - part.to_string().len()));
    part
}

#[test]
fn the_largest_part_passes_through_a_job_a_request_and_a_socket() {
    run(60, async {
        let cluster = cluster(1, "").await;
        let (room, agent) = room_with_bot(&cluster, json!({ "reply": "stream" })).await;
        let (api, channel) = (&room.api, &room.channel);
        room.post(&["/bot go"]).await;
        post(api, channel, json!({ "streaming": true })).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        let (mut socket, _) = connect(api, channel, "username=ada&changes=true").await;
        let route = "messages/2/append?username=ada";
        let append = |index: u64, part: Value| json!({ "type": "append", "nonce": "n", "seq": 2, "index": index, "text": "🦀", "part": part });
        for (part, status) in [(part("a", 65_537), 413), (json!({ "id": "a" }), 400)] {
            let body = append(0, part);
            socket.send_text(&body.to_string()).await.unwrap();
            assert_eq!(response_to(&mut socket, "n").await["status"], status);
            assert_problem(&held.try_act(api, "append", body.clone()).await, status);
            assert_problem(&call(api, channel, "POST", route, body).await, status);
        }
        let mut parts = ["a", "b"].map(|id| part(id, 65_536));
        let [first, second] = [0, 1].map(|it| append(it as u64, parts[it].clone()));
        (parts[0]["text_offset"], parts[1]["text_offset"]) = (json!(2), json!(4));
        ok(api, channel, "POST", route, first.clone()).await;
        socket.send_text(&second.to_string()).await.unwrap();
        assert!(column(&until(&mut socket, "2.2").await, "part") == json!(parts));
        assert!(get(api, channel, "messages/2").await["parts"] == json!(parts));

        held.act(api, "append", first).await;
        let restart = json!({ "index": 1, "restart": true, "part": { "id": "c", "type": "t" } });
        held.act(api, "append", restart).await;
        held.act(api, "complete", json!({ "message": "done" }))
            .await;
        let edit = until(&mut socket, "3.4").await.pop().unwrap();
        assert_eq!(
            edit["parts"],
            json!([{ "id": "c", "type": "t", "text_offset": 0 }])
        );
    });
}
