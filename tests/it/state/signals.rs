//! Signals: who gets them, and their limits.

use accord_jepsen::{Api, ChannelRef, Events, Socket};
use serde_json::{Value, json};

use super::next_of;
use crate::changes::{call, connect, get, ok, post};
use crate::multiplex::{ask, next};
use crate::support::{assert_problem, run, shared_apis, shared_channel};

async fn signal(socket: &mut Socket, data: Value) {
    socket
        .send_json(&json!({"type": "signal", "data": data}))
        .await
        .unwrap();
}

/// Posts a message, and returns the signals that a socket gets before it.
async fn signals_until_post(api: &Api, channel: &ChannelRef, socket: &mut Socket) -> Vec<Value> {
    let seq = post(api, channel, json!({"message": "marker"})).await["seq"].clone();
    let mut signals = Vec::new();
    loop {
        let frame = socket.frame().await.unwrap().raw;
        match frame["type"].as_str() {
            Some("signal") => signals.push(frame),
            Some("message") if frame["seq"] == seq => return signals,
            _ => {}
        }
    }
}

#[test]
fn a_signal_reaches_the_other_listeners_with_changes_and_is_not_stored() {
    run(120, async {
        let (apis, (_, channel)) = (shared_apis().await, shared_channel().await);
        let (mut sender, hello) = connect(&apis[0], &channel, "username=ada&changes=true").await;
        let (mut other_tab, _) = connect(&apis[0], &channel, "username=ada&changes=true").await;
        let (mut released, _) = connect(&apis[1], &channel, "username=bea").await;
        let mut many = apis[1].connect_many("bea").await.unwrap();
        ask(&mut many, "join", &channel, json!({"changes": true})).await;
        next(&mut many, "joined", &channel).await;
        let target = format!("{}/events?changes=true", channel.path());
        let mut events = Events::open_at(apis[2].address(), &target, None)
            .await
            .unwrap();

        let data = "x".repeat(2_046);
        signal(&mut sender, json!(data)).await;
        let expected =
            json!({"type": "signal", "session": hello["session"], "username": "ada", "data": data});
        assert_eq!(next_of(&mut other_tab, "signal").await, expected);
        assert_eq!(next(&mut many, "signal", &channel).await["data"], data);
        while events.next().await.unwrap().frame.raw != expected {}
        ask(&mut many, "signal", &channel, json!({"data": null})).await;
        assert_eq!(next_of(&mut sender, "signal").await["username"], "bea");
        ok(
            &apis[2],
            &channel,
            "POST",
            "signal?username=cy",
            json!({"data": {"x": 1}}),
        )
        .await;
        let expected = json!({"type": "signal", "username": "cy", "data": {"x": 1}});
        assert_eq!(next_of(&mut sender, "signal").await, expected);

        signal(&mut sender, json!(data + "x")).await;
        assert_eq!(next_of(&mut sender, "error").await["status"], 400);
        assert_problem(
            &call(&apis[0], &channel, "POST", "signal?username=cy", json!({})).await,
            400,
        );
        assert_eq!(get(&apis[0], &channel, "state").await["pos"], "0");
        assert!(
            signals_until_post(&apis[0], &channel, &mut released)
                .await
                .is_empty()
        );
    });
}

#[test]
fn few_signals_wait_before_a_message_for_a_client_that_is_not_reading() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        let (mut slow, _) = connect(&api, &channel, "username=ada&changes=true").await;
        let (mut quick, _) = connect(&api, &channel, "username=bea&changes=true").await;
        let began = std::time::Instant::now();
        // The listener that answers pings gets all of them.
        for number in 0..200 {
            let data = json!([number, "x".repeat(2_000)]);
            ok(
                &api,
                &channel,
                "POST",
                "signal?username=cy",
                json!({ "data": data }),
            )
            .await;
            assert_eq!(next_of(&mut quick, "signal").await["data"], data);
        }
        let waiting = signals_until_post(&api, &channel, &mut slow).await.len();
        // A window holds 16 of them. It opens once more with the first pong, and by 4 a second.
        assert!(
            waiting as f64 <= 32.0 + 4.0 * began.elapsed().as_secs_f64(),
            "{waiting}"
        );
    });
}
