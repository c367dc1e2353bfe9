//! A log that cannot be written costs lines, and nothing else: the node takes part in everything as before, and ends
//! when it is asked to.

use std::fs::File;
use std::path::Path;

use accord_jepsen::{Cluster, ClusterOptions, NodePlace};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};

use crate::support::{SOON, options, run, started};

/// A cluster whose first node logs to `log`, which may be a device or a named pipe, and has much to say.
async fn logging_to(log: &Path) -> Cluster {
    let redirected = ["sh", "-c", r#"exec "$@" 2>"$LOG""#, "sh"];
    let environment = [
        ("LOG", log.to_str().unwrap()),
        ("ACCORD_LOG", "debug,openraft=debug"),
    ];
    let first = NodePlace {
        prefix: redirected.map(str::to_owned).into(),
        environment: environment
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        ..NodePlace::default()
    };
    started(ClusterOptions {
        places: vec![first],
        ..options(3)
    })
    .await
}

/// A named pipe and its reader.
fn pipe(path: &Path) -> File {
    mknodat(CWD, path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    // A process that opens only one end waits for the other. A node that inherits this one would be a reader, too.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let reader = open(path, flags, Mode::empty()).unwrap();
    rustix::fs::fcntl_setfl(&reader, OFlags::empty()).unwrap();
    reader.into()
}

/// Restarts the others one after the other, as an upgrade does, and sees to it that all is as before.
async fn goes_on(cluster: &Cluster) {
    let channel = cluster.api(2).new_channel().await.unwrap();
    for other in [2, 3] {
        cluster.restart(other).await.unwrap();
    }
    cluster.wait_all_ready().await.unwrap();
    for api in cluster.apis(&cluster.ids()) {
        api.post(&channel, "ann", "hello").await.unwrap();
    }
}

async fn lost(cluster: &Cluster) -> f64 {
    let lost = cluster.api(1).metric("accord_log_lines_lost_total").await;
    lost.unwrap()
}

async fn stops(cluster: &Cluster) {
    let stopped = cluster.stop(1, SOON).await.unwrap();
    assert!(stopped.status.success(), "{stopped:?}");
}

#[test]
fn a_node_goes_on_while_the_disk_of_its_log_is_full() {
    run(120, async {
        let cluster = logging_to(Path::new("/dev/full")).await;
        goes_on(&cluster).await;
        assert!(lost(&cluster).await > 0.0);
        stops(&cluster).await;
    });
}

#[test]
fn a_node_goes_on_when_the_reader_of_its_log_has_gone() {
    run(120, async {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let reader = pipe(&log);
        let cluster = logging_to(&log).await;
        drop(reader);
        goes_on(&cluster).await;
        assert!(lost(&cluster).await > 0.0);
        stops(&cluster).await;
    });
}
