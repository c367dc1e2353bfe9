//! Nodes leave, alive or dead, and their replicas move.

use accord_jepsen::{ClusterOptions, Consistency, post_until_acknowledged, wait_until};
use serde_json::{Value, json};

use super::{
    EXIT_CODE_REMOVED, bootstrap, change, column, exit_code, join, machines, remove, settled,
};
use crate::agents::{endpoint, openai, reply_to, with_replies};
use crate::rejoin::said;
use crate::support::{SOON, run};

#[test]
fn a_replaced_node_exits_and_cannot_restart() {
    run(180, async {
        let cluster = bootstrap(machines(4, 3, 200), 3).await;
        let api = cluster.api(2);
        let channels = api.new_channels("replaced", 5).await.unwrap();
        for channel in &channels {
            api.post(channel, "ann", "before").await.unwrap();
        }
        let mut socket = api.connect(&channels[0], "bea").await.unwrap();
        join(&cluster, 4).await;
        assert_eq!(remove(&api, 1).await["moves"], 5);
        // Posts go through the leaving node to its end. Each retry must find out whether the first attempt was written.
        let (both, mut posted) = (cluster.apis(&[1, 2]), 1);
        while cluster.is_running(1) {
            let key = posted.to_string();
            let post = post_until_acknowledged(&both, &channels[4], "ann", &key, &key, SOON);
            posted += 1;
            assert_eq!(post.await.unwrap().seq, posted);
        }
        assert_eq!(exit_code(&cluster, 1).await, Some(EXIT_CODE_REMOVED));
        let view = settled(&api, &[2, 3, 4]).await;
        assert_eq!(column(&view, "replicas"), json!([5, 5, 5]));
        cluster.start_node(1).unwrap();
        assert_eq!(exit_code(&cluster, 1).await, Some(EXIT_CODE_REMOVED));
        assert_eq!(
            cluster.log(1).matches("accord: node 1 was removed").count(),
            2
        );

        // The only member in node 4's file is gone, and the file has fewer nodes than replicas.
        cluster.restart(4).await.unwrap();
        cluster.kill(3).unwrap();
        let new = [cluster.api(4)];
        for channel in &channels[..4] {
            let post = post_until_acknowledged(&new, channel, "ann", "after", "after", SOON);
            assert_eq!(post.await.unwrap().seq, 2);
        }
        while socket.message().await.unwrap().message != "after" {}
    });
}

#[test]
fn a_dead_node_is_removed_and_learns_of_it_when_it_returns() {
    run(180, async {
        let cluster = bootstrap(machines(4, 3, 200), 4).await;
        let api = cluster.api(1);
        let channels = api.new_channels("dead", 4).await.unwrap();
        for channel in &channels {
            api.post(channel, "ann", "before").await.unwrap();
        }
        cluster.kill(4).unwrap();
        remove(&api, 4).await;
        let view = settled(&api, &[1, 2, 3]).await;
        assert_eq!(column(&view, "replicas"), json!([4, 4, 4]));
        for channel in &channels {
            let read = api.read_all(channel, Consistency::Linearizable).await;
            assert_eq!(read.unwrap().len(), 1);
        }
        cluster.start_node(4).unwrap();
        assert_eq!(exit_code(&cluster, 4).await, Some(EXIT_CODE_REMOVED));
        (1..=3).for_each(|node| cluster.kill(node).unwrap());
        let recovery = said(&cluster.run_command(4, "recover", &["--yes"]).unwrap());
        assert!(recovery.contains("use another node"), "{recovery}");
    });
}

#[test]
fn a_rebalance_gives_a_new_node_its_part() {
    run(180, async {
        let cluster = bootstrap(machines(2, 1, 200), 1).await;
        let api = cluster.api(1);
        api.new_channels("balanced", 6).await.unwrap();
        join(&cluster, 2).await;
        let changed = change(&api, "POST", "/rebalance", Value::Null, 202).await;
        assert_eq!(changed["moves"], 3);
        assert!(changed["applied"].as_u64() > Some(0), "{changed}");
        assert_eq!(
            column(&settled(&api, &[1, 2]).await, "replicas"),
            json!([3, 3])
        );
    });
}

#[test]
fn a_job_and_a_scheduled_message_move_with_their_channel() {
    run(180, async {
        let endpoint = endpoint().await;
        let patient = "timeout_ms = 600000\nidle_timeout_ms = 600000";
        let extra = openai("ask", &endpoint.base_url(), patient);
        let cluster = bootstrap(
            ClusterOptions {
                extra,
                ..machines(2, 1, 200)
            },
            1,
        )
        .await;
        let (old, new) = (cluster.api(1), cluster.api(2));
        let channels = old.new_channels("moving", 2).await.unwrap();
        let command = old
            .post(&channels[0], "ann", "/ask hold: why?")
            .await
            .unwrap();
        join(&cluster, 2).await;
        let now = old
            .post(&channels[1], "ann", "now")
            .await
            .unwrap()
            .timestamp;
        let later = json!({ "username": "ann", "message": "later", "deliver_at": now + 5_000 });
        let scheduled = old.post_json(&channels[1].messages(), &later, &[]).await;
        assert_eq!(scheduled.unwrap().status, 202);

        remove(&new, 1).await;
        assert_eq!(exit_code(&cluster, 1).await, Some(EXIT_CODE_REMOVED));
        endpoint.release();
        reply_to(&with_replies(&new, &channels[0], 1).await, &command);
        let delivered = wait_until("the scheduled message", SOON, || async {
            let all = new.read_all(&channels[1], Consistency::Linearizable).await;
            let all = all.map_err(|error| error.to_string())?;
            let texts: Vec<_> = all.into_iter().map(|it| it.message).collect();
            (texts == ["now", "later"])
                .then_some(())
                .ok_or(format!("{texts:?}"))
        });
        delivered.await.unwrap();
    });
}
