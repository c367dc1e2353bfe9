//! A cluster that is configured as for production: TLS, tokens with display names, default limits, and one agent.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use accord_jepsen::{Cluster, ClusterOptions};
use serde_json::json;
use tempfile::TempDir;

use super::Error;
use super::backend::{AUTH_KEYS, Application, Backend, new_secret};
use super::site::Site;
use crate::channels::usage::{Memory, cpu_time, metric};
use crate::http::Request;

pub struct Deployment {
    pub backend: Backend,
    cluster: Cluster,
    _application: Application,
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
        let (secrets, application) = (tempfile::tempdir()?, Application::start().await?);
        let (secret, tls) = (new_secret(), secrets.path().join("tls"));
        std::fs::write(secrets.path().join("token.secret"), &secret)?;
        let cluster = Cluster::prepare(ClusterOptions {
            binary: Some(binary.to_owned()),
            directory_prefix: format!("accord-run-{}-", std::process::id()),
            extra: sections(secrets.path()) + &application.sections(),
            environment: vec![application.variable()],
            trust: Some(tls.join("ca.pem")),
            anonymous_manage: false,
            ..ClusterOptions::new(nodes)
        })?;
        create_certificates(&cluster, &tls, &application)?;
        for node in cluster.ids() {
            cluster.start_node(node)?;
        }
        cluster.wait_all_ready().await?;
        let site = Site::of(&cluster, tls.join("ca.pem"));
        Ok(Self {
            backend: Backend::new(&application, site, secret.as_bytes())?,
            cluster,
            _application: application,
            _secrets: secrets,
        })
    }

    pub async fn usage(&self) -> Result<Vec<NodeUsage>, Error> {
        let mut nodes = Vec::new();
        for (node, line) in self.cluster.ids().into_iter().zip(&self.backend.lines) {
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
}

fn create_certificates(
    cluster: &Cluster,
    directory: &Path,
    application: &Application,
) -> Result<(), Error> {
    let output = Command::new(cluster.binary())
        .args(["cert", "new", "--config"])
        .arg(cluster.config_path(1))
        .arg("--out")
        .arg(directory)
        .envs([application.variable()])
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

fn sections(secrets: &Path) -> String {
    // A JSON string is also a TOML string.
    let [secret, cert, cert_key, ca] = [
        "token.secret",
        "tls/node-${ACCORD_NODE}.pem",
        "tls/node-${ACCORD_NODE}.key",
        "tls/ca.pem",
    ]
    .map(|name| json!(secrets.join(name).to_string_lossy()));
    format!(
        r#"
[auth]
anonymous = "none"
hmac_secret_file = {secret}
{AUTH_KEYS}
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
