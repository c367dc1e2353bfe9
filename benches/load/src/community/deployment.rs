//! A cluster that is configured as for production: TLS, tokens with display names, default limits, and one agent.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use accord_jepsen::{Cluster, ClusterOptions, Rng};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use ring::{digest, hmac};
use serde_json::json;
use tempfile::TempDir;

use super::Error;
use super::site::{Line, Person, Site};
use super::webhook::Webhook;
use crate::channels::usage::{Memory, cpu_time, metric};
use crate::http::Request;
use crate::tls::Trust;

/// Longer than any run, so that no client renews its token.
const TOKEN_LIFE: Duration = Duration::from_secs(86_400);
const WEBHOOK_SECRET_VARIABLE: &str = "COMMUNITY_WEBHOOK_SECRET";

pub struct Deployment {
    pub site: Site,
    /// A line to each node, with the API key of the application's backend.
    pub backend: Vec<Line>,
    cluster: Cluster,
    signing_key: hmac::Key,
    people: u32,
    _webhook: Webhook,
    _secrets: TempDir,
}

/// The resources that a node has used since its start.
#[derive(Debug, Clone, Copy)]
pub struct NodeUsage {
    pub cpu: Duration,
    pub fsyncs: f64,
    pub resident_bytes: u64,
}

impl Deployment {
    pub async fn start(binary: &Path, nodes: u64) -> Result<Self, Error> {
        let (secrets, webhook) = (tempfile::tempdir()?, Webhook::start().await?);
        let mut rng = Rng::fresh();
        let [secret, key, webhook_secret] = [(); 3].map(|()| HEXLOWER.encode(&rng.bytes(24)));
        let (key, tls) = (format!("acc_{key}"), secrets.path().join("tls"));
        std::fs::write(secrets.path().join("token.secret"), &secret)?;
        let cluster = Cluster::prepare(ClusterOptions {
            binary: Some(binary.to_owned()),
            directory_prefix: format!("accord-run-{}-", std::process::id()),
            extra: sections(secrets.path(), &key, &webhook),
            environment: vec![(WEBHOOK_SECRET_VARIABLE.to_owned(), webhook_secret.clone())],
            trust: Some(tls.join("ca.pem")),
            anonymous_manage: false,
            ..ClusterOptions::new(nodes)
        })?;
        create_certificates(&cluster, &tls, &webhook_secret)?;
        for node in cluster.ids() {
            cluster.start_node(node)?;
        }
        cluster.wait_all_ready().await?;
        let site = Site {
            nodes: cluster
                .ids()
                .into_iter()
                .map(|node| cluster.api_addr(node))
                .collect(),
            ca_file: tls.join("ca.pem"),
        };
        let backend = Person {
            number: 0,
            name: "backend".to_owned(),
            token: key,
            channels: Vec::new(),
        };
        let trust = Trust::read(&site.ca_file)?;
        Ok(Self {
            backend: site
                .nodes
                .iter()
                .map(|node| Line::new(&backend, *node, &trust))
                .collect(),
            site,
            cluster,
            signing_key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
            people: 0,
            _webhook: webhook,
            _secrets: secrets,
        })
    }

    /// Returns a new user without channels.
    pub fn new_person(&mut self) -> Person {
        self.people += 1;
        let name = format!("user-{}", self.people);
        Person {
            number: self.people,
            token: self.token(&name),
            name,
            channels: Vec::new(),
        }
    }

    pub async fn usage(&self) -> Result<Vec<NodeUsage>, Error> {
        let mut nodes = Vec::new();
        for (node, line) in self.cluster.ids().into_iter().zip(&self.backend) {
            let pid = self
                .cluster
                .pid(node)
                .filter(|_| self.cluster.is_running(node));
            let pid = pid.ok_or_else(|| format!("node {node} has ended"))?;
            let metrics = line.request(&Request::get("/metrics".to_owned())).await?;
            let fsyncs = metric(
                &String::from_utf8(metrics.body)?,
                "accord_storage_fsyncs_total",
            );
            nodes.push(NodeUsage {
                cpu: cpu_time(pid)?,
                fsyncs: fsyncs.ok_or("the node reports no fsyncs")?,
                resident_bytes: Memory::of(pid)?.resident_bytes,
            });
        }
        Ok(nodes)
    }

    fn token(&self, name: &str) -> String {
        #[expect(
            clippy::disallowed_methods,
            reason = "a token's times are wall-clock times"
        )]
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let claims = json!({
            "sub": name,
            "name": format!("Name of {name}"),
            "iat": now.as_secs(),
            "exp": (now + TOKEN_LIFE).as_secs(),
        });
        let parts = [json!({ "alg": "HS256", "typ": "JWT" }), claims];
        let signed = parts
            .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
            .join(".");
        let signature = hmac::sign(&self.signing_key, signed.as_bytes());
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }
}

fn create_certificates(
    cluster: &Cluster,
    directory: &Path,
    webhook_secret: &str,
) -> Result<(), Error> {
    let output = Command::new(cluster.binary())
        .args(["cert", "new", "--config"])
        .arg(cluster.config_path(1))
        .arg("--out")
        .arg(directory)
        .env(WEBHOOK_SECRET_VARIABLE, webhook_secret)
        .output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!(
            "accord cert new: {}",
            String::from_utf8_lossy(&output.stderr)
        )
        .into()),
    }
}

fn sections(secrets: &Path, key: &str, webhook: &Webhook) -> String {
    // A JSON string is also a TOML string.
    let [secret, cert, cert_key, ca] = [
        "token.secret",
        "tls/node-${ACCORD_NODE}.pem",
        "tls/node-${ACCORD_NODE}.key",
        "tls/ca.pem",
    ]
    .map(|name| json!(secrets.join(name).to_string_lossy()));
    let key_hash = HEXLOWER.encode(digest::digest(&digest::SHA256, key.as_bytes()).as_ref());
    let webhook = webhook.address;
    format!(
        r#"
[auth]
anonymous = "none"
authenticated = "write"
writers_create = true
name_claim = "name"
hmac_secret_file = {secret}

[[api_key]]
name = "backend"
sha256 = "{key_hash}"
allow = ["read", "write", "manage", "impersonate"]

[[agent]]
name = "ask"
kind = "webhook"
url = "http://{webhook}/"
secret_env = "{WEBHOOK_SECRET_VARIABLE}"

[tls]
cert_file = {cert}
key_file = {cert_key}

[tls.peer]
cert_file = {cert}
key_file = {cert_key}
ca_file = {ca}
"#
    )
}
