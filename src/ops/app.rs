//! The state that all requests and sockets of this node share.

use super::heartbeats::Heartbeats;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use accord_raft::Node;
use accord_raft::NodeState;
use accord_raft::NotReady;
use accord_raft::Roster;
use tokio::sync::watch;

use super::drain::CloseSignals;
use super::marks::Merger;
use super::me::Watchers;
use super::pools::Pools;
use super::reloads::Reloads;
use crate::access::Access;
use crate::access::origin::Siblings;
use crate::agents::Agents;
use crate::agents::Executor;
use crate::agents::webhook::push::PushEndpoints;
use crate::config::Limits;
use crate::config::supervisor::Supervisor;
use crate::config::web::WebConfig;
use crate::delivery::History;
use crate::delivery::Hub;
use crate::net::tls::Tls;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::telemetry::counters::Counters;
use crate::telemetry::proxy::MistakeLog;

/// The node's services, configuration and resource limits.
pub struct App {
    pub node: Node,
    pub access: Access,
    pub tls: Tls,
    pub reloads: Mutex<Reloads>,
    pub hub: Arc<Hub>,
    pub history: History,
    pub watchers: Watchers,
    pub marks: Merger,
    pub heartbeats: Heartbeats,
    pub agents: Arc<Agents>,
    pub executor: Executor,
    pub endpoints: PushEndpoints,
    pub uncounted_calls: crate::agents::UncountedCalls,
    pub counters: Arc<Counters>,
    pub proxy_mistakes: MistakeLog,
    pub limits: Limits,
    pub cluster: String,
    pub web: WebConfig,
    /// The other nodes that the page can connect to. Empty if the page is disabled.
    pub siblings: Siblings,
    /// The handle to the supervisor process. Present only under `accord dev`.
    pub supervisor: Option<Supervisor>,
    pub sockets: SocketSlots,
    pub pools: Pools,
    pub open: OpenConnections,
    pub phase: watch::Receiver<Phase>,
    pub close_signals: CloseSignals,
}

impl App {
    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Returns the cluster's current nodes.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.node.roster().borrow())
    }

    /// Checks that this node accepts new sockets and event streams.
    pub fn check_accepts_streams(&self) -> Result<(), Problem> {
        if self.phase() != Phase::Running {
            return Err(Problem::stopping());
        }
        let state = self.roster().state(self.node.id());
        if state.is_some_and(NodeState::drains) {
            let detail = "This node is draining. Try again, preferably on another node.";
            return Err(Problem::new(Kind::UNAVAILABLE, detail));
        }
        Ok(())
    }

    /// Checks whether this node should receive traffic. The error gives the reason if it should not.
    pub fn ready(&self) -> Result<(), String> {
        if self.phase() != Phase::Running {
            return Err("this node is stopping".to_owned());
        }
        self.node.ready().map_err(|why| why.to_string())
    }

    /// Fails if this node is cut off. A worker would take its empty response for a lack of work, and never leave it.
    pub fn require_majority(&self) -> Result<(), Problem> {
        match self.node.caught_up() {
            Err(why @ (NotReady::NoMajority { .. } | NotReady::Unreached(_))) => {
                let detail = format!("This node cannot see all work: {why}. Try another node.");
                Err(Problem::new(Kind::UNAVAILABLE, detail))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// The stage of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Running,
    /// The node rejects new connections, sockets and messages. Open sockets still receive messages.
    Draining,
    /// The node completes the requests in flight, then closes all connections.
    Closing,
}

/// Counts open WebSockets and enforces their limit.
#[derive(Debug)]
pub struct SocketSlots {
    limit: usize,
    taken: AtomicUsize,
}

impl SocketSlots {
    pub fn new(limit: usize) -> SocketSlots {
        SocketSlots {
            limit,
            taken: AtomicUsize::new(0),
        }
    }

    /// Reserves a slot, or returns `None` at the limit.
    pub fn take(app: &Arc<App>) -> Option<SocketSlot> {
        let slots = &app.sockets;
        let more = |taken: usize| (taken < slots.limit).then_some(taken + 1);
        slots.taken.fetch_update(Relaxed, Relaxed, more).ok()?;
        Some(SocketSlot { app: app.clone() })
    }

    pub fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }
}

/// A reservation for one WebSocket, released on drop.
pub struct SocketSlot {
    app: Arc<App>,
}

impl Drop for SocketSlot {
    fn drop(&mut self) {
        self.app.sockets.taken.fetch_sub(1, Relaxed);
    }
}

/// Counts open connections, so that shutdown can wait for the last one to close.
#[derive(Clone, Debug)]
pub struct OpenConnections(Arc<watch::Sender<usize>>);

impl OpenConnections {
    pub fn new() -> OpenConnections {
        OpenConnections(Arc::new(watch::Sender::new(0)))
    }

    pub fn enter(&self) -> OpenGuard {
        self.0.send_modify(|count| *count += 1);
        OpenGuard(self.0.clone())
    }

    pub fn count(&self) -> usize {
        *self.0.borrow()
    }

    pub async fn wait_until_closed(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

/// Counts as one open connection until it is dropped.
#[derive(Debug)]
pub struct OpenGuard(Arc<watch::Sender<usize>>);

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_ends_with_the_last_connection() {
        let open = OpenConnections::new();
        open.wait_until_closed().await;
        let (one, two) = (open.enter(), open.enter());
        assert_eq!(open.count(), 2);
        drop(one);
        let waiting = tokio::spawn({
            let open = open.clone();
            async move { open.wait_until_closed().await }
        });
        drop(two);
        waiting.await.unwrap();
    }

    #[test]
    fn phases_go_one_way() {
        assert!(Phase::Running < Phase::Draining && Phase::Draining < Phase::Closing);
    }
}
