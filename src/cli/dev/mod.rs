//! `accord dev`: a local cluster of real processes under one supervisor.
//!
//! The supervisor spawns one `accord serve` per node, forwards their logs, and reports when they become ready
//! or exit. It never restarts a node automatically, so that a crash gets noticed. The user can kill and start
//! nodes with keys in the terminal or with buttons on the web page, which can also add and remove nodes.
//!
//! Invariant: no child outlives the supervisor. Each child's standard input is a pipe from the supervisor,
//! and the child stops at EOF, even if the supervisor was killed. In a graceful shutdown the supervisor sends
//! SIGTERM, and SIGKILL after a timeout.
//!
//! SIGHUP stops the cluster only if the terminal has been closed.

pub mod child;
mod keys;
pub mod layout;
mod ports;
mod rebalance;
mod resize;
mod show;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use accord_cli::hangup;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;
use tokio::sync::mpsc;
use tokio::time::Instant;

use child::Child;
use keys::Keys;
use layout::Layout;
use show::print_line;

use super::serve::EXIT_CODE_REMOVED;
use crate::config::path;
use crate::config::supervisor::NODES_MAX;
use crate::config::supervisor::SupervisorCommand;
use crate::config::supervisor::running_min;

/// The capacity of the supervisor's event queue. When it is full, the children's log output blocks.
const EVENTS_MAX: usize = 1_024;
/// The capacity of the queue for commands from the web page, far above what a person can click.
const ORDERS_MAX: usize = 32;
/// The time that the nodes get to shut down. Each node's own deadline is under five seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Directory for the configuration and the nodes' data
    #[arg(long, value_name = "DIR", default_value = "data/dev", value_parser = path::parser())]
    pub data_dir: PathBuf,
    /// Number of nodes, 1 to 9 [default: 3, or the number in the existing configuration]
    #[arg(long, value_name = "COUNT")]
    pub nodes: Option<u16>,
    /// Client port of node 1; the other nodes use the following ports [default: 8081, or the port of the last
    /// run]
    #[arg(long, value_name = "PORT")]
    pub api_port: Option<u16>,
    /// Peer port of node 1; the other nodes use the following ports [default: 9081, or the port of the last
    /// run]
    #[arg(long, value_name = "PORT")]
    pub peer_port: Option<u16>,
}

