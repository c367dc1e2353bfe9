//! A node is ready only when its copy of the directory has caught up.

use accord_jepsen::{Api, Channel, Cluster};
use futures_util::future::join_all;

use crate::support::{own_cluster, run};

/// The number of clients that create channels, and the number that each creates, while a node is away.
const CLIENTS: usize = 8;
const CHANNELS_PER_CLIENT: usize = 25;

/// Creates channels without node 3, and returns their server.
async fn fill_directory(cluster: &Cluster) -> String {
    cluster.wait_ready(1).await.unwrap();
    let api = cluster.api(1);
    let server = api.create_server("large").await.unwrap().id;
    let create = async |client| {
        for number in 0..CHANNELS_PER_CLIENT {
            let name = format!("channel {client} {number}");
            api.create_channel(&server, &name).await.unwrap();
        }
    };
    join_all((0..CLIENTS).map(create)).await;
    server
}

/// Counts a server's channels in a node's own copy of the directory, as soon as the node is ready.
async fn channels_when_ready(api: &Api, server: &str) -> usize {
    // A pause between the polls would give the node time to catch up.
    while !api.get("/readyz").await.is_ok_and(|it| it.status == 200) {
        tokio::task::yield_now().await;
    }
    let path = format!("/api/servers/{server}/channels?consistency=stale&limit=1000");
    api.all_pages::<Channel>(&path).await.unwrap().len()
}

#[test]
fn a_restarted_node_is_ready_only_with_the_entries_that_it_missed() {
    run(180, async {
        let cluster = own_cluster(3).await;
        cluster.kill(3).unwrap();
        let server = fill_directory(&cluster).await;
        cluster.start_node(3).unwrap();
        let known = channels_when_ready(&cluster.api(3), &server).await;
        assert_eq!(known, CLIENTS * CHANNELS_PER_CLIENT);
    });
}
