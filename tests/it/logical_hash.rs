//! The logical hash of a channel depends on its content, and not on its Raft log.

use accord_jepsen::{ChannelRef, Cluster, wait_until};

use crate::support::{SOON, own_cluster, run};
use crate::writer::fill;

/// Waits until the nodes agree on both hashes at this head. Returns the state hash and the logical hash.
pub async fn agreed_hashes(cluster: &Cluster, channel: &ChannelRef, head: u64) -> (String, String) {
    let agreed = wait_until("equal hashes", SOON, || async {
        let mut seen = Vec::new();
        for api in cluster.apis(&cluster.ids()) {
            // The read wakes the replica and brings it up to date.
            api.get(&channel.messages())
                .await
                .map_err(|error| error.to_string())?;
            let view = api
                .channel_hash(&channel.channel)
                .await
                .map_err(|error| error.to_string())?;
            seen.push(
                view.state_hash
                    .zip(view.logical_hash)
                    .filter(|_| view.head == head),
            );
        }
        let first = seen[0]
            .clone()
            .filter(|_| seen.iter().all(|one| *one == seen[0]));
        first.ok_or_else(|| format!("{seen:?}"))
    });
    agreed.await.unwrap()
}

#[test]
fn only_content_changes_the_logical_hash() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        // More than one page of history.
        let head = fill(&cluster.apis(&[1, 2, 3]), &channel, "before", 1_100)
            .await
            .len() as u64;
        let before = agreed_hashes(&cluster, &channel, head).await;

        let leader = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
        cluster.kill(leader).unwrap();
        let survivor = cluster.api(cluster.others(leader)[0]);
        let elected = wait_until("a read through a new leader", SOON, || async {
            match survivor.get(&channel.messages()).await {
                Ok(response) if response.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        elected.await.unwrap();
        cluster.start_node(leader).unwrap();
        cluster.wait_ready(leader).await.unwrap();
        // A rejected post adds a log entry and advances a session.
        let rejected = survivor
            .post_with(&channel, "ann", "late", &[("if-match", "\"1\"")])
            .await;
        assert!(rejected.is_err());
        let after = agreed_hashes(&cluster, &channel, head).await;
        assert_ne!(before.0, after.0);
        assert_eq!(before.1, after.1);

        survivor.post(&channel, "ann", "after").await.unwrap();
        assert_ne!(agreed_hashes(&cluster, &channel, head + 1).await.1, after.1);
    });
}
