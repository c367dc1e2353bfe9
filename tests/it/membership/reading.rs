//! Stale reads through a node whose replicas arrive, leave and return.

use std::cell::Cell;

use accord_jepsen::{Api, ChannelRef};
use futures_util::future::join_all;
use serde_json::json;

use super::{bootstrap, change, join, machines, settled};
use crate::support::run;

const CHANNELS: usize = 3;
const ROUNDS: usize = 4;

#[test]
fn stale_reads_never_go_back_while_replicas_move() {
    run(300, async {
        let cluster = bootstrap(machines(3, 1, 200), 1).await;
        let api = cluster.api(1);
        let mut channels = Vec::new();
        for _ in 0..CHANNELS {
            channels.push(api.new_channel().await.unwrap());
        }
        join(&cluster, 2).await;
        join(&cluster, 3).await;

        let is_moving = Cell::new(true);
        let moves = async {
            for replicas in [3, 1].repeat(ROUNDS) {
                let body = json!({ "replicas": replicas });
                change(&api, "PUT", "/replication", body, 202).await;
                settled(&api, &[1, 2, 3]).await;
            }
            is_moving.set(false);
        };
        let writers = channels.iter().map(|channel| async {
            while is_moving.get() {
                // A post may fail while its leader moves.
                let _ = api.post(channel, "ann", "text").await;
            }
        });
        let readers = channels.iter().flat_map(|channel| {
            [1, 2, 3].map(|node| read_while(&is_moving, cluster.api(node), channel))
        });
        tokio::join!(moves, join_all(writers), join_all(readers));
    });
}

/// Reads without a pause, because a new replica lags only for a few milliseconds.
async fn read_while(is_moving: &Cell<bool>, api: Api, channel: &ChannelRef) {
    let mut newest = 0;
    while is_moving.get() {
        if let Ok(page) = api.messages(channel, "consistency=stale&limit=1").await {
            let seq = page.first().map_or(0, |message| message.seq);
            assert!(seq >= newest, "read seq {seq} after {newest}");
            newest = seq;
        }
    }
    assert!(newest > 0, "no read found a message");
}
