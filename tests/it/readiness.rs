//! A node is ready only when its copy of the directory has caught up.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use accord_jepsen::{Channel, Cluster, wait, wait_until};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{SOON, run};
use crate::troubles::behind_a_door;

/// The number of clients that create channels, and the number that each creates, while a node is away.
const CLIENTS: usize = 8;
const CHANNELS_PER_CLIENT: usize = 25;

/// Returns a server that node 3 knows. A request for an unknown one would wait for the node to catch up.
async fn known_server(cluster: &Cluster) -> String {
    let api = cluster.api(3);
    let server = api.create_server("large").await.unwrap().id;
    assert!(api.channels(&server).await.unwrap().is_empty());
    server
}

/// Creates channels without node 3.
async fn fill_directory(cluster: &Cluster, server: &str) {
    let api = cluster.api(1);
    // Node 3 may have led the directory.
    let has_leader = wait_until("a leader", SOON, || async {
        api.servers().await.map_err(|error| error.to_string())
    });
    has_leader.await.unwrap();
    let create = async |client| {
        for number in 0..CHANNELS_PER_CLIENT {
            let name = format!("channel {client} {number}");
            api.create_channel(server, &name).await.unwrap();
        }
    };
    join_all((0..CLIENTS).map(create)).await;
}

/// Returns the address of a proxy that forwards about 25 kB/s to `target`, so that catching up takes many polls.
async fn slow_link(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(forward_slowly(near, target));
        }
    });
    address
}

async fn forward_slowly(mut near: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    let ((mut requests, mut to_near), (mut responses, mut to_far)) = (near.split(), far.split());
    let forward = async {
        let mut buffer = [0; 256];
        while let count @ 1.. = requests.read(&mut buffer).await? {
            to_far.write_all(&buffer[..count]).await?;
            wait::moment(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    tokio::select! {
        result = forward => result,
        result = copy(&mut responses, &mut to_near) => result.map(drop),
    }
}

/// Counts a server's channels in node 3's own copy of the directory, as soon as that node is ready.
async fn channels_when_ready(cluster: &Cluster, server: &str) -> usize {
    cluster.wait_ready(3).await.unwrap();
    let path = format!("/api/servers/{server}/channels?consistency=stale&limit=1000");
    let channels = cluster.api(3).all_pages::<Channel>(&path).await;
    channels.unwrap().len()
}

#[test]
fn a_restarted_node_is_ready_only_with_the_entries_that_it_missed() {
    run(180, async {
        let (door, cluster) = behind_a_door(2).await;
        let server = known_server(&cluster).await;
        let slow = slow_link(door.leads_to.borrow().unwrap());
        cluster.kill(3).unwrap();
        fill_directory(&cluster, &server).await;
        door.leads_to.send_replace(Some(slow.await));
        cluster.start_node(3).unwrap();
        let known = channels_when_ready(&cluster, &server).await;
        assert_eq!(known, CLIENTS * CHANNELS_PER_CLIENT);
    });
}

#[test]
fn a_node_that_was_cut_off_is_ready_only_with_the_entries_that_it_missed() {
    run(180, async {
        let (door, cluster) = behind_a_door(2).await;
        let server = known_server(&cluster).await;
        let slow = slow_link(door.leads_to.borrow().unwrap());
        cluster.pause(3).unwrap();
        door.leads_to.send_replace(None);
        fill_directory(&cluster, &server).await;
        cluster.resume(3).unwrap();
        let api = cluster.api(3);
        let not_ready = wait_until("node 3 to notice", SOON, || async {
            let status = api.get("/readyz").await.unwrap().status;
            (status == 503).then_some(()).ok_or(status.to_string())
        });
        not_ready.await.unwrap();
        door.leads_to.send_replace(Some(slow.await));
        let known = channels_when_ready(&cluster, &server).await;
        assert_eq!(known, CLIENTS * CHANNELS_PER_CLIENT);
    });
}
