//! Deleting channels and servers.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, Events, Oddity, wait_until};
use accord_storage::{GroupId, Options, Store};
use futures_util::future::join_all;
use serde_json::json;

use super::retention::wait_for_oldest;
use super::{delete, get, patch, server_path, try_delete, try_patch};
use crate::changes::connect;
use crate::hibernation::{asleep, sleepy_cluster, wakes_of};
use crate::multiplex::{ask, join, next};
use crate::support::{NOBODY, SOON, assert_problem, options, own_cluster, rich, run, started};
use crate::writer::{fill, wait_caught_up};

async fn assert_gone(api: &Api, channel: &ChannelRef) {
    let path = channel.path();
    for route in [
        "",
        "/messages",
        "/messages?consistency=stale",
        "/jobs",
        "/scheduled",
        "/presence",
    ] {
        assert_problem(&api.get(&format!("{path}{route}")).await.unwrap(), 404);
    }
    let posted = api.post(channel, "ann", "too late").await;
    assert_eq!(posted.unwrap_err().status(), Some(404));
}

async fn group_of(api: &Api, channel: &ChannelRef) -> GroupId {
    GroupId(api.channel_view(&channel.channel).await.unwrap().group)
}

/// Waits until the node has destroyed all deleted replicas. Then stops it, and checks its store.
async fn assert_destroyed(cluster: &Cluster, node: u64, group: GroupId) {
    let api = cluster.api(node);
    let destroyed = wait_until("destroyed replicas", SOON, || async {
        match api.metric("accord_deletions_pending").await {
            Ok(0.0) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    destroyed.await.unwrap();
    let name = api.cluster().await.unwrap().cluster;
    cluster.kill(node).unwrap();
    let store = Store::open(Options::for_inspection(cluster.data_dir(node), &name, node)).unwrap();
    assert!(store.is_destroyed(group).unwrap());
    assert_eq!(store.position(group).unwrap().last, None);
    assert_eq!(store.due(None, u64::MAX, 9).unwrap(), []);
}

#[test]
fn a_deletion_ends_every_connection_on_nodes_with_and_without_a_replica() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 3,
            ..options(4)
        })
        .await;
        let apis = cluster.apis(&cluster.ids());
        let [doomed, other] = &apis[0].new_channels("team", 2).await.unwrap()[..] else {
            unreachable!()
        };
        let later = json!({"username": "ann", "message": "later", "deliver_at": apis[0].post(doomed, "ann", "now").await.unwrap().timestamp + 3_600_000});
        assert_eq!(
            apis[0]
                .post_json(&doomed.messages(), &later, &[])
                .await
                .unwrap()
                .status,
            202
        );
        let view = apis[0].channel_view(&doomed.channel).await.unwrap();
        let mut connections = Vec::new();
        for api in &apis {
            let sockets = [
                api.connect(doomed, "ann").await.unwrap(),
                rich(api, doomed, "bob").await.0,
            ];
            let mut many = api.connect_many("cy").await.unwrap();
            join(&mut many, doomed).await;
            join(&mut many, other).await;
            let target = format!("{}/events", doomed.path());
            let events = Events::open_at(api.address(), &target, None).await.unwrap();
            connections.push((sockets, many, events));
        }
        let (mut publisher, _) = connect(&apis[0], doomed, "username=dee&receive=false").await;
        // Each writer ends with a 404, and none is told that a later write has succeeded.
        let write = async |api: &Api| {
            while api
                .post(doomed, "ann", "busy")
                .await
                .err()
                .and_then(|error| error.status())
                != Some(404)
            {}
        };
        let delete_and_check = async {
            apis[1].post(doomed, "ann", "the last").await.unwrap();
            delete(&apis[1], &doomed.path()).await;
            join_all(apis.iter().map(|api| assert_gone(api, doomed))).await;
        };
        tokio::join!(join_all(apis.iter().map(write)), delete_and_check);

        let late = json!({"type": "send", "message": "late"});
        publisher.send_json(&late).await.unwrap();
        assert_eq!(publisher.refusal().await.unwrap().1.status, 404);
        assert_eq!(publisher.until_closed().await.unwrap().code, Some(4404));
        for (sockets, mut many, mut events) in connections {
            for mut socket in sockets {
                assert_eq!(socket.until_closed().await.unwrap().code, Some(4404));
            }
            assert_eq!(next(&mut many, "left", doomed).await["status"], 404);
            ask(&mut many, "send", other, json!({"message": "still open"})).await;
            next(&mut many, "ack", other).await;
            let end = loop {
                if let Err(end) = events.next().await {
                    break end;
                }
            };
            assert_ne!(end, "no event");
        }
        assert_eq!(
            try_delete(&apis[2], &doomed.path(), "delete").await.status,
            204
        );
        assert_problem(
            &try_delete(&apis[2], &doomed.path(), "another key").await,
            404,
        );
        assert_eq!(apis[3].channels(&doomed.server).await.unwrap().len(), 1);
        let overview = get(&apis[0], "/api/cluster").await;
        assert!(
            !overview["problems"].to_string().contains("replicas of"),
            "{overview}"
        );
        for node in view.replicas {
            assert_destroyed(&cluster, node, GroupId(view.group)).await;
        }
    });
}

