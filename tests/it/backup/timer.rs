//! The script of the backup timer keeps working without an operator.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::process::Output;

use accord_jepsen::Cluster;
use tempfile::TempDir;
use tokio::process::Command;

use super::Backups;
use super::damage::{files, flip_part};
use crate::client_commands::{assert_ends, stdout};
use crate::membership::{join, list_only, machines, remove, settled};
use crate::support::{SOON, own_cluster, run};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/systemd/backup");

/// An installation whose `ACCORD_URLS` has only node 1.
struct Timer<'a> {
    cluster: &'a Cluster,
    backups: Backups,
    prefix: TempDir,
    state: TempDir,
    url: String,
}

impl Timer<'_> {
    fn install(cluster: &Cluster) -> Timer<'_> {
        let prefix = TempDir::new().unwrap();
        let program = cluster.binary().canonicalize().unwrap();
        for (source, name) in [
            (program, "bin/accord"),
            (SCRIPT.into(), "libexec/accord/backup"),
        ] {
            let link = prefix.path().join(name);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(source, link).unwrap();
        }
        Timer {
            cluster,
            backups: Backups::new(),
            prefix,
            state: TempDir::new().unwrap(),
            url: cluster.api_url(1),
        }
    }

    /// Runs the script with the configuration file of `node`.
    async fn fire(&self, node: u64) -> Output {
        let mut command = Command::new("/bin/sh");
        command
            .arg(self.prefix.path().join("libexec/accord/backup"))
            .env_clear()
            .env("ACCORD_URLS", &self.url)
            .env("ACCORD_CONFIG", self.cluster.config_path(node))
            .env("ACCORD_BACKUP_TARGET", self.backups.path())
            .env("ACCORD_BACKUP_KEEP", "3")
            .env("STATE_DIRECTORY", self.state.path());
        command.output().await.unwrap()
    }
}

#[test]
fn the_timer_reports_damage_once_and_replaces_the_chain() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let timer = Timer::install(&cluster);
        stdout(timer.fire(1).await);
        let part = flip_part(&timer.backups, 1);
        // A day passes.
        let mut state = fs::read_dir(&timer.state)
            .unwrap()
            .map(|it| it.unwrap().path());
        let stamp = state.find(|path| !path.ends_with("nodes")).unwrap();
        fs::rename(&stamp, stamp.with_file_name("verified-2020-01-01")).unwrap();

        let found = timer.fire(1).await;
        assert_ends(&found, 1, &part);
        assert!(String::from_utf8_lossy(&found.stdout).contains("Backup 3 (full)"));
        for _ in 0..2 {
            stdout(timer.fire(1).await);
        }
        assert_eq!(timer.backups.json(&cluster, "verify").await["backups"], 3);
        assert_eq!(fs::read_dir(&timer.state).unwrap().count(), 2);
    });
}

#[test]
fn the_timer_finds_a_node_that_joined_later() {
    run(180, async {
        let cluster = Cluster::prepare(machines(2, 1, 200)).unwrap();
        list_only(&cluster, 1, &[1]);
        cluster.start_node(1).unwrap();
        cluster.wait_ready(1).await.unwrap();
        let timer = Timer::install(&cluster);
        stdout(timer.fire(1).await);
        join(&cluster, 2).await;
        stdout(timer.fire(1).await);
        remove(&cluster.api(2), 1).await;
        settled(&cluster.api(2), &[2]).await;
        cluster
            .wait_ended(1, std::time::Instant::now(), SOON)
            .await
            .unwrap();
        stdout(timer.fire(1).await);

        let nodes = timer.state.path().join("nodes");
        fs::write(&nodes, "not ours").unwrap();
        assert_ends(&timer.fire(1).await, 3, "no node");
        assert_ends(&timer.fire(2).await, 0, "did not write this file");
        assert_eq!(fs::read_to_string(nodes).unwrap(), "not ours");
    });
}

#[test]
fn the_timer_prunes_after_an_incomplete_backup_and_fails() {
    let prefix = TempDir::new().unwrap();
    let (program, script) = ("bin/accord", "libexec/accord/backup");
    let [program, script] = [program, script].map(|name| prefix.path().join(name));
    for path in [&program, &script] {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
    }
    symlink(SCRIPT, &script).unwrap();
    // The real command would retry the channel for 30 seconds.
    let stub = "#!/bin/sh\necho $2\n[ $2 = prune ] || exit $STATUS\n";
    fs::write(&program, stub).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    for (status, commands) in [(3, "create\nprune\n"), (2, "create\n")] {
        let mut command = std::process::Command::new("/bin/sh");
        command.arg(&script).env_clear();
        command.env("STATUS", status.to_string());
        for name in ["CONFIG", "TOKEN", "BACKUP_TARGET", "BACKUP_KEEP"] {
            command.env(format!("ACCORD_{name}"), "unused");
        }
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(status));
        assert_eq!(output.stdout, commands.as_bytes());
    }
}

#[test]
fn root_writes_as_the_user_who_takes_the_backups() {
    const SERVICE: u32 = 4_242;
    if !rustix::process::geteuid().is_root() {
        return accord_jepsen::skip("only root can act as another user");
    }
    run(120, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        // The service owns the folder, and then only shares it.
        for (number, uid, mode) in [(1, SERVICE, 0o700), (2, 0, 0o770)] {
            chown(backups.path(), Some(uid), Some(SERVICE)).unwrap();
            fs::set_permissions(backups.path(), fs::Permissions::from_mode(mode)).unwrap();
            backups.create(&cluster).await;
            let part = flip_part(&backups, number);
            assert_ends(&backups.run(&cluster, "verify").await, 1, &part);
        }
        let top = fs::read_dir(backups.path())
            .unwrap()
            .map(|it| it.unwrap().path());
        assert_eq!(files(&backups).len(), 8);
        for path in top.chain(files(&backups)) {
            let metadata = path.metadata().unwrap();
            assert_eq!(
                (metadata.uid(), metadata.mode() & 0o077),
                (SERVICE, 0),
                "{path:?}"
            );
        }
    });
}
