//! `accord dev`: its nodes are its own, its ports are free, and its folder can be moved.

use std::process::{Child, Command, Stdio};

use accord_jepsen::{Api, Cluster, Http, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempDir};

use crate::support::{SOON, assert_problem, options, own_cluster, run};
use crate::writer::read_whole;

/// A supervisor and what it says; its nodes end with it.
struct Dev {
    supervisor: Child,
    output: NamedTempFile,
}

impl Dev {
    /// Its folder is given as people do, who forget that a shell reads no `~` behind a `=`.
    fn start(home: &TempDir, folder: &str, arguments: &[String]) -> Dev {
        let output = NamedTempFile::new().unwrap();
        let supervisor = Command::new(options(1).binary.unwrap())
            .args(["dev", &format!("--data-dir=~/{folder}")])
            .args(arguments)
            .env("HOME", home.path())
            .stdin(Stdio::null())
            .stdout(output.reopen().unwrap())
            .stderr(output.as_file().try_clone().unwrap())
            .spawn()
            .unwrap();
        Dev { supervisor, output }
    }

    fn said(&self) -> String {
        std::fs::read_to_string(self.output.path()).unwrap()
    }

    async fn wait_for(&self, text: &str) {
        let said = wait_until(text, SOON, || async {
            let said = self.said();
            if said.contains(text) {
                Ok(())
            } else {
                Err(said)
            }
        });
        said.await.unwrap();
    }

