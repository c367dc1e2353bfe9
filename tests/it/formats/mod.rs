//! Data that earlier builds stored opens whole. A fixture is never rebuilt: a new format gets a new one.

use std::process::Command;

use accord_jepsen::{ChannelRef, Cluster, post_until_acknowledged};

use crate::support::{SOON, options, run};
use crate::writer::read_whole;

/// Three stopped nodes at feature level 4. The second channel was made while node 2 was down.
const FORMAT_5: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/format-5.tar.gz"
);

#[test]
fn format_5_opens_whole() {
    run(120, async {
        let cluster = Cluster::prepare(options(3)).unwrap();
        for node in cluster.ids() {
            std::fs::create_dir_all(cluster.data_dir(node)).unwrap();
            let mut tar = Command::new("tar");
            tar.args([
                "-xzf",
                FORMAT_5,
                "--strip-components=1",
                &format!("node-{node}"),
            ]);
            assert!(
                tar.current_dir(cluster.data_dir(node))
                    .status()
                    .unwrap()
                    .success()
            );
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        let apis = cluster.apis(&cluster.ids());
        for api in &apis {
            assert_eq!(api.cluster().await.unwrap().feature_level, 4);
            let server = api.servers().await.unwrap().remove(0);
            let channels = api.channels(&server.id).await.unwrap();
            assert_eq!(channels.len(), 2);
            let expected = [("all up", [1, 2, 3]), ("node 2 down", [3, 1, 2])];
            for (channel, (name, replicas)) in channels.into_iter().zip(expected) {
                assert_eq!(
                    api.channel_view(&channel.id).await.unwrap().replicas,
                    replicas
                );
                let channel = ChannelRef {
                    server: server.id.clone(),
                    channel: channel.id,
                };
                let messages = read_whole(api, &channel).await;
                let texts: Vec<_> = messages.iter().map(|it| it.message.clone()).collect();
                assert_eq!(
                    texts[..2],
                    [format!("first in {name}"), format!("second in {name}")]
                );
                let key = format!("through {}", api.node());
                let posted =
                    post_until_acknowledged(&apis, &channel, "bob", "more", &key, SOON).await;
                assert_eq!(posted.unwrap().seq, messages.len() as u64 + 1);
            }
        }
    });
}
