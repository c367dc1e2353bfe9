//! Tokens, rights, limits and TLS, as clients and operators meet them.

mod agents;
mod authors;
mod bans;
mod browser;
mod certificates;
mod costs;
mod http2;
mod limits;
mod multiplex;
mod origins;
mod outbound;
mod people;
mod private;
mod provider;
mod quotas;
mod relays;
mod reloads;
mod restrictions;
mod rights;
mod subscriptions;
mod tls;
mod tokens;

use std::ffi::OsStr;
use std::fs;
use std::process::Command;

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, Response, Socket, wait_until};
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::UnixTime;

use crate::support::{SOON, options, started};

const JSON: (&str, &str) = ("content-type", "application/json");
const RICH: (&str, &str) = ("sec-websocket-protocol", "accord.v1");
const NO_RATES: &str = "[rates]\nenabled = false\n";

/// A cluster that asks for tokens, with a backend that may do everything, and a channel.
struct Guarded {
    cluster: Cluster,
    key: String,
    admin: Api,
    channel: ChannelRef,
}

impl Guarded {
    /// `more` goes on inside `[auth]`.
    async fn start(nodes: u64, more: &str) -> Guarded {
        Guarded::start_as(options(nodes), more).await
    }

    async fn start_as(options: ClusterOptions, more: &str) -> Guarded {
        let made = accord([
            "key",
            "new",
            "--name",
            "admin",
            "--allow",
            "manage,impersonate",
        ]);
        let (key, section) = made.split_once('\n').unwrap();
        let extra = format!(
            "{section}\n[audit]\nfile = '$ACCORD_CONFIG_DIR/audit-$ACCORD_NODE'\n\
             [auth]\nhmac_secret_file = '$ACCORD_CONFIG_DIR/secret'\n{more}"
        );
        let cluster = Cluster::prepare(ClusterOptions { extra, ..options }).unwrap();
        command(&cluster, "token --user first");
        start(&cluster).await;
        let admin = cluster.api(1).with_token(Some(key));
        let channel = admin.new_channel().await.unwrap();
        Guarded {
            cluster,
            key: key.to_owned(),
            admin,
            channel,
        }
    }

    /// Of a name, which flags of `accord token` may follow.
    fn token(&self, user: &str) -> String {
        command(&self.cluster, &format!("token --user {user}"))
    }

    fn user(&self, node: u64, user: &str) -> Api {
        self.cluster.api(node).with_token(Some(&self.token(user)))
    }

    /// A rich socket that has had its hello.
    async fn socket(&self, api: &Api) -> Socket {
        let mut socket = api
            .connect_raw(&self.channel.connect(), &[RICH])
            .await
            .unwrap();
        socket.frame().await.unwrap();
        socket
    }

    /// Changes a rule; an outcome that is not known is no answer.
    async fn rule(&self, method: &str, path: &str, allow: &[&str]) {
        let body = json!({ "allow": allow }).to_string();
        let changed = wait_until(path, SOON, || async {
            let answer = self
                .admin
                .send(method, path, &[JSON], body.clone())
                .await
                .unwrap();
            (answer.status == 204).then_some(()).ok_or(answer.text())
        });
        changed.await.unwrap();
    }

    fn audit(&self) -> String {
        fs::read_to_string(self.cluster.directory().join("audit-1")).unwrap()
    }

    /// The first line of node 1's audit log with this text.
    async fn audited(&self, text: &str) -> Value {
        let line = wait_until(text, SOON, || async {
            let audit = self.audit();
            let line = audit.lines().find(|line| line.contains(text));
            line.and_then(|line| serde_json::from_str(line).ok())
                .ok_or(audit)
        });
        line.await.unwrap()
    }
}

/// Starts a node with exactly these sections.
async fn node_with(sections: &str) -> Cluster {
    started(ClusterOptions {
        extra: sections.to_owned(),
        anonymous_manage: false,
        ..options(1)
    })
    .await
}

fn accord(arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> String {
    let output = Command::new(options(1).binary.unwrap())
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout)
        .unwrap()
        .trim_end()
        .to_owned()
}

fn command(cluster: &Cluster, words: &str) -> String {
    accord(
        words
            .split(' ')
            .chain(["--config", cluster.config_path(1).to_str().unwrap()]),
    )
}

/// Answers with the sections for `cluster.toml`.
fn certify(cluster: &Cluster, folder: &str, days: u32) -> String {
    let out = cluster.directory().join(folder);
    let [out, config] = [&out, cluster.config_path(1)].map(|path| path.to_str().unwrap());
    accord([
        "cert",
        "new",
        "--days",
        &days.to_string(),
        "--out",
        out,
        "--config",
        config,
    ])
}

async fn start(cluster: &Cluster) {
    for node in cluster.ids() {
        cluster.start_node(node).unwrap();
    }
    cluster.wait_all_ready().await.unwrap();
}

/// Posts without naming a user.
async fn say(api: &Api, channel: &ChannelRef, headers: &[(&str, &str)]) -> Response {
    api.post_json(&channel.messages(), &json!({ "message": "hello" }), headers)
        .await
        .unwrap()
}

async fn wait_logged(cluster: &Cluster, text: &str) {
    let logged = wait_until(text, SOON, || async {
        let log = cluster.log(1);
        log.contains(text).then_some(()).ok_or(log)
    });
    logged.await.unwrap();
}

async fn close_code(mut socket: Socket) -> u16 {
    socket.until_closed().await.unwrap().code.unwrap()
}

fn now() -> u64 {
    UnixTime::now().as_secs()
}
