//! Replicas that are all damaged, in different places, repair each other.

use super::{assert_intact, fill, flip, scrub_and_wait, total, wait_healthy};
use crate::erasure::{request_erasure, wait_erased};
use crate::rejoin::said;
use crate::support::{SOON, own_cluster, run};
use crate::writer::{Writer, assert_kept, read_whole};

#[test]
fn a_busy_channel_without_an_intact_copy_is_repaired() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (mut filled, api) = (fill(&cluster, 1).await.remove(0), cluster.api(1));
        // The first block stays intact, because it also holds the directory's log.
        let damaged = [8, 15, 22].map(|place| filled.messages[place].clone());
        // An entry beside the damage is blanked. Erasing the last one purges the log, so the damage halts no replica.
        let last = api.post(&filled.channel, "cy", "last").await.unwrap();
        for seq in [10, last.seq] {
            let deleted = format!("{}/{seq}", filled.channel.messages());
            let response = api.send("DELETE", &deleted, &[], "").await.unwrap();
            assert!(response.status < 300, "{}", response.text());
        }
        request_erasure(&api).await;
        wait_erased(&api, 3).await;
        filled.messages = read_whole(&api, &filled.channel).await;
        for (node, message) in cluster.ids().into_iter().zip(&damaged) {
            // No cache may hide the damage.
            cluster.stop(node, SOON).await.unwrap();
            flip(cluster.data_dir(node), message);
        }
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        let writer = Writer::start(cluster.apis(&cluster.ids()), &filled.channel, "bob");
        let output = scrub_and_wait(&cluster).await;
        assert!(output.status.success(), "{}", said(&output));
        writer.wait_more(5, SOON).await;
        let acked = writer.finish().await;
        let view = wait_healthy(&cluster, &api).await;
        assert_eq!(total(&view, "files_repaired"), 3);
        let mut logs = cluster.ids().into_iter().map(|node| cluster.log(node));
        assert!(logs.any(|log| log.contains("damaged data was patched")));
        assert_intact(&cluster, &filled).await;
        assert_kept(&read_whole(&api, &filled.channel).await, &acked);
    });
}
#[test]
fn a_halted_replica_does_not_block_the_patches_of_the_others() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (filled, api) = (fill(&cluster, 1).await.remove(0), cluster.api(1));
        cluster.stop(3, SOON).await.unwrap();
        let mut missed = Vec::new();
        for seed in 100..130 {
            let text = crate::disk::noise(seed, 3_000);
            missed.push(api.post(&filled.channel, "ann", &text).await.unwrap());
        }
        super::scrub(&api).await;
        super::wait_for_view(&cluster, &api, "the scrub", |it| it["scrubs_pending"] == 0).await;
        for node in [2, 1] {
            cluster.stop(node, SOON).await.unwrap();
        }
        for (node, message) in [
            (1, &missed[10]),
            (2, &filled.messages[9]),
            (3, &filled.messages[22]),
        ] {
            flip(cluster.data_dir(node), message);
        }
        // Only node 1 can lead. It halts when it sends the damaged entry to node 3.
        for node in [1, 3] {
            cluster.start_node(node).unwrap();
        }
        crate::rejoin::wait_log(&cluster, 1, "a damaged replica has stopped").await;
        cluster.pause(1).unwrap();
        cluster.start_node(2).unwrap();
        crate::writer::fill(&cluster.apis(&[2, 3]), &filled.channel, "bob", 6).await;
        cluster.resume(1).unwrap();
        super::scrub(&api).await;
        wait_healthy(&cluster, &api).await;
        assert_intact(&cluster, &filled).await;
    });
}
