//! Runs the safety check for operators and for the handshake. They need no token, and a check can read a million
//! channels, so they share its runs.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::FIRST_LEVEL;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::timeout;

use super::Redundancy;
use super::Safety;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The time for which a request waits for a run. The run continues without it.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The same for a handshake, which has three seconds in all.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The timeout for another node's check.
const DEADLINE: Duration = Duration::from_secs(6);

/// The reason why the check has no result. Peers exchange it, so the order is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Undecided {
    #[error("the check is still running")]
    Running,
    #[error("the nodes are still comparing their replicas")]
    Comparing,
    #[error("the node has no current and intact copy of the directory")]
    NoDirectory,
    #[error("the node does not respond")]
    Silent,
}

type Outcome = Result<Redundancy, Undecided>;

/// Asks a node for its own check, which is the cheapest. An older version does not know the request.
pub(crate) struct CheckSafety;

impl Request for CheckSafety {
    const KIND: u8 = 67;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Empty;
    type Response = Bincode<Outcome, 16_384>;
}

pub(super) struct Run {
    /// The state of the links when the run began. A replica is lost only with a link, so any change voids the result.
    links: Option<u64>,
    /// The result, and the time until which it is used: for as long as the run took.
    ended: watch::Receiver<Option<(Outcome, Instant)>>,
}

impl Safety {
    /// Returns what the groups of any node keep without it.
    ///
    /// # Errors
    /// See [`Undecided`].
    pub(crate) async fn check(self: &Arc<Self>, node: NodeId) -> Outcome {
        if let Some(peer) = self.ctx.peer(node).filter(|peer| peer.is_up()) {
            match CheckSafety::call(&peer, &(), DEADLINE).await {
                Ok(outcome) => return outcome,
                Err(rpc::Error::Unsupported(_)) => {}
                Err(_) => return Err(Undecided::Silent),
            }
        }
        if node == self.ctx.node() && self.hibernation.is_comparing() {
            return Err(Undecided::Comparing);
        }
        let outcome = timeout(WAIT_MAX, self.join_run(node)).await;
        outcome.unwrap_or(Err(Undecided::Running))
    }

    pub(crate) async fn serve(self: Arc<Self>, _: NodeId, (): ()) -> Result<Outcome, Rejection> {
        Ok(self.check(self.ctx.node()).await)
    }

    /// Whether the cluster can give up a node's disk, which may only be unmounted.
    pub(crate) async fn can_spare_disk(self: Arc<Self>, node: NodeId) -> bool {
        if self.ctx.roster.state(node).is_none() || !self.recovery.is_complete() {
            return false;
        }
        let outcome = timeout(HANDSHAKE_WAIT_MAX, self.join_run(node)).await;
        matches!(outcome, Ok(Ok(found)) if found.needing_disk == 0)
    }

    async fn join_run(self: &Arc<Self>, node: NodeId) -> Outcome {
        loop {
            let links = self.links();
            let mut ended = self.current_run(node, links);
            let outcome = ended.wait_for(Option::is_some).await.map(|it| it.clone());
            match outcome {
                Ok(Some((outcome, _))) if self.links() == links => return outcome,
                _ if self.ctx.is_stopping() => return Err(Undecided::Silent),
                _ => {}
            }
        }
    }

    fn current_run(
        self: &Arc<Self>,
        node: NodeId,
        links: Option<u64>,
    ) -> watch::Receiver<Option<(Outcome, Instant)>> {
        let mut runs = lock(&self.runs);
        let is_current = |run: &&Run| {
            let ended = run.ended.borrow();
            run.links == links && ended.as_ref().is_none_or(|it| Instant::now() < it.1)
        };
        if let Some(run) = runs.get(&node).filter(is_current) {
            return run.ended.clone();
        }
        let (safety, (end, ended)) = (Arc::clone(self), watch::channel(None));
        let check = async move {
            let began = Instant::now();
            let run = async {
                tokio::select! {
                    biased;
                    // Another run has replaced this one, and no request waits for it.
                    () = end.closed() => {}
                    found = safety.without(node, &[], |_| false) => {
                        let outcome = found.map_err(|_| Undecided::NoDirectory);
                        end.send_replace(Some((outcome, Instant::now() + began.elapsed())));
                    }
                }
            };
            safety.ctx.until_stopping(run).await;
        };
        accord_runtime::spawn(check);
        let joined = ended.clone();
        runs.insert(node, Run { links, ended });
        joined
    }

    fn links(&self) -> Option<u64> {
        let changes = self.ctx.transport()?.alive_changes();
        Some(*changes.borrow())
    }
}
