//! One socket for many channels.

use std::collections::BTreeMap;

use accord_jepsen::{Api, ChannelRef, ClusterOptions, Socket};
use serde_json::{Value, json};

use crate::hibernation::{asleep, sleepy_cluster, wakes_of};
use crate::support::{NOBODY, options, own_cluster, run, shared_apis, shared_channel, started};

/// Sends a frame of this type for a channel.
pub async fn ask(socket: &mut Socket, kind: &str, channel: &ChannelRef, mut frame: Value) {
    frame["type"] = json!(kind);
    frame["server"] = json!(channel.server);
    frame["channel"] = json!(channel.channel);
    socket.send_json(&frame).await.unwrap();
}

/// The next frame of this type that names the channel.
pub async fn next(socket: &mut Socket, kind: &str, channel: &ChannelRef) -> Value {
    let is_wanted = |raw: &Value| raw["type"] == kind && raw["channel"] == *channel.channel;
    socket
        .find(|frame| is_wanted(&frame.raw).then(|| frame.raw.clone()))
        .await
        .unwrap()
}

pub async fn join(socket: &mut Socket, channel: &ChannelRef) -> Value {
    ask(socket, "join", channel, json!({})).await;
    next(socket, "joined", channel).await
}

async fn channels(api: &Api, count: usize) -> Vec<ChannelRef> {
    let mut channels = Vec::new();
    for _ in 0..count {
        channels.push(api.new_channel().await.unwrap());
    }
    channels
}

/// Sends so many to each channel, all at once, and waits for the acks.
async fn burst(socket: &mut Socket, channels: &[ChannelRef], count: u64, text: &str) {
    for channel in channels {
        for _ in 0..count {
            ask(socket, "send", channel, json!({ "message": text })).await;
        }
    }
    let mut missing = count * channels.len() as u64;
    while missing > 0 {
        let frame = socket.frame().await.unwrap().raw;
        assert_ne!(frame["type"], "error", "{frame}");
        missing -= u64::from(frame["type"] == "ack");
    }
}

#[test]
fn frames_name_their_channel_and_wait_for_its_join() {
    run(60, async {
        let [first, second, _] = shared_apis().await;
        let [a, b] = &channels(&first, 2).await[..] else {
            unreachable!()
        };
        first.post(a, "cid", "old").await.unwrap();
        let mut bea = second.connect_many("bea").await.unwrap();
        assert_eq!(bea.frame().await.unwrap().raw["username"], "bea");
        assert_eq!(join(&mut bea, a).await["seq"], 1);
        join(&mut bea, b).await;
        let mut plain = second.connect(a, "dan").await.unwrap();

        let mut ann = first.connect_many("ann").await.unwrap();
        ask(&mut ann, "join", a, json!({ "after": 0 })).await;
        for nonce in ["1", "2", "1"] {
            ask(
                &mut ann,
                "send",
                a,
                json!({ "nonce": nonce, "message": nonce }),
            )
            .await;
        }
        ask(&mut ann, "typing", a, json!({})).await;
        for seq in [2, 3, 2] {
            assert_eq!(next(&mut ann, "ack", a).await["seq"], seq);
        }
        assert_eq!(next(&mut ann, "message", a).await["message"], "old");
        assert_eq!(next(&mut bea, "typing", a).await["username"], "ann");
        for seq in [2, 3] {
            assert_eq!(next(&mut bea, "message", a).await["seq"], seq);
        }
        assert_eq!(plain.frame().await.unwrap().raw.get("channel"), None);

        ask(&mut bea, "leave", a, json!({})).await;
        assert_eq!(next(&mut bea, "left", a).await.get("status"), None);
        second.post(a, "cid", "unseen").await.unwrap();
        second.post(b, "cid", "seen").await.unwrap();
        assert_eq!(bea.message().await.unwrap().message, "seen");
    });
}