    /// Asks it to stop, unless it has ended, and says whether it was content.
    fn stop(&mut self) -> bool {
        if let Ok(None) = self.supervisor.try_wait() {
            kill_process(Pid::from_child(&self.supervisor), Signal::TERM).unwrap();
        }
        self.supervisor.wait().unwrap().success()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Arguments for one node on free ports, and its client.
fn one_node() -> (Vec<String>, Api) {
    let free = Cluster::prepare(options(1)).unwrap();
    // Added nodes take the following ports, which no other test may get.
    for _ in 0..8 {
        accord_jepsen::free_port().unwrap();
    }
    let arguments = vec![
        "--nodes=1".to_owned(),
        format!("--api-port={}", free.api_addr(1).port()),
        format!("--peer-port={}", free.peer_addr(1).port()),
    ];
    (arguments, Api::new(Http::new(), 1, free.api_addr(1)))
}

const READY: &str = "accord | node 1 is ready";

#[test]
fn a_busy_port_is_named_before_anything_starts() {
    run(120, async {
        let home = tempfile::tempdir().unwrap();
        let (arguments, _) = one_node();
        let first = Dev::start(&home, "first", &arguments);
        first.wait_for(READY).await;
        // Another folder: the ports are in the way. The same: it is the folder, whatever the ports.
        for (name, says) in [("second", "--api-port"), ("first", "--data-dir")] {
            let second = Dev::start(&home, name, &arguments);
            second.wait_for(says).await;
            assert!(!second.said().contains("starting"), "{}", second.said());
        }
        assert!(!home.path().join("second/node-1").exists());
    });
}

/// Another program that answers at a node's address is not asked whether the node is ready.
#[test]
fn a_node_speaks_for_itself() {
    run(120, async {
        let other = own_cluster(1).await;
        let free = Cluster::prepare(options(2)).unwrap();
        let home = tempfile::tempdir().unwrap();
        let node = |id: u64| {
            let (api, listen, peer) = (other.api_addr(1), free.api_addr(id), free.peer_addr(id));
            format!(
                "[[node]]\nid = {id}\napi = \"{api}\"\napi_listen = \"{listen}\"\npeer = \"{peer}\"\n\
                 data_dir = \"${{ACCORD_CONFIG_DIR}}/node-{id}\"\n"
            )
        };
        let text = node(1) + &node(2);
        std::fs::write(home.path().join("cluster.toml"), text).unwrap();
        // It cannot start, and without it the first one has no majority.
        std::fs::write(home.path().join("node-2"), "no directory").unwrap();
        let mut dev = Dev::start(&home, "", &[]);
        dev.wait_for("node 2 exited unexpectedly").await;
        dev.wait_for("waiting").await;
        dev.stop();
        assert!(!dev.said().contains("is ready"), "{}", dev.said());
    });
}

#[test]
fn only_the_clusters_own_page_kills_and_starts_nodes() {
    run(180, async {
        let free = Cluster::prepare(options(2)).unwrap();
        let home = tempfile::tempdir().unwrap();
        let node = |id: u64| {
            let (api, peer) = (free.api_addr(id), free.peer_addr(id));
            format!("[[node]]\nid = {id}\napi = '{api}'\npeer = '{peer}'\ndata_dir = '~/{id}'\n")
        };
        let text = node(1) + &node(2) + "[auth]\nanonymous = 'write'\nallowed_origins = ['*']\n";
        std::fs::write(home.path().join("cluster.toml"), text).unwrap();
        let dev = Dev::start(&home, "", &[]);
        dev.wait_for(&format!("Open http://{}/ ", free.api_addr(1)))
            .await;
        let api = Api::new(Http::new(), 1, free.api_addr(1));
        let press = async |button: &str, headers: &[(&str, &str)]| {
            let path = format!("/api/dev/nodes/{button}");
            api.send("POST", &path, headers, "").await.unwrap()
        };

        let (foreign, rebound) = (
            ("origin", "http://elsewhere.test"),
            ("host", "elsewhere.test"),
        );
        assert_problem(&press("2/kill", &[foreign]).await, 403);
        assert_problem(&press("2/kill", &[foreign, rebound]).await, 403);
        assert_problem(&press("7/kill", &[]).await, 400);
        let settings = api.send("GET", "/api/web", &[rebound], "").await.unwrap();
        assert!(!settings.text().contains("127.0.0.1"));

        let page = format!("http://localhost:{}", free.api_addr(2).port());
        assert_eq!(press("2/kill", &[("origin", &page)]).await.status, 202);
        dev.wait_for("node 2 is down").await;
        // The node refuses once it has seen the other one die; until then the supervisor does.
        if press("1/kill", &[]).await.status != 403 {
            dev.wait_for("node 1 stays up").await;
        }
        assert_eq!(press("2/start", &[]).await.status, 202);
        dev.wait_for("starting node 2").await;
        assert!(!dev.said().contains("killing node 1"));
    });
}

#[test]
fn a_moved_folder_keeps_its_data() {
    run(180, async {
        let home = tempfile::tempdir().unwrap();
        let (arguments, api) = one_node();
        let folder = |name: &str| home.path().join(name);
        let mut dev = Dev::start(&home, "1", &arguments);
        dev.wait_for(READY).await;
        let server = api.create_server("kept").await.unwrap();
        assert!(dev.stop());

        std::fs::rename(folder("1"), folder("2")).unwrap();
        let mut dev = Dev::start(&home, "2", &[]);
        dev.wait_for(READY).await;
        assert_eq!(api.servers().await.unwrap(), std::slice::from_ref(&server));
        assert!(dev.stop());

        // A file that holds absolute paths, as those of older versions do.
        let file = folder("2").join("cluster.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        let absolute = text.replace("${ACCORD_CONFIG_DIR}", folder("2").to_str().unwrap());
        assert_ne!(text, absolute);
        std::fs::write(&file, absolute).unwrap();
        std::fs::rename(folder("2"), folder("3")).unwrap();
        let dev = Dev::start(&home, "3", &[]);
        dev.wait_for(READY).await;
        assert_eq!(api.servers().await.unwrap(), [server]);
        assert!(!folder("2").exists());
    });
}

#[test]
fn added_and_removed_nodes_are_remembered() {
    run(180, async {
        let home = tempfile::tempdir().unwrap();
        let (arguments, first) = one_node();
        let mut dev = Dev::start(&home, "", &arguments);
        dev.wait_for(READY).await;
        let channel = first.new_channel().await.unwrap();
        first.post(&channel, "ada", "kept").await.unwrap();
        let press = async |api: &Api, method: &str, path: &str| {
            let path = format!("/api/dev/nodes{path}");
            api.send(method, &path, &[], "").await.unwrap()
        };
        let refusal = assert_problem(&press(&first, "DELETE", "/1").await, 409);
        assert!(refusal.detail.contains("0 would be left"), "{refusal:?}");
        let foreign = [("origin", "http://localhost:1")];
        let foreign = first.send("POST", "/api/dev/nodes", &foreign, "").await;
        assert_problem(&foreign.unwrap(), 403);

        for node in [2, 3] {
            assert_eq!(press(&first, "POST", "").await.status, 201);
            dev.wait_for(&format!("moving replicas to node {node}"))
                .await;
        }
        let said = dev.said();
        let address = said.split("node 3 is ready at http://").nth(1).unwrap();
        let third = Api::new(
            Http::new(),
            3,
            address.lines().next().unwrap().parse().unwrap(),
        );
        assert_eq!(press(&third, "DELETE", "/1").await.status, 202);
        dev.wait_for("node 1 was removed; its data is deleted")
            .await;
        assert!(!home.path().join("node-1").exists());
        assert!(dev.stop());

        let dev = Dev::start(&home, "", &[]);
        dev.wait_for("The cluster is ready").await;
        assert!(dev.said().contains("starting 2 nodes"), "{}", dev.said());
        assert_eq!(read_whole(&third, &channel).await.len(), 1);
    });
}
