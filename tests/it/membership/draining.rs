//! A drain takes a node's readiness first, then its sockets, and then its leadership.

use std::time::{Duration, Instant};

use accord_jepsen::{ConnectOptions, Events, raw, wait_until};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{bootstrap, change, column, machines, overview};
use crate::support::{SOON, assert_problem, run};

const DRAIN: Duration = Duration::from_secs(4);

#[test]
fn a_drain_goes_in_order_and_an_undrain_ends_it() {
    run(180, async {
        let cluster = bootstrap(machines(3, 3, DRAIN.as_millis() as u64), 3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let node = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
        let (api, other) = (cluster.api(node), cluster.api(cluster.others(node)[0]));
        let mut sockets = Vec::new();
        for _ in 0..8 {
            sockets.push(api.connect(&channel, "ann").await.unwrap());
        }
        let mut events = Events::open(api.address(), &channel, None).await.unwrap();

        let (path, began) = (format!("/nodes/{node}/drain"), Instant::now());
        change(&api, "PUT", &path, Value::Null, 202).await;
        let unready = assert_problem(&api.get("/readyz").await.unwrap(), 503);
        assert!(unready.detail.contains("draining"), "{unready:?}");
        let target = ConnectOptions::plain("bea").target(&channel);
        let upgrade = raw::upgrade_request(api.address(), target.as_bytes(), "");
        let refused = raw::exchange(api.address(), &upgrade).await.unwrap();
        assert_problem(&refused, 503);
        assert!(refused.header("retry-after").is_some());

        // A slow machine only makes these times later, so each check is a lower bound.
        let closing = join_all(sockets.iter_mut().map(async |socket| {
            assert_eq!(socket.until_closed().await.unwrap().code, Some(1001));
            began.elapsed()
        }));
        let leading = wait_until("another leader", SOON, || async {
            match other.channel_view(&channel.channel).await.unwrap().leader {
                Some(leader) if leader != node => Ok(began.elapsed()),
                leader => Err(format!("{leader:?}")),
            }
        });
        let (mut closed, transferred) = tokio::join!(closing, leading);
        closed.sort();
        assert!(
            closed[0] >= DRAIN / 5 && closed[7] >= DRAIN * 4 / 5,
            "{closed:?}"
        );
        assert!(transferred.unwrap() >= DRAIN);
        while events.next().await.is_ok() {}
        api.post(&channel, "ann", "over REST").await.unwrap();
        let view = overview(&other).await;
        assert_eq!(column(&view, "state")[node as usize - 1], "draining");
        assert_eq!(column(&view, "replicas"), json!([1, 1, 1]));

        change(&api, "DELETE", &path, Value::Null, 202).await;
        cluster.wait_ready(node).await.unwrap();
        let mut socket = api.connect(&channel, "ann").await.unwrap();
        socket.send_text("back").await.unwrap();
        socket.ack().await.unwrap();
    });
}
