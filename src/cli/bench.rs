//! Runs `accord bench`, which the crate `accord-load` implements, on the local cluster of `accord dev`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

use accord_load::bench;
use accord_load::bench::product::LocalNodes;
use accord_load::bench::product::NodeEvent;
use accord_load::bench::product::Product;
use tokio::sync::mpsc;

use super::dev;
use super::dev::Event;
use super::dev::child::Child;
use super::dev::layout;
use super::dev::layout::Layout;
use crate::config::path;

/// Appended to the cluster file for `--tls`.
const TLS_SECTIONS: &str = r#"
[tls]
cert_file = "${ACCORD_CONFIG_DIR}/tls/node-${ACCORD_NODE}.pem"
key_file = "${ACCORD_CONFIG_DIR}/tls/node-${ACCORD_NODE}.key"

[tls.peer]
cert_file = "${ACCORD_CONFIG_DIR}/tls/node-${ACCORD_NODE}.pem"
key_file = "${ACCORD_CONFIG_DIR}/tls/node-${ACCORD_NODE}.key"
ca_file = "${ACCORD_CONFIG_DIR}/tls/ca.pem"
"#;

// Parses paths in the same way as every other command.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(mut_arg("data_dir", |arg| arg.value_parser(path::parser())))]
#[command(mut_arg("json", |arg| arg.value_parser(path::parser())))]
pub struct Options {
    #[command(flatten)]
    load: bench::Options,
}

pub async fn run(options: Options) -> Result<(), bench::BenchError> {
    bench::run(options.load, &ThisProgram).await
}

struct ThisProgram;

impl Product for ThisProgram {
    fn version(&self) -> &'static str {
        env!("ACCORD_VERSION")
    }

    fn prepare(
        &self,
        dir: &Path,
        nodes: u16,
        first_port: u16,
        events: mpsc::Sender<(u64, NodeEvent)>,
    ) -> Result<Box<dyn LocalNodes>, Box<dyn Error>> {
        let layout = layout::prepare(&dev::Options {
            data_dir: dir.to_owned(),
            nodes: Some(nodes),
            api_port: Some(first_port),
            peer_port: Some(first_port + nodes),
        })?;
        let (sender, receiver) = mpsc::channel(events.max_capacity());
        accord_raft::spawn(forward(receiver, events));
        Ok(Box::new(Children {
            layout,
            started: BTreeMap::new(),
            events: sender,
        }))
    }
}

struct Children {
    layout: Layout,
    started: BTreeMap<usize, Child>,
    events: mpsc::Sender<Event>,
}

impl LocalNodes for Children {
    fn addresses(&self) -> Vec<String> {
        let nodes = self.layout.config.nodes.iter();
        nodes.map(|node| node.api.clone()).collect()
    }

    fn pids(&self) -> Vec<u32> {
        self.started.values().map(Child::pid).collect()
    }

    fn use_tls(&self) -> io::Result<PathBuf> {
        let (file, out) = (&self.layout.path, self.layout.dir.join("tls"));
        let made = Command::new(std::env::current_exe()?)
            .args(["cert", "new", "--config"])
            .arg(file)
            .arg("--out")
            .arg(&out)
            .output()?;
        if !made.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&made.stderr).trim(),
            ));
        }
        fs::write(file, fs::read_to_string(file)? + TLS_SECTIONS)?;
        Ok(out.join("ca.pem"))
    }

    fn start(&mut self, index: usize) -> io::Result<()> {
        let node = &self.layout.config.nodes[index];
        let child = Child::start(&self.layout.path, node, self.events.clone())?;
        self.started.insert(index, child);
        Ok(())
    }

    fn terminate(&self) {
        self.started.values().for_each(Child::terminate);
    }
}

async fn forward(mut from: mpsc::Receiver<Event>, to: mpsc::Sender<(u64, NodeEvent)>) {
    while let Some(event) = from.recv().await {
        let event = match event {
            Event::Line { node, text } => (node, NodeEvent::Logged(text)),
            Event::Ready { node } => (node, NodeEvent::Ready),
            Event::Ended { node, .. } => (node, NodeEvent::Ended),
            Event::Key(_) => continue,
        };
        if to.send(event).await.is_err() {
            return;
        }
    }
}
