//! The cluster that is measured: one that runs already, or one of our own, on free ports, whose data
//! is gone afterwards.

use std::collections::VecDeque;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Pid;
use rustix::process::Signal;
use rustix::process::kill_process;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::timeout_at;

use super::BenchError;
use super::plan::Channel;
use super::product::LocalNodes;
use super::product::NodeEvent;
use super::product::Product;
use super::progress::note;
use super::workload::Crew;
use crate::http::Client;
use crate::http::Failure;
use crate::http::REQUEST_TIMEOUT;
use crate::tls::Trust;

const NODES: u16 = 3;
/// How long nodes may take to be ready, and to stop.
const READY_MAX: Duration = Duration::from_secs(60);
const STOP_MAX: Duration = Duration::from_secs(6);
/// Between two looks at what cannot be waited for.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A node answers a look at once or is not there.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Events that may wait; beyond that the nodes' logging does.
const EVENTS_MAX: usize = 1_024;
/// Lines of each node that are kept to be shown if it dies.
const LINES_KEPT: usize = 20;
/// Where ports are looked for: below those that the system gives to connections.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// Between two places to look, enough for the ports of all nodes.
const PORTS_STEP: u16 = 16;

pub struct Cluster {
    /// Addresses of the API.
    pub nodes: Vec<String>,
    /// None without TLS.
    pub trust: Option<Trust>,
    /// Their processes, as far as they are known.
    pub pids: Vec<u32>,
    own: Option<Own>,
}

/// What there is more of a cluster of our own.
struct Own {
    dir: PathBuf,
    nodes: Box<dyn LocalNodes>,
    /// How often each was started.
    starts: Vec<u32>,
    states: watch::Receiver<Vec<NodeState>>,
}

/// What is known of a node from its events.
#[derive(Clone, Debug, Default)]
struct NodeState {
    /// Counted, since a node is started again.
    ready: u32,
    ended: u32,
    lines: VecDeque<String>,
}

#[derive(Debug, Deserialize)]
struct Made {
    id: String,
}

#[derive(Debug, Deserialize)]
struct ChannelView {
    leader: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Overview {
    /// Who says this.
    node: u64,
    nodes: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    up: bool,
}

impl Cluster {
    /// A cluster that was started outside this program.
    pub fn running(urls: &[String], pids: &[u32]) -> Result<Cluster, BenchError> {
        let address = |url: &String| {
            let address = url
                .strip_prefix("http://")
                .map(|rest| rest.trim_end_matches('/'));
            let address = address.filter(|address| !address.contains('/'));
            address
                .map(str::to_owned)
                .ok_or(BenchError::Url(url.clone()))
        };
        Ok(Cluster {
            nodes: urls.iter().map(address).collect::<Result<_, _>>()?,
            trust: None,
            pids: pids.to_owned(),
            own: None,
        })
    }

    /// Starts one whose data lies in a new directory under `dir`, and waits until it is ready.
    pub async fn start(
        product: &dyn Product,
        dir: &Path,
        tls: bool,
    ) -> Result<Cluster, BenchError> {
        let first = free_ports().ok_or(BenchError::Ports)?;
        let dir = new_directory(dir)?;
        let (events, incoming) = mpsc::channel(EVENTS_MAX);
        let nodes = product.prepare(&dir, NODES, first, events);
        let nodes = nodes.map_err(BenchError::Layout)?;
        let (published, states) = watch::channel(vec![NodeState::default(); NODES.into()]);
        tokio::spawn(listen(incoming, published));
        let mut cluster = Cluster {
            nodes: nodes.addresses(),
            trust: None,
            pids: Vec::new(),
            own: Some(Own {
                dir,
                nodes,
                starts: vec![0; NODES.into()],
                states,
            }),
        };
        let started = cluster.start_all(tls).await;
        match started {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.stop().await;
                Err(error)
            }
        }
    }

    pub fn data_dir(&self) -> Option<&Path> {
        self.own.as_ref().map(|own| own.dir.as_path())
    }

    /// Makes the channels of all crews, a server for each crew.
    pub async fn channels(&self, crews: &[Crew]) -> Result<Vec<Channel>, BenchError> {
        let mut channels = Vec::new();
        for (index, crew) in crews.iter().enumerate() {
            let server = self.post("/api/servers").await?;
            let collection = format!("/api/servers/{}/channels", server.id);
            for _ in 0..crew.channels {
                let made = self.post(&collection).await?;
                channels.push(Channel {
                    path: format!("{collection}/{}", made.id),
                    crew: index,
                });
            }
        }
        Ok(channels)
    }

