//! SIGHUP: a node reopens its logs and keeps serving, and `accord dev` stops only when its terminal is closed.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use accord_jepsen::{Api, Cluster, ClusterOptions, Http, NodePlace, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::support::{SOON, options, run, started};

fn hang_up(pid: u32) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::HUP).unwrap();
}

async fn wait_for(file: &Path, text: &str) -> String {
    let found = wait_until(text, SOON, || async {
        let content = fs::read_to_string(file).unwrap_or_default();
        match content.contains(text) {
            true => Ok(content),
            false => Err(content),
        }
    });
    found.await.unwrap()
}

#[test]
fn a_node_reopens_rotated_logs_and_keeps_its_sockets() {
    run(120, async {
        let folder = tempfile::tempdir().unwrap();
        let [log, audit, rotated] = ["log", "audit", "log.1"].map(|name| folder.path().join(name));
        let redirected = ["sh", "-c", r#"exec "$@" >"$LOG" 2>&1"#, "sh"];
        let cluster = started(ClusterOptions {
            places: vec![NodePlace {
                prefix: redirected.map(str::to_owned).into(),
                environment: vec![("LOG".to_owned(), log.to_str().unwrap().to_owned())],
                ..NodePlace::default()
            }],
            extra: format!("[audit]\nfile = '{}'\n", audit.display()),
            secure: true,
            ..options(1)
        })
        .await;
        let (api, pid) = (cluster.api(1), cluster.pid(1).unwrap());
        let channel = api.new_channel().await.unwrap();
        let mut socket = api.connect(&channel, "ada").await.unwrap();
        wait_for(&audit, &channel.channel).await;

        // A path that cannot be opened leaves the old file in use.
        fs::rename(&log, &rotated).unwrap();
        fs::create_dir(&log).unwrap();
        hang_up(pid);
        wait_for(&rotated, "cannot reopen the log file").await;

        fs::remove_dir(&log).unwrap();
        fs::rename(&audit, folder.path().join("audit.1")).unwrap();
        hang_up(pid);
        wait_for(&log, "SIGHUP").await;
        let server = api.create_server("after the rotation").await.unwrap();
        wait_for(&audit, &server.id).await;
        api.post(&channel, "bea", "still here").await.unwrap();
        assert_eq!(socket.message().await.unwrap().message, "still here");
        assert!(cluster.stop(1, SOON).await.unwrap().status.success());
        wait_for(&log, "stopped").await;
    });
}

#[test]
fn a_local_cluster_survives_the_signal_and_stops_with_its_terminal() {
    run(120, async {
        let free = Cluster::prepare(options(1)).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let file = |name| folder.path().join(name);
        // Only standard input and error are the terminal, so that the output can be read after it is closed.
        let line = format!(
            r#"echo $$ >pid; exec "$ACCORD" dev --data-dir data --nodes 1 --api-port {} --peer-port {} >output"#,
            free.api_addr(1).port(),
            free.peer_addr(1).port()
        );
        let mut terminal = Command::new("script")
            .args(["--quiet", "--command", &line, "/dev/null"])
            .env("ACCORD", fs::canonicalize(free.binary()).unwrap())
            .env("SHELL", "/bin/sh")
            .current_dir(folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("script(1) of util-linux provides the terminal");
        wait_for(&file("output"), "node 1 is ready").await;

        hang_up(wait_for(&file("pid"), "\n").await.trim().parse().unwrap());
        let api = Api::new(Http::new(), 1, free.api_addr(1));
        api.new_channel().await.unwrap();
        let output = fs::read_to_string(file("output")).unwrap();
        assert!(!output.contains("stopping"), "{output}");

        terminal.kill().await.unwrap();
        wait_for(&file("output"), "node 1 is down (exit status: 0)").await;
    });
}