/// An error that stops the local cluster or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error("{0}")]
    Layout(#[from] layout::LayoutError),
    #[error("{0}")]
    Port(#[from] ports::PortError),
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
    #[error("cannot start node {node}: {source}")]
    Start { node: u64, source: std::io::Error },
    #[error("all nodes have exited")]
    AllEnded,
}

/// An event for the supervisor.
#[derive(Debug)]
pub enum Event {
    /// A node wrote a log line.
    Line {
        node: u64,
        text: String,
    },
    /// A node is ready to serve.
    Ready {
        node: u64,
    },
    Ended {
        node: u64,
        status: Option<ExitStatus>,
    },
    Key(char),
}

/// Runs a cluster until a signal arrives or the user quits.
pub async fn run(options: Options) -> Result<(), DevError> {
    let _held = layout::lock_dir(&options.data_dir)?;
    let layout = layout::plan(&options)?;
    ports::check(&layout.config.nodes)?;
    layout.save()?;
    let mut terminate = signal(SignalKind::terminate()).map_err(DevError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(DevError::Signals)?;
    let mut terminal_closed = pin!(hangup::terminal_closed().map_err(DevError::Signals)?);
    let (events, mut event_queue) = mpsc::channel(EVENTS_MAX);
    let (orders, mut ordered) = mpsc::channel(ORDERS_MAX);
    let keys = Keys::take(&events);
    let mut supervisor = Supervisor::new(layout, events, orders, keys.is_some());
    supervisor.start_all()?;
    let result = loop {
        let event = tokio::select! {
            biased;
            _ = terminate.recv() => break Ok(()),
            _ = interrupt.recv() => break Ok(()),
            () = &mut terminal_closed => break Ok(()),
            event = event_queue.recv() => event,
            Some(order) = ordered.recv() => {
                supervisor.handle_order(order);
                continue;
            }
        };
        match event {
            Some(Event::Key('q' | 'Q')) | None => break Ok(()),
            Some(event) => supervisor.handle_event(event),
        }
        if supervisor.is_finished() {
            break Err(DevError::AllEnded);
        }
    };
    supervisor.stop(&mut event_queue).await;
    drop(keys);
    result
}

struct Supervisor {
    layout: Layout,
    nodes: BTreeMap<u64, Node>,
    events: mpsc::Sender<Event>,
    orders: mpsc::Sender<SupervisorCommand>,
    has_keys: bool,
    welcomed: bool,
}

/// The supervisor's state for one node.
#[derive(Default)]
struct Node {
    child: Option<Child>,
    ready: bool,
    /// Whether the supervisor has sent the node SIGTERM or SIGKILL.
    exit_expected: bool,
    /// Whether another node has reported that the cluster removed this one.
    is_removed: bool,
}

impl Supervisor {
    fn new(
        layout: Layout,
        events: mpsc::Sender<Event>,
        orders: mpsc::Sender<SupervisorCommand>,
        has_keys: bool,
    ) -> Supervisor {
        Supervisor {
            nodes: BTreeMap::new(),
            layout,
            events,
            orders,
            has_keys,
            welcomed: false,
        }
    }

    fn start_all(&mut self) -> Result<(), DevError> {
        print_line(&show::starting(&self.layout));
        let ids: Vec<_> = self.layout.config.nodes.iter().map(|it| it.id).collect();
        for node in ids {
            self.start(node)
                .map_err(|source| DevError::Start { node, source })?;
        }
        Ok(())
    }

    fn start(&mut self, node: u64) -> std::io::Result<()> {
        let layout = &self.layout;
        let config = layout.config.node(node);
        let config = config.ok_or_else(|| std::io::Error::other("it is no longer in the file"))?;
        let state = self.nodes.entry(node).or_default();
        let (events, orders) = (self.events.clone(), Some(self.orders.clone()));
        let child =
            Child::start_with_orders(&layout.path, config, layout.is_new(node), events, orders)?;
        *state = Node {
            child: Some(child),
            ..Node::default()
        };
        Ok(())
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Line { node, text } => print_line(&format!("node {node} | {text}")),
            Event::Ready { node } => self.ready(node),
            Event::Ended { node, status } => self.handle_exit(node, status),
            Event::Key(key) => self.key(key),
        }
    }

    fn ready(&mut self, node: u64) {
        let Some((state, config)) = self.nodes.get_mut(&node).zip(self.layout.config.node(node))
        else {
            return;
        };
        state.ready = true;
        let url = show::url(&self.layout, config);
        print_line(&format!("accord | node {node} is ready at {url}"));
        if self.layout.is_new(node) {
            accord_raft::spawn(rebalance::after_join(
                self.layout.clone(),
                node,
                config.api.clone(),
            ));
        }
        self.welcome_once();
    }

    fn welcome_once(&mut self) {
        if !self.welcomed && self.nodes.values().all(|node| node.ready) {
            self.welcomed = true;
            print_line(&show::welcome(&self.layout, self.has_keys));
        }
    }

    fn handle_exit(&mut self, node: u64, status: Option<ExitStatus>) {
        let Some(was) = self.nodes.get_mut(&node) else {
            return;
        };
        if was.is_removed || status.and_then(|it| it.code()) == Some(EXIT_CODE_REMOVED.into()) {
            return self.forget(node);
        }
        was.child = None;
        was.ready = false;
        let how = status.map_or_else(|| "exit status unknown".to_owned(), |s| s.to_string());
        let again = match self.has_keys && node <= NODES_MAX.into() {
            true => format!("; press {node} to start it again"),
            false => String::new(),
        };
        match was.exit_expected {
            true => print_line(&format!("accord | node {node} is down ({how}){again}")),
            false => print_line(&format!(
                "accord | node {node} exited unexpectedly ({how}){again}"
            )),
        }
    }

    fn key(&mut self, key: char) {
        if matches!(key, 's' | 'S') {
            let pid = |id| self.nodes.get(&id)?.child.as_ref().map(Child::pid);
            let pids = self.layout.config.nodes.iter().map(|node| pid(node.id));
            accord_raft::spawn(show::state(self.layout.clone(), pids.collect()));
        } else if let Some(node) = key.to_digit(10) {
            self.kill_or_start(node.into());
        }
    }

    fn handle_order(&mut self, order: SupervisorCommand) {
        // The node checks this too, but two browser windows can kill the last two nodes concurrently.
        let running = self
            .nodes
            .values()
            .filter(|node| node.child.is_some() && !node.exit_expected);
        let has_spare =
            running.count() > running_min(self.nodes.len(), self.layout.config.access.is_open());
        let runs = |node| self.nodes.get(&node).is_some_and(|it| it.child.is_some());
        match order {
            SupervisorCommand::Kill(node) if runs(node) && !has_spare => print_line(&format!(
                "accord | node {node} stays up: the web page needs it"
            )),
            SupervisorCommand::Kill(node) if runs(node) => self.kill_or_start(node),
            SupervisorCommand::Start(node) if !runs(node) => self.kill_or_start(node),
            SupervisorCommand::Kill(_) | SupervisorCommand::Start(_) => {}
            SupervisorCommand::Join { node, api, peer } => self.join(node, &api, &peer),
            // A running node exits by itself.
            SupervisorCommand::Removed(node) if runs(node) => {
                self.nodes.entry(node).and_modify(|it| it.is_removed = true);
            }
            SupervisorCommand::Removed(node) => self.forget(node),
        }
    }

    fn kill_or_start(&mut self, node: u64) {
        let Some(state) = self.nodes.get_mut(&node) else {
            return;
        };
        if let Some(child) = &state.child {
            print_line(&format!("accord | killing node {node} (SIGKILL)"));
            child.kill();
            state.exit_expected = true;
        } else {
            print_line(&format!("accord | starting node {node}"));
            if let Err(error) = self.start(node) {
                print_line(&format!(
                    "accord | node {node} could not be started: {error}"
                ));
            }
        }
    }

    fn join(&mut self, node: u64, api: &str, peer: &str) {
        match self.layout.add(node, api, peer) {
            Ok(()) => {
                self.nodes.entry(node).or_default();
                self.kill_or_start(node);
            }
            Err(error) => print_line(&format!("accord | node {node} could not be added: {error}")),
        }
    }

    /// Drops a removed node that is not running, and its data.
    fn forget(&mut self, node: u64) {
        if self.nodes.remove(&node).is_none() {
            return;
        }
        let outcome = match self.layout.remove(node) {
            Ok(None) => "its data is deleted".to_owned(),
            Ok(Some(kept)) => format!("you can delete its data in {}", kept.display()),
            Err(error) => format!("its files remain: {error}"),
        };
        print_line(&format!("accord | node {node} was removed; {outcome}"));
        if !self.nodes.is_empty() {
            self.welcome_once();
        }
    }

    /// Whether all nodes have exited and there is no terminal to restart them from.
    fn is_finished(&self) -> bool {
        !self.has_keys && self.nodes.values().all(|node| node.child.is_none())
    }

    async fn stop(&mut self, event_queue: &mut mpsc::Receiver<Event>) {
        print_line("accord | stopping");
        for node in self.nodes.values_mut() {
            if let Some(child) = &node.child {
                child.terminate();
                node.exit_expected = true;
            }
        }
        // Ignore key presses during shutdown, but keep forwarding the nodes' events.
        self.has_keys = false;
        let end = Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.is_finished() {
            match tokio::time::timeout_at(end, event_queue.recv()).await {
                Ok(Some(Event::Key(_))) => {}
                Ok(Some(event)) => self.handle_event(event),
                Ok(None) | Err(_) => break,
            }
        }
        for (id, node) in &self.nodes {
            if let Some(child) = &node.child {
                print_line(&format!("accord | node {id} did not stop; killing it"));
                child.kill();
            }
        }
    }
}