    async fn post(&self, path: &str) -> Result<Made, BenchError> {
        let node = &self.nodes[0];
        let fail = |why: String| BenchError::Request {
            node: node.clone(),
            path: path.to_owned(),
            why,
        };
        let client = self.client(0);
        let end = Instant::now() + READY_MAX;
        let body = loop {
            let answer = client.post(path, r#"{"name":"bench"}"#, None, REQUEST_TIMEOUT);
            match answer.await {
                // The directory may be electing a leader.
                Err(Failure::Refused { status: 503, .. }) if Instant::now() < end => {
                    look_again().await;
                }
                answer => break answer.map_err(|error| fail(error.to_string()))?,
            }
        };
        serde_json::from_slice(&body).map_err(|error| fail(error.to_string()))
    }

    async fn get<T: DeserializeOwned>(&self, index: usize, path: &str) -> Option<T> {
        let body = self.client(index).get(path, LOOK_MAX).await.ok()?;
        serde_json::from_slice(&body).ok()
    }

    async fn overview(&self, index: usize) -> Option<Overview> {
        self.get(index, "/api/cluster").await
    }

    /// A new client for each request: a kept connection may be to a process that was killed since.
    fn client(&self, index: usize) -> Client {
        Client::new(index as u64 + 1, &self.nodes[index], self.trust.as_ref())
    }

    /// The index of the node that leads a channel; asks until a node knows. None if that is a node whose address was
    /// not given.
    pub async fn leader(&self, channel: &Channel) -> Result<Option<usize>, BenchError> {
        let id = channel.path.rsplit('/').next().unwrap_or_default();
        let path = format!("/api/cluster/channels/{id}");
        let end = Instant::now() + READY_MAX;
        while Instant::now() < end {
            for index in 0..self.nodes.len() {
                let view = self.get(index, &path).await;
                if let Some(ChannelView {
                    leader: Some(leader),
                }) = view
                {
                    return Ok(self.index(leader).await);
                }
            }
            look_again().await;
        }
        Err(BenchError::NoLeader)
    }

    async fn index(&self, id: u64) -> Option<usize> {
        for index in 0..self.nodes.len() {
            if self
                .overview(index)
                .await
                .is_some_and(|view| view.node == id)
            {
                return Some(index);
            }
        }
        None
    }

    /// Starts a node that was killed, and waits until all nodes see each other.
    pub async fn restart(&mut self, index: usize) -> Result<(), BenchError> {
        let own = self.own.as_mut().ok_or(BenchError::NotOwn)?;
        let starts = own.starts[index];
        own.wait(index, "to be gone", |state| state.ended >= starts)
            .await?;
        let readies = own.states.borrow()[index].ready;
        own.start(index)?;
        self.pids = own.nodes.pids();
        own.wait(index, "to be ready", |state| state.ready > readies)
            .await?;
        self.wait_whole().await
    }

    async fn wait_whole(&self) -> Result<(), BenchError> {
        let end = Instant::now() + READY_MAX;
        while Instant::now() < end {
            let mut whole = true;
            for index in 0..self.nodes.len() {
                let view = self.overview(index).await;
                whole &= view.is_some_and(|view| view.nodes.iter().all(|node| node.up));
            }
            if whole {
                return Ok(());
            }
            look_again().await;
        }
        Err(BenchError::NotWhole)
    }

    /// Ends the nodes of a cluster of our own and removes its data.
    pub async fn stop(&mut self) {
        let Some(own) = self.own.take() else {
            return;
        };
        own.nodes.terminate();
        let starts = own.starts.iter().sum::<u32>();
        let mut states = own.states.clone();
        let ended =
            |states: &Vec<NodeState>| states.iter().map(|state| state.ended).sum::<u32>() >= starts;
        // One that does not go is killed when `own` is dropped.
        let _ = timeout_at(Instant::now() + STOP_MAX, states.wait_for(ended)).await;
    }

    async fn start_all(&mut self, tls: bool) -> Result<(), BenchError> {
        let own = self.own.as_mut().ok_or(BenchError::NotOwn)?;
        if tls {
            let trust = own
                .nodes
                .use_tls()
                .and_then(|ca_file| Trust::read(&ca_file));
            self.trust = Some(trust.map_err(BenchError::Tls)?);
        }
        for index in 0..self.nodes.len() {
            own.start(index)?;
        }
        self.pids = own.nodes.pids();
        for index in 0..self.nodes.len() {
            own.wait(index, "to be ready", |state| state.ready > 0)
                .await?;
        }
        self.wait_whole().await
    }
}

impl Own {
    fn start(&mut self, index: usize) -> Result<(), BenchError> {
        self.nodes.start(index).map_err(BenchError::Start)?;
        self.starts[index] += 1;
        Ok(())
    }