#[test]
fn what_is_refused_ends_nothing_else() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let other = api.new_channel().await.unwrap();
        let unknown = ChannelRef {
            channel: NOBODY.to_owned(),
            ..channel.clone()
        };
        let mut ann = api.connect_many("ann").await.unwrap();
        join(&mut ann, &channel).await;
        for (kind, to, mut frame, problem) in [
            ("join", &unknown, json!({}), "unknown-channel"),
            ("join", &channel, json!({}), "already-joined"),
            ("join", &other, json!({ "after": 1 }), "bad-request"),
            ("join", &other, json!({ "after": "0" }), "bad-request"),
            ("send", &other, json!({ "message": "a" }), "not-joined"),
            ("leave", &other, json!({}), "not-joined"),
            ("send", &channel, json!({ "message": " " }), "bad-request"),
            ("send", &channel, json!({ "message": 1 }), "bad-request"),
            ("subscribe", &channel, json!({}), "bad-request"),
        ] {
            frame["nonce"] = json!("n");
            ask(&mut ann, kind, to, frame).await;
            let error = next(&mut ann, "error", to).await;
            assert_eq!(error["problem"], format!("/problems/{problem}"));
            assert_eq!(error["nonce"], "n");
        }
        ann.send_rich("n", "to no channel").await.unwrap();
        assert!(
            ann.refusal()
                .await
                .unwrap()
                .1
                .detail
                .contains("\"channel\"")
        );
        api.post(&channel, "bea", "still here").await.unwrap();
        assert_eq!(next(&mut ann, "message", &channel).await["seq"], 1);
    });
}

/// More channels than read history at once, more bytes than tails and the kernel keep, and writes meanwhile.
#[test]
fn slow_and_resuming_readers_get_each_message_once_and_in_order() {
    for secure in [false, true] {
        run(240, async {
            let cluster = started(ClusterOptions {
                secure,
                ..options(1)
            })
            .await;
            let api = cluster.api(1);
            let channels = channels(&api, 6).await;
            let connect = async || {
                let mut socket = api.connect_many("ann").await.unwrap();
                for channel in &channels {
                    ask(&mut socket, "join", channel, json!({ "after": 0 })).await;
                }
                socket
            };
            let read = async |mut socket: Socket| {
                let mut cursors = BTreeMap::<String, u64>::new();
                while cursors.values().sum::<u64>() < 6 * 300 {
                    let frame = socket.frame().await.unwrap().raw;
                    if frame["type"] == "message" {
                        let cursor = cursors.entry(frame["channel"].to_string()).or_default();
                        *cursor += 1;
                        assert_eq!(frame["seq"], *cursor);
                    }
                }
            };
            let (mut writer, slow) = (connect().await, connect().await);
            for _ in 0..20 {
                burst(&mut writer, &channels, 5, &"x".repeat(16_000)).await;
            }
            let resuming = connect().await;
            let write = async {
                for _ in 0..100 {
                    burst(&mut writer, &channels, 2, "short").await;
                }
            };
            tokio::join!(read(slow), read(resuming), write);
            assert!(api.metric("accord_catch_up_pages_total").await.unwrap() > 0.0);
        });
    }
}

#[test]
fn a_channel_that_waits_for_acks_refuses_more_and_the_socket_is_read_on() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let [stuck, other] = &channels(&api, 2).await[..] else {
            unreachable!()
        };
        let mut ann = api.connect_many("ann").await.unwrap();
        join(&mut ann, stuck).await;
        join(&mut ann, other).await;
        [2, 3]
            .into_iter()
            .for_each(|node| cluster.pause(node).unwrap());
        for nonce in 0..=100 {
            ask(
                &mut ann,
                "send",
                stuck,
                json!({ "nonce": nonce.to_string(), "message": "a" }),
            )
            .await;
        }
        ask(&mut ann, "typing", other, json!({})).await;
        let error = next(&mut ann, "error", stuck).await;
        assert_eq!(
            (&error["status"], &error["nonce"]),
            (&json!(429), &json!("100"))
        );
        next(&mut ann, "typing", other).await;
    });
}

#[test]
fn a_socket_joins_a_thousand_channels_and_wakes_none() {
    run(300, async {
        let cluster = sleepy_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let made = futures_util::future::join_all((0..13).map(|_| channels(&apis[0], 77)))
            .await
            .concat();
        apis[0].post(&made[0], "bea", "before").await.unwrap();
        asleep(&apis).await;
        let wakes = wakes_of(&apis).await;
        let mut ann = apis[1].connect_many("ann").await.unwrap();
        assert_eq!(join(&mut ann, &made[0]).await["seq"], 1);
        assert_eq!(join(&mut ann, &made[1]).await["seq"], 0);
        assert_eq!(wakes_of(&apis).await, wakes);
        for channel in &made[2..] {
            ask(&mut ann, "join", channel, json!({})).await;
        }
        assert_eq!(
            next(&mut ann, "error", &made[1_000]).await["problem"],
            "/problems/too-many-channels"
        );
        next(&mut ann, "joined", &made[999]).await;
        apis[2].post(&made[999], "bea", "after").await.unwrap();
        assert_eq!(next(&mut ann, "message", &made[999]).await["seq"], 1);
    });
}