#[test]
fn a_large_server_is_deleted_without_waking_channels_also_on_a_node_that_was_down() {
    run(180, async {
        let cluster = sleepy_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        // More channels than one command purges.
        let channels = apis[0].new_channels("large", 300).await.unwrap();
        let (first, last) = (&channels[0], &channels[299]);
        for channel in [first, last] {
            fill(&apis, channel, "before", 3).await;
        }
        let group = group_of(&apis[0], last).await;
        let mut socket = apis[1].connect(last, "ann").await.unwrap();
        cluster.kill(3).unwrap();
        fill(&apis[..2], first, "missed", 2).await;
        asleep(&apis[..2]).await;
        let wakes = wakes_of(&apis[..2]).await;

        // The dead node may have led the directory.
        let deleted = wait_until("the deletion", SOON, || async {
            let response = try_delete(&apis[0], &server_path(first), "key").await;
            (response.status == 204)
                .then_some(())
                .ok_or(response.text())
        });
        deleted.await.unwrap();
        assert_eq!(socket.until_closed().await.unwrap().code, Some(4404));
        assert_gone(&apis[1], last).await;
        assert_eq!(wakes_of(&apis[..2]).await, wakes);

        cluster.kill(1).unwrap();
        for node in [1, 3] {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        for api in &apis {
            assert_problem(&api.get(&server_path(first)).await.unwrap(), 404);
            assert_gone(api, first).await;
        }
        for node in cluster.ids() {
            assert_destroyed(&cluster, node, group).await;
        }
    });
}

#[test]
fn a_deletion_is_not_acknowledged_while_a_majority_of_the_replicas_could_still_write() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(3)
        })
        .await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        fill(&cluster.apis(&[1]), &channel, "before", 1).await;
        let view = cluster.api(1).channel_view(&channel.channel).await.unwrap();
        let holder = view.replicas[0];
        let api = cluster.api(cluster.others(holder)[0]);
        cluster.kill(holder).unwrap();
        let recorded = wait_until("the deletion to be recorded", SOON, || async {
            assert_problem(&try_delete(&api, &channel.path(), "key").await, 503);
            let response = api.get(&channel.path()).await.unwrap();
            (response.status == 404)
                .then_some(())
                .ok_or(response.text())
        });
        recorded.await.unwrap();

        cluster.restart(holder).await.unwrap();
        let acknowledged = wait_until("the acknowledgement", SOON, || async {
            let response = try_delete(&api, &channel.path(), "key").await;
            (response.status == 204)
                .then_some(())
                .ok_or(response.text())
        });
        acknowledged.await.unwrap();
        assert_gone(&cluster.api(holder), &channel).await;
        assert_destroyed(&cluster, holder, GroupId(view.group)).await;
    });
}