    /// What a node said last is part of the error.
    async fn wait(
        &self,
        index: usize,
        what: &'static str,
        reached: impl Fn(&NodeState) -> bool,
    ) -> Result<(), BenchError> {
        let mut states = self.states.clone();
        let there = states.wait_for(|states| reached(&states[index]));
        let end = Instant::now() + READY_MAX;
        if let Ok(Ok(_)) = timeout_at(end, there).await {
            return Ok(());
        }
        let lines = self.states.borrow()[index].lines.clone();
        Err(BenchError::Node {
            node: index as u64 + 1,
            what,
            lines: lines.into_iter().collect::<Vec<_>>().join("\n"),
        })
    }
}

/// However it ends: no node and no data is left behind.
impl Drop for Own {
    fn drop(&mut self) {
        let states = self.states.borrow();
        for (index, pid) in self.nodes.pids().into_iter().enumerate() {
            // A process that has ended may have given its id to another process.
            if states[index].ended < self.starts[index] {
                let _ = kill(pid);
            }
        }
        /// A node that is being killed may still make a file.
        const ATTEMPTS: u32 = 100;
        let removed = (0..ATTEMPTS).any(|_| std::fs::remove_dir_all(&self.dir).is_ok());
        if !removed {
            note(&format!("cannot remove {}", self.dir.display()));
        }
    }
}

/// As a crash would. The supervisor is notified and reaps the process, so the id is still its own.
pub fn kill(pid: u32) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("no process id"))?;
    Ok(kill_process(pid, Signal::KILL)?)
}

async fn listen(
    mut incoming: mpsc::Receiver<(u64, NodeEvent)>,
    published: watch::Sender<Vec<NodeState>>,
) {
    while let Some((node, event)) = incoming.recv().await {
        published.send_modify(|states| {
            // Nodes of a layout are counted from 1.
            let index = usize::try_from(node).ok().and_then(|id| id.checked_sub(1));
            let Some(state) = index.and_then(|index| states.get_mut(index)) else {
                return;
            };
            match event {
                NodeEvent::Ready => state.ready += 1,
                NodeEvent::Ended => state.ended += 1,
                NodeEvent::Logged(text) => {
                    if state.lines.len() == LINES_KEPT {
                        state.lines.pop_front();
                    }
                    state.lines.push_back(text);
                }
            }
        });
    }
}

async fn look_again() {
    #[expect(
        clippy::disallowed_methods,
        reason = "another process is asked until it has got there"
    )]
    tokio::time::sleep(LOOK_EVERY).await;
}

/// The first of as many free ports in a row as all nodes need. Two runs begin to look at different
/// places; if one still takes a port of the other, its node says so and the run ends.
fn free_ports() -> Option<u16> {
    let places = (PORTS.end - PORTS.start) / PORTS_STEP;
    let begin = (std::process::id() % u32::from(places)) as u16;
    let candidates = (0..places).map(|step| PORTS.start + (begin + step) % places * PORTS_STEP);
    let is_free = |first: &u16| {
        (*first..*first + 2 * NODES).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
    };
    candidates.into_iter().find(is_free)
}

fn new_directory(under: &Path) -> Result<PathBuf, BenchError> {
    let path = under.join(format!("accord-bench-{}", std::process::id()));
    let made = std::fs::create_dir_all(under).and_then(|()| std::fs::create_dir(&path));
    let absolute = made.and_then(|()| std::path::absolute(&path));
    absolute.map_err(|source| BenchError::Directory { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_from_urls() {
        let urls = ["http://127.0.0.1:8081".to_owned(), "http://b:1/".to_owned()];
        let cluster = Cluster::running(&urls, &[7]).unwrap();
        assert_eq!(cluster.nodes, ["127.0.0.1:8081", "b:1"]);
        assert_eq!(cluster.data_dir(), None);
        for wrong in ["https://a:1", "http://a:1/api", "a:1"] {
            assert!(
                Cluster::running(&[wrong.to_owned()], &[]).is_err(),
                "{wrong}"
            );
        }
    }

    #[test]
    fn ports_are_free_and_hold_all_nodes() {
        let first = free_ports().unwrap();
        assert!(PORTS.contains(&first) && PORTS.contains(&(first + 2 * NODES)));
    }
}
