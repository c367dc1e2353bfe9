//! New nodes, and new addresses.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use accord_jepsen::wait::moment;
use accord_jepsen::{
    Api, Cluster, ClusterOptions, ConnectOptions, Consistency, Http, free_port,
    post_until_acknowledged, wait_until,
};
use serde_json::{Value, json};

use super::{
    addresses, bootstrap, change, column, edit_file, exit_code, join, list_only, logged, machines,
    overview, remove, settled, start_joining,
};
use crate::presence::present;
use crate::support::{SOON, assert_gapless, rich, run};

#[test]
fn one_node_grows_to_three_under_posts() {
    run(180, async {
        let cluster = bootstrap(machines(3, 1, 200), 1).await;
        let first = [cluster.api(1)];
        let channels = first[0].new_channels("growing", 4).await.unwrap();
        let channel = &channels[0];
        let (posted, is_done) = (Cell::new(0), Cell::new(false));
        let posting = async {
            while !is_done.get() {
                let key = posted.get().to_string();
                let post = post_until_acknowledged(&first, channel, "ann", &key, &key, SOON);
                assert_eq!(post.await.unwrap().seq, posted.get() + 1);
                posted.set(posted.get() + 1);
                moment(Duration::from_millis(10)).await;
            }
        };
        let growing = async {
            let mut sockets = Vec::new();
            for node in 1..=3 {
                if node > 1 {
                    join(&cluster, node).await;
                }
                let options = ConnectOptions::plain("bea").after(0);
                sockets.push(
                    cluster
                        .api(node)
                        .connect_with(channel, &options)
                        .await
                        .unwrap(),
                );
            }
            let view = settled(&first[0], &[1, 2, 3]).await;
            assert_eq!(column(&view, "replicas"), json!([4, 0, 0]));
            let three = json!({ "replicas": 3 });
            let changed = change(&cluster.api(2), "PUT", "/replication", three, 202).await;
            assert_eq!(changed["moves"], 4);
            for api in cluster.apis(&[1, 2, 3]) {
                let view = settled(&api, &[1, 2, 3]).await;
                assert_eq!(view["replication"], 3);
                assert_eq!(column(&view, "replicas"), json!([4, 4, 4]));
            }
            is_done.set(true);
            sockets
        };
        let ((), sockets) = tokio::join!(posting, growing);
        let last = first[0].post(channel, "ann", "last").await.unwrap().seq;
        for mut socket in sockets {
            assert_gapless(&socket.messages(last as usize).await.unwrap(), 1);
        }
        assert_eq!(first[0].metric("accord_moves_pending").await.unwrap(), 0.0);

        // The new nodes are a majority, although node 2's file does not list node 3.
        cluster.kill(1).unwrap();
        cluster.restart(2).await.unwrap();
        let others = cluster.apis(&[2, 3]);
        let post = post_until_acknowledged(&others, channel, "ann", "after", "after", SOON);
        assert_eq!(post.await.unwrap().seq, last + 1);
        logged(&cluster, 2, "but the cluster has nodes 1, 2 and 3").await;
        logged(
            &cluster,
            2,
            "cluster.replication is 1 in the configuration, but 3",
        )
        .await;
    });
}

#[test]
fn a_node_joins_with_mutual_tls_and_shares_presence() {
    run(180, async {
        let options = ClusterOptions {
            secure: true,
            ..machines(2, 1, 200)
        };
        let cluster = bootstrap(options, 1).await;
        let (old, new) = (cluster.api(1), cluster.api(2));
        let channel = old.new_channel().await.unwrap();
        let _ada = rich(&old, &channel, "ada").await;
        join(&cluster, 2).await;
        let _ben = rich(&new, &channel, "ben").await;
        for api in [&old, &new] {
            assert_eq!(present(api, &channel, 2).await, json!(["ada", "ben"]));
        }
        let audited = r#""action":"POST /api/cluster/nodes","status":201,"added":{"id":2,"#;
        logged(&cluster, 1, audited).await;
    });
}

