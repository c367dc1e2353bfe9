//! Erasure reaches replicas that are being copied, and replicas that have moved away.

use serde_json::json;

use super::recovering::{LONG_MESSAGES, begin_copy, one_replica_on_three_nodes};
use super::{change, settled};
use crate::erasure::{delete, post, request_erasure, text, wait_erased, wait_for_files};
use crate::support::run;

const NODES: [u64; 3] = [1, 2, 3];

#[test]
fn deleted_text_leaves_a_new_replica_and_a_released_one() {
    run(300, async {
        let (cluster, channel) = one_replica_on_three_nodes(LONG_MESSAGES).await;
        let api = cluster.api(1);
        let during = post(&api, &channel, json!({ "message": text("during") })).await;
        let after = post(&api, &channel, json!({ "message": text("after") })).await;

        begin_copy(&cluster, &channel).await;
        delete(&api, &during).await;
        request_erasure(&api).await;
        settled(&api, &NODES).await;
        for node in NODES {
            wait_for_files(&cluster, node, &["after"], true).await;
            wait_for_files(&cluster, node, &["during"], false).await;
        }

        // The two released replicas never see this deletion.
        change(&api, "PUT", "/replication", json!({ "replicas": 1 }), 202).await;
        settled(&api, &NODES).await;
        delete(&api, &after).await;
        request_erasure(&api).await;
        wait_erased(&api, NODES.len()).await;
        for node in NODES {
            wait_for_files(&cluster, node, &["after"], false).await;
        }
    });
}
