//! An fsync of RocksDB fails. Unlike a failure of the journal, several threads notice that at once.

use std::time::Instant;

use accord_jepsen::world::{NetworkKind, World, WorldOptions};
use accord_jepsen::{Api, ApiError, ChannelRef, post_until_acknowledged, wait_until};
use futures_util::future::{join, join_all};

use super::binary;
use super::scenario::{SOON, channels, run};

const EXIT_CODE_FATAL: i32 = 70;
const CLIENTS: usize = 8;

#[test]
fn a_node_exits_before_any_client_sees_its_failed_store() {
    run(async {
        let options = WorldOptions {
            binary: binary(),
            own_disks: false,
            network: NetworkKind::Plain,
            ..WorldOptions::new(3)
        };
        let world = World::start(options).await.unwrap();
        let cluster = world.cluster();
        let channels = channels(&world, CLIENTS).await;
        for node in cluster.ids() {
            let api = cluster.api(node);
            // The deletion gives the erasure work, and the erasure makes RocksDB fsync.
            post_and_delete(&api, &channels[0]).await;
            if !world.fail_database_sync(node).unwrap() {
                return accord_jepsen::skip("failing an fsync needs gcc");
            }
            let clients = channels.iter().map(|it| use_until_exit(&api, it));
            // The node may exit before it responds.
            let erase = api.send("POST", "/api/cluster/erase", &[], "");
            let (errors, _) = join(join_all(clients), Box::pin(erase)).await;
            let errors = errors.concat();
            assert!(errors.is_empty(), "node {node}: {errors:?}");
            let ended = cluster.wait_ended(node, Instant::now(), SOON).await;
            assert_eq!(ended.unwrap().status.code(), Some(EXIT_CODE_FATAL));
            cluster.restart(node).await.unwrap();
            cluster.wait_all_ready().await.unwrap();
        }
    });
}

async fn post_and_delete(api: &Api, channel: &ChannelRef) {
    let apis = std::slice::from_ref(api);
    let key = format!("secret of node {}", api.node());
    let posted = post_until_acknowledged(apis, channel, "ann", &key, &key, SOON);
    let seq = posted.await.unwrap().seq;
    let target = format!("{}/{seq}?username=ann", channel.messages());
    let deleted = wait_until("a deletion", SOON, || async {
        match api.send("DELETE", &target, &[], "").await {
            Ok(response) if response.status == 204 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    deleted.await.unwrap();
}

/// Posts and reads until the connection fails. Returns the errors other than 503, which an election may cause.
async fn use_until_exit(api: &Api, channel: &ChannelRef) -> Vec<String> {
    let mut errors = Vec::new();
    loop {
        let (posted, read) = join(
            Box::pin(api.post(channel, "ann", "hi")),
            Box::pin(api.messages(channel, "limit=1&consistency=stale")),
        )
        .await;
        let mut has_exited = false;
        for error in posted.err().into_iter().chain(read.err()) {
            match error {
                ApiError::Http(_) => has_exited = true,
                ApiError::Refused { status: 503, .. } => {}
                error => errors.push(error.to_string()),
            }
        }
        if has_exited {
            return errors;
        }
    }
}