#[test]
fn a_mistyped_add_costs_nothing_and_is_undone() {
    run(180, async {
        let cluster = bootstrap(machines(3, 1, 200), 1).await;
        let api = cluster.api(1);
        // Nothing listens at the addresses of machine 2.
        change(&api, "POST", "/nodes", addresses(&cluster, 2), 201).await;
        assert_eq!(
            column(&overview(&api).await, "state"),
            json!(["active", "joining"])
        );
        cluster.restart(1).await.unwrap();
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ann", "still here").await.unwrap();

        assert_eq!(remove(&api, 2).await["moves"], 0);
        assert_eq!(column(&overview(&api).await, "id"), json!([1]));
        start_joining(&cluster, 2);
        assert_eq!(exit_code(&cluster, 2).await, Some(super::EXIT_CODE_REMOVED));
        join(&cluster, 3).await;
    });
}

#[test]
fn a_new_node_that_starts_without_join_is_told_to_use_it() {
    run(180, async {
        let cluster = bootstrap(machines(2, 1, 200), 1).await;
        change(
            &cluster.api(1),
            "POST",
            "/nodes",
            addresses(&cluster, 2),
            201,
        )
        .await;
        cluster.start_node(2).unwrap();
        logged(&cluster, 2, "--join").await;
        assert_eq!(cluster.api(2).get("/readyz").await.unwrap().status, 503);
        cluster.kill(2).unwrap();
        start_joining(&cluster, 2);
        cluster.wait_ready(2).await.unwrap();
    });
}

#[test]
fn a_file_with_too_few_nodes_neither_bootstraps_nor_joins() {
    run(60, async {
        let cluster = Cluster::prepare(machines(1, 3, 200)).unwrap();
        for (flags, says) in [
            (
                &[][..],
                "cluster.replication must be 1 to 1 in a new cluster, not 3",
            ),
            (&["--join"], "--join needs a member"),
        ] {
            let output = cluster.run_command(1, "serve", flags).unwrap();
            assert_eq!(output.status.code(), Some(1));
            assert!(
                String::from_utf8_lossy(&output.stderr).contains(says),
                "{output:?}"
            );
        }
        assert!(!cluster.data_dir(1).exists());
    });
}

#[test]
fn a_node_announces_new_addresses() {
    run(180, async {
        let cluster = bootstrap(machines(3, 3, 200), 3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        // A new cluster is ready before it has a roster, so node 3 often dies without one. Any change creates it.
        cluster.kill(3).unwrap();
        change(&cluster.api(1), "DELETE", "/nodes/9", Value::Null, 404).await;
        let mut old = [cluster.api_addr(3), cluster.peer_addr(3)];
        // A file may omit nodes only once its node has stored the roster.
        for listed in [&[1, 2, 3][..], &[1, 3]] {
            if listed.len() == 2 {
                cluster.stop(3, SOON).await.unwrap();
            }
            let new = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port().unwrap())));
            let [api, peer] = new.map(|it| it.to_string());
            list_only(&cluster, 3, listed);
            edit_file(&cluster, 3, |text| {
                text.replace(&old[0].to_string(), &api)
                    .replace(&old[1].to_string(), &peer)
            });
            cluster.start_node(3).unwrap();
            let expected = json!([api, peer, true]);
            let announced = wait_until("the new addresses", SOON, || async {
                let node: Value = overview(&cluster.api(2)).await["nodes"][2].take();
                let is_known = json!([node["api"], node["peer"], node["up"]]) == expected;
                is_known.then_some(()).ok_or(node.to_string())
            });
            announced.await.unwrap();
            let moved = Api::new(Http::with_access(cluster.access()), 3, new[0]);
            let caught_up = wait_until("the roster on node 3", SOON, || async {
                let answer = moved
                    .get("/api/servers")
                    .await
                    .map_err(|it| it.to_string())?;
                (answer.status == 200).then_some(()).ok_or(answer.text())
            });
            caught_up.await.unwrap();
            old = new;
        }
        let [api, _] = old;

        // Node 2 restarts with the old addresses in its file, and needs node 3 for a majority.
        cluster.kill(1).unwrap();
        cluster.restart(2).await.unwrap();
        let moved = [Api::new(Http::with_access(cluster.access()), 3, api)];
        let post = post_until_acknowledged(&moved, &channel, "ann", "moved", "moved", SOON);
        post.await.unwrap();
        let read = cluster
            .api(2)
            .read_all(&channel, Consistency::Linearizable)
            .await;
        assert_eq!(read.unwrap().len(), 1);
    });
}
