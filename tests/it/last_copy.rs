//! `rejoin` and `recover` with a damaged store that may be the last copy.

use std::fs;

use accord_jepsen::Cluster;

use crate::damage::tables::largest_table;
use crate::damage::{fill, flip_while_stopped, prevent_restart};
use crate::rejoin::said;
use crate::repairs::{assert_done, cluster_of};
use crate::support::{SOON, run};
use crate::writer::read_whole;

#[track_caller]
fn assert_refused(cluster: &Cluster, command: &str, flags: &[&str], why: &str) {
    let output = cluster.run_command(1, command, flags).unwrap();
    let said = said(&output);
    assert!(!output.status.success() && said.contains(why), "{said}");
}

#[test]
fn an_unreadable_store_is_deleted_only_if_the_other_copies_are_intact() {
    run(180, async {
        let cluster = cluster_of(3, 3).await;
        let filled = fill(&cluster, 1).await.remove(0);
        let current = cluster.data_dir(1).join("db/CURRENT");
        cluster.stop(1, SOON).await.unwrap();
        fs::remove_file(&current).unwrap();
        assert_done(&cluster.run_command(1, "rejoin", &["--delete"]).unwrap());
        cluster.start_node(1).unwrap();
        cluster.wait_all_ready().await.unwrap();

        cluster.stop(1, SOON).await.unwrap();
        fs::remove_file(&current).unwrap();
        flip_while_stopped(&cluster, 2, &filled.messages[15]).await;
        let _restore = prevent_restart(&cluster, 2);
        assert_refused(&cluster, "rejoin", &["--delete"], "Node 2 has damaged");
        assert!(!current.exists(), "the store was replaced");
    });
}

#[test]
fn a_single_node_recovers_without_its_mark() {
    run(180, async {
        let cluster = cluster_of(1, 1).await;
        let filled = fill(&cluster, 1).await.remove(0);
        cluster.stop(1, SOON).await.unwrap();
        fs::remove_file(cluster.data_dir(1).join("acknowledged")).unwrap();
        let done = assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
        assert!(done.contains("may lack the newest messages"), "{done}");
        cluster.start_node(1).unwrap();
        cluster.wait_ready(1).await.unwrap();
        assert_eq!(
            read_whole(&cluster.api(1), &filled.channel).await,
            filled.messages
        );
    });
}

#[test]
fn recover_refuses_a_damaged_directory() {
    run(180, async {
        let cluster = cluster_of(1, 1).await;
        fill(&cluster, 1).await;
        cluster.stop(1, SOON).await.unwrap();
        // The largest table has the logs, and begins with the directory's.
        let table = largest_table(cluster.data_dir(1));
        let intact = fs::read(&table).unwrap();
        fs::write(&table, [&[!intact[0]], &intact[1..]].concat()).unwrap();
        assert_refused(
            &cluster,
            "recover",
            &["--yes"],
            table.file_name().unwrap().to_str().unwrap(),
        );
        fs::write(&table, intact).unwrap();
        assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
    });
}