#[test]
fn a_node_rejoins_without_the_deleted_channels() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channels = apis[0].new_channels("team", 2).await.unwrap();
        for channel in &channels {
            fill(&apis, channel, "before", 3).await;
        }
        delete(&apis[0], &channels[0].path()).await;
        cluster.kill(3).unwrap();
        std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
        let output = cluster.run_command(3, "rejoin", &[]).unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        assert_gone(&apis[2], &channels[0]).await;
        fill(&apis[2..], &channels[1], "after", 1).await;
    });
}

#[test]
fn a_node_rejoins_although_it_holds_the_only_copy_of_deleted_channels() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let alone = apis[0].new_channel().await.unwrap();
        let with_server = apis[0].new_channel().await.unwrap();
        for channel in [&alone, &with_server] {
            let posted = fill(&apis, channel, "before", 3).await;
            wait_caught_up(&apis[2], channel, &posted).await;
        }
        cluster.stop(3, SOON).await.unwrap();
        for path in [alone.path(), server_path(&with_server)] {
            // The stopped node may have led the directory.
            let deleted = wait_until("the deletion", SOON, || async {
                let response = try_delete(&apis[0], &path, &path).await;
                (response.status == 204)
                    .then_some(())
                    .ok_or(response.text())
            });
            deleted.await.unwrap();
        }
        for (server, status) in [(&*alone.server, 410), (NOBODY, 404), ("no-id", 400)] {
            let target = format!("/api/cluster/channels/{}?server={server}", alone.channel);
            assert_problem(&apis[0].get(&target).await.unwrap(), status);
        }
        let output = cluster.run_command(3, "rejoin", &["--delete"]).unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.start_node(3).unwrap();
        cluster.wait_all_ready().await.unwrap();
        assert_gone(&apis[2], &alone).await;
    });
}

#[test]
fn only_deletions_and_retention_get_through_when_all_disks_are_full() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channels = apis[0].new_channels("team", 2).await.unwrap();
        let (kept, doomed) = (&channels[0], &channels[1]);
        let mut head = 0;
        for channel in [doomed, kept] {
            head = fill(&apis, channel, "before", 9).await.len() as u64;
        }
        let group = group_of(&apis[0], doomed).await;
        cluster.kill_all().unwrap();
        // No disk has an eighth of this free.
        let full = Oddity {
            extra: format!("\n[storage]\nfree_bytes_min = {}\n", 1_u64 << 50),
            ..Oddity::default()
        };
        for node in cluster.ids() {
            cluster.start_odd(node, &full).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        for (api, seq) in apis.iter().zip(1..) {
            let refused = wait_until("full disks", SOON, || async {
                let overview = get(api, "/api/cluster").await["problems"].to_string();
                (overview.matches("is full").count() == 3)
                    .then_some(())
                    .ok_or(overview)
            });
            refused.await.unwrap();
            assert_eq!(
                api.post(kept, "ann", "more").await.unwrap_err().status(),
                Some(507)
            );
            assert_problem(
                &try_patch(api, &kept.path(), &json!({"topic": "more"}), None).await,
                507,
            );
            let message = format!("{}/{seq}", kept.messages());
            let deleted = wait_until("a deleted message", SOON, || async {
                let response = try_delete(api, &message, &message).await;
                (response.status == 204)
                    .then_some(())
                    .ok_or(response.text())
            });
            deleted.await.unwrap();
        }
        patch(
            &apis[1],
            &kept.path(),
            json!({"retention": {"max_messages": 2}}),
        )
        .await;
        wait_for_oldest(&apis, kept, head - 1).await;
        delete(&apis[2], &doomed.path()).await;
        for node in cluster.ids() {
            assert_destroyed(&cluster, node, group).await;
        }
    });
}
