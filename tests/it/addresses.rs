//! Where a node listens, and where others find it, are two things.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use accord_jepsen::{Cluster, ClusterOptions, NodePlace, wait_until};
use tempfile::TempDir;

use crate::support::{SOON, options, run, started};

#[test]
fn a_node_is_found_behind_an_address_that_it_does_not_have() {
    run(60, async {
        let free = Cluster::prepare(options(1)).unwrap();
        let listen = [
            ("ACCORD_API", "chat.example:443".to_owned()),
            ("ACCORD_API_LISTEN", free.api_addr(1).to_string()),
            ("ACCORD_PEER", "chat.example:444".to_owned()),
            ("ACCORD_PEER_LISTEN", free.peer_addr(1).to_string()),
        ];
        let cluster = started(ClusterOptions {
            places: vec![NodePlace {
                api: Some(free.api_addr(1)),
                peer: Some(free.peer_addr(1)),
                ..NodePlace::default()
            }],
            environment: listen.map(|(name, value)| (name.to_owned(), value)).into(),
            ..options(1)
        })
        .await;
        let view = cluster.api(1).cluster().await.unwrap();
        assert_eq!(view.nodes[0].api, "chat.example:443");
    });
}

#[test]
fn a_refusal_names_the_key_that_helps() {
    run(60, async {
        // An address for examples, which no machine has, and a name that nobody can have.
        for address in ["192.0.2.1:8081", "a..b:8081"] {
            for (variable, key) in [("ACCORD_API", "api"), ("ACCORD_PEER", "peer")] {
                let cluster = Cluster::launch(ClusterOptions {
                    environment: vec![(variable.to_owned(), address.to_owned())],
                    ..options(1)
                })
                .unwrap();
                let ended = cluster.wait_ended(1, Instant::now(), SOON).await.unwrap();
                assert!(!ended.status.success());
                let log = cluster.log(1);
                assert!(log.contains(&format!("{key} = \"{address}\"")), "{log}");
                assert!(
                    log.contains(&format!("{key}_listen = \"0.0.0.0:8081\"")),
                    "{log}"
                );
            }
        }
    });
}

/// Three machines get the same file. As on Debian, each takes its own name for a loopback address.
#[test]
fn nodes_on_three_machines_find_each_other_by_name() {
    if !rustix::process::geteuid().is_root() {
        return accord_jepsen::skip("only root can make networks");
    }
    run(120, async {
        let machines = Machines::new();
        let mut text = String::new();
        for id in 1..=3 {
            let api = if id == 3 { "chat3" } else { "0.0.0.0" };
            let data_dir = machines.directory.path().join(format!("node-{id}"));
            text += &format!(
                "[[node]]\nid = {id}\napi = \"{api}:8081\"\npeer = \"chat{id}:9081\"\n\
                 data_dir = \"{}\"\n",
                data_dir.display()
            );
        }
        std::fs::write(machines.directory.path().join("cluster.toml"), text).unwrap();
        let _nodes = [1, 2, 3].map(|id| machines.start_node(id));
        for id in 1..=3 {
            let ready = wait_until("a node that is ready", SOON, || async {
                let log = machines.log(id);
                if log.contains(" ready ") {
                    Ok(())
                } else {
                    Err(log)
                }
            });
            ready.await.unwrap();
        }
        assert!(machines.answers(2, "198.18.7.1:8081"));
        // A proxy on the machine may be all that is to get in, so that one is reported and not opened.
        assert!(!machines.answers(2, "198.18.7.3:8081"));
        let log = machines.log(3);
        assert!(log.contains("api_listen = \"0.0.0.0:8081\""), "{log}");
    });
}

/// Network namespaces around a switch, each with its own list of hosts.
struct Machines {
    stem: String,
    directory: TempDir,
}

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Machines {
    fn new() -> Machines {
        let machines = Machines {
            // As the fault tests call theirs, who remove those of processes that were killed.
            stem: format!("aw{}xaddresses", std::process::id()),
            directory: tempfile::tempdir().unwrap(),
        };
        let stem = &machines.stem;
        let mut script = format!(
            "ip netns add {stem}\nip -n {stem} link add switch type bridge\nip -n {stem} link set switch up\n"
        );
        for id in 1..=3 {
            let machine = format!("{stem}{id}");
            script += &format!(
                "ip netns add {machine}\n\
                 ip -n {stem} link add port{id} type veth peer name eth0 netns {machine}\n\
                 ip -n {stem} link set port{id} master switch up\n\
                 ip -n {machine} address add 198.18.7.{id}/24 dev eth0\n\
                 ip -n {machine} link set eth0 up\n\
                 ip -n {machine} link set lo up\n"
            );
            let host = |other| match other == id {
                true => format!("127.0.1.1 chat{other}\n"),
                false => format!("198.18.7.{other} chat{other}\n"),
            };
            let hosts: String = (1..=3).map(host).collect();
            std::fs::write(machines.directory.path().join(format!("hosts-{id}")), hosts).unwrap();
        }
        let made = Command::new("sh").args(["-ec", &script]).output().unwrap();
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        machines
    }

    /// What follows is run there, in place of this command.
    fn command(&self, id: u64) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}{id}", self.stem))
            .args(["unshare", "--mount", "sh", "-c"])
            .arg("mount --bind \"$0\" /etc/hosts && exec \"$@\"")
            .arg(self.directory.path().join(format!("hosts-{id}")))
            .stdin(Stdio::null());
        command
    }

    fn start_node(&self, id: u64) -> Node {
        let log = File::create(self.directory.path().join(format!("log-{id}"))).unwrap();
        let mut command = self.command(id);
        command
            .arg(options(1).binary.unwrap())
            .args(["serve", "--node", &id.to_string(), "--config"])
            .arg(self.directory.path().join("cluster.toml"))
            .stderr(log);
        Node(command.spawn().unwrap())
    }

    fn log(&self, id: u64) -> String {
        std::fs::read_to_string(self.directory.path().join(format!("log-{id}"))).unwrap()
    }

    /// Whether a process listens at the address, as seen from a machine.
    fn answers(&self, id: u64, address: &str) -> bool {
        let mut command = self.command(id);
        let open = format!("exec 3<>/dev/tcp/{}", address.replace(':', "/"));
        command.args(["bash", "-c", &open]).stderr(Stdio::null());
        command.status().unwrap().success()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for name in ["", "1", "2", "3"] {
            let name = format!("{}{name}", self.stem);
            let removed = Command::new("ip").args(["netns", "del", &name]).status();
            if !removed.is_ok_and(|status| status.success()) {
                eprintln!("a network namespace stays: {name}");
            }
        }
    }
}
