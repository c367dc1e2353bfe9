//! However many clients send, a node takes no more memory than it may have, and everybody gets on.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, Consistency, wait_until};
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};

use crate::changes::{connect, get};
use crate::support::{SOON, assert_problem, options, run, started};

/// What a node is configured to have; an eighth of it is for messages on their way.
const MEMORY_BYTES: usize = 128 << 20;
/// Senders over all nodes, each with as many messages on their way as fit into a connection.
const SENDERS: usize = 120;
const AT_ONCE: usize = 8;
const ROUNDS: usize = 6;
/// Long ones, about as long as a message may be.
const MESSAGE_BYTES: usize = 15_000;

async fn cluster(memory_bytes: usize, extra: &str) -> Cluster {
    let extra = format!("[runtime]\nmemory_bytes = {memory_bytes}\n{extra}");
    started(ClusterOptions {
        extra,
        ..options(3)
    })
    .await
}

fn long(begin: &str) -> String {
    format!("{begin:x<MESSAGE_BYTES$}")
}

/// Sends as fast as the node takes it. Everything is acknowledged, in order.
async fn send_all(api: Api, channel: ChannelRef) {
    let mut socket = api.connect(&channel, "importer").await.unwrap();
    for round in 0..ROUNDS {
        for number in 0..AT_ONCE {
            let text = long(&format!("{} ", round * AT_ONCE + number));
            socket.send_text(&text).await.unwrap();
        }
        for number in 0..AT_ONCE {
            let seq = (round * AT_ONCE + number + 1) as u64;
            assert_eq!(socket.ack().await.unwrap().seq, seq);
        }
    }
}

/// The most memory that a node's process has had so far.
pub fn peak_bytes(cluster: &Cluster, node: u64) -> usize {
    let process = cluster.pid(node).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = peak.unwrap().trim().strip_suffix(" kB").unwrap();
    kibibytes.parse::<usize>().unwrap() * 1_024
}

#[test]
fn senders_are_held_back_and_everybody_is_served() {
    run(300, async {
        let cluster = cluster(MEMORY_BYTES, "[timing]\nrequest_timeout_ms = 11000\n").await;
        let apis = cluster.apis(&[1, 2, 3]);
        let channels = (0..=SENDERS).map(|number| apis[number % apis.len()].new_channel());
        let channels = try_join_all(channels).await.unwrap();
        let (own, channels) = channels.split_last().unwrap();
        let senders = channels.iter().zip(apis.iter().cycle());
        let mut sending = tokio::spawn(join_all(
            senders.map(|(channel, api)| send_all(api.clone(), channel.clone())),
        ));
        // A client that sends little is served meanwhile.
        let mut socket = apis[0].connect(own, "ann").await.unwrap();
        let (mut said, mut in_flight_most) = (0, 0.0_f64);
        while !sending.is_finished() {
            socket.send_text("hello").await.unwrap();
            said += 1;
            assert_eq!(socket.ack().await.unwrap().seq, said);
            for api in &apis {
                let in_flight = api.metric("accord_memory_in_flight_bytes").await.unwrap();
                in_flight_most = in_flight_most.max(in_flight);
            }
        }
        (&mut sending).await.unwrap();
        let budget = apis[0].metric("accord_memory_budget_bytes").await.unwrap();
        let peaks = [1, 2, 3].map(|node| peak_bytes(&cluster, node) >> 20);
        println!("{said} said meanwhile; {in_flight_most} of {budget} bytes; {peaks:?} MiB");
        assert!(said > 1 && in_flight_most > 0.0 && in_flight_most <= budget);
        assert!(peaks.iter().all(|peak| peak << 20 < 2 * MEMORY_BYTES));
        for channel in channels {
            let read = apis[1].read_all(channel, Consistency::Linearizable);
            assert_eq!(read.await.unwrap().len(), ROUNDS * AT_ONCE);
        }
    });
}

/// Nothing is answered while there is no majority, and what clients send stays in memory until their time is up. When
/// that is full, a new client is refused with that reason, and all else goes on.
#[test]
fn a_request_that_there_is_no_memory_for_is_refused() {
    run(180, async {
        let cluster = cluster(MEMORY_BYTES / 2, "[timing]\nrequest_timeout_ms = 15000").await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ann", "before").await.unwrap();
        let senders = (0..SENDERS).map(|_| api.connect(&channel, "importer"));
        let mut senders = try_join_all(senders).await.unwrap();
        cluster.kill(2).unwrap();
        cluster.kill(3).unwrap();
        for socket in &mut senders {
            for _ in 0..AT_ONCE {
                socket.send_text(&long("")).await.unwrap();
            }
        }
        // Where there is memory for it, it is refused for what it lacks.
        let messages = channel.messages();
        let ask = || async { api.post_json(&messages, &json!({}), &[]).await };
        let refused = wait_until("no memory", SOON, || async {
            match ask().await {
                Ok(answer) if answer.status == 503 => Ok(answer),
                other => Err(format!("{other:?}")),
            }
        });
        let refused = refused.await.unwrap();
        assert_problem(&refused, 503);
        assert!(refused.header("retry-after").is_some());
        assert_eq!(api.get("/livez").await.unwrap().status, 200);
        let read = api.read_all(&channel, Consistency::Stale).await.unwrap();
        assert_eq!(read.len(), 1);
        wait_until("memory", SOON, || async {
            match ask().await {
                Ok(answer) if answer.status == 400 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .unwrap();
    });
}

/// The end of a stream is a few bytes in the log, and rewrites the whole text. Node 3 applies all ends when it returns.
#[test]
fn small_commands_with_large_effects_are_applied_within_the_memory_limit() {
    const STREAMS: u64 = 100;
    const PIECES: u64 = 63;
    run(600, async {
        let limit = 256 << 20;
        let cluster = cluster(limit, "[timing]\nrequest_timeout_ms = 30000\n").await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let (mut socket, _) = connect(&api, &channel, "username=ann&receive=false").await;
        let append = |seq, index, text: &str| json!({"type": "append", "seq": seq, "index": index, "text": text, "end": index == PIECES});
        let mut send_all = async |frames: Vec<Value>| {
            for frame in &frames {
                socket.send_json(frame).await.unwrap();
            }
            for _ in &frames {
                assert_eq!(socket.frame().await.unwrap().raw["type"], "ack");
            }
        };
        let piece = "x".repeat(16_000);
        for seq in 1..=STREAMS {
            send_all(vec![json!({"type": "send", "streaming": true})]).await;
            send_all(
                (0..PIECES)
                    .map(|index| append(seq, index, &piece))
                    .collect(),
            )
            .await;
        }
        let last = format!("messages/{STREAMS}");
        get(&cluster.api(3), &channel, &last).await;
        cluster.kill(3).unwrap();
        send_all((1..=STREAMS).map(|seq| append(seq, PIECES, "")).collect()).await;
        cluster.restart(3).await.unwrap();
        let target = format!("{}/{STREAMS}?consistency=stale", channel.messages());
        let has_ended = wait_until("the last end on node 3", SOON, || async {
            let message = cluster
                .api(3)
                .get(&target)
                .await
                .and_then(|it| it.json::<Value>());
            let message = message.map_err(|error| error.to_string())?;
            let is_whole =
                message["message"].as_str().map(str::len) == Some(PIECES as usize * piece.len());
            (is_whole && message["streaming"] != true)
                .then_some(())
                .ok_or_else(String::new)
        });
        has_ended.await.unwrap();
        let peaks = [1, 2, 3].map(|node| peak_bytes(&cluster, node));
        assert!(peaks.iter().all(|peak| *peak < limit), "{peaks:?}");
    });
}
