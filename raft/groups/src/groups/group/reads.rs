//! Linearizable reads without leases. The leader confirms its leadership with a quorum (ReadIndex, Raft
//! dissertation, section 6.4), and concurrent reads share one confirmation.
//!
//! openraft's own confirmation is not used. It treats the response to one append request as the response to
//! later requests that end at the same entry. A leader that had been paused could therefore confirm itself
//! with stale responses from its socket buffers (docs/adr/0005).

use crate::rpc::replica::Term;
use std::future::Future;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::vital;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::Group;
use crate::api::ReadError;

/// The timeout for a voter's response.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the read index: the log index that a read starting now must see. After taking the index, the
/// leader checks that a quorum of voters knows no later term, which proves that no newer leader exists.
///
/// # Errors
/// Returns `NoLeader` if this node is not the leader or no quorum confirms it.
pub(crate) async fn confirmed_index(group: &Group) -> Result<u64, ReadError> {
    let replica = group.open_replica().ok_or(ReadError::NoLeader)?;
    let (term, index) = replica.consensus.read_point().ok_or(ReadError::NoLeader)?;
    let membership = replica.consensus.membership();
    #[cfg(feature = "sim")]
    let membership = crate::planted_membership::reading(membership);
    let leader = group.ctx.node();
    let others = membership.voters().iter().filter(|node| **node != leader);
    let mut answers: FuturesUnordered<_> = others
        .filter_map(|node| {
            let call = group.ask::<Term>(*node, CONFIRM_DEADLINE)?;
            Some(call.map(move |answer| (*node, answer)))
        })
        .collect();
    // A leader that is being removed counts only in the voter sets that still contain it.
    let (mut confirmed, mut has_later_term) = (Vec::new(), false);
    while !membership.is_quorum(|node| node == leader || confirmed.contains(&node)) {
        match answers.next().await {
            Some((node, Ok(known))) if known <= term => confirmed.push(node),
            Some((node, Ok(later))) if !membership.voters().contains(&leader) => {
                replica.consensus.step_down(later, node).await;
                return Err(ReadError::NoLeader);
            }
            Some((_, answer)) => has_later_term |= answer.is_ok(),
            None => {
                // A fast-path leader has no timer, so only a write would show it that it has been deposed.
                if has_later_term {
                    // Ignore the error: a stopped replica leads nothing.
                    let _ = replica.consensus.fall_back().await;
                }
                return Err(ReadError::NoLeader);
            }
        }
    }
    Ok(index)
}

/// The maximum number of reads queued for one confirmation. Further reads are rejected.
const WAITING_MAX: usize = 65_536;

/// Batches reads into confirmation rounds. A read joins only a round that has not started, because a running
/// round may have been confirmed before the read arrived.
#[derive(Default)]
pub(crate) struct ReadBatcher {
    state: Mutex<Rounds>,
}

#[derive(Default)]
struct Rounds {
    waiting: Vec<oneshot::Sender<Result<u64, ReadError>>>,
    running: bool,
}

impl ReadBatcher {
    /// Returns the read index from the next round. Spawns `run` unless a task is already running rounds.
    ///
    /// # Errors
    /// Returns the round's error, or `Busy` if too many reads are queued.
    pub async fn index<F, R>(&self, run: F) -> Result<u64, ReadError>
    where
        F: FnOnce() -> R,
        R: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let starts = {
            let mut state = lock(&self.state);
            if state.waiting.len() >= WAITING_MAX {
                return Err(ReadError::Busy);
            }
            state.waiting.push(sender);
            !std::mem::replace(&mut state.running, true)
        };
        if starts {
            tokio::spawn(vital::task("reads", run()));
        }
        receiver.await.unwrap_or(Err(ReadError::Stopping))
    }

    /// Runs rounds until the queue is empty. This is the body of the task that [`ReadBatcher::index`]
    /// spawns.
    pub async fn run<R>(&self, mut round: impl FnMut() -> R)
    where
        R: Future<Output = Result<u64, ReadError>>,
    {
        loop {
            let waiting = {
                let mut state = lock(&self.state);
                if state.waiting.is_empty() {
                    state.running = false;
                    return;
                }
                std::mem::take(&mut state.waiting)
            };
            let result = round().await;
            for sender in waiting {
                // The caller may have been cancelled.
                let _ = sender.send(result.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;

    use super::*;

    #[tokio::test]
    async fn reads_share_a_round_that_began_after_them() {
        let rounds = Arc::new(ReadBatcher::default());
        let count = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(tokio::sync::Semaphore::new(0));
        let read = || {
            let (rounds, count, gate) =
                (Arc::clone(&rounds), Arc::clone(&count), Arc::clone(&gate));
            async move {
                let task = {
                    let rounds = Arc::clone(&rounds);
                    async move {
                        rounds
                            .run(|| async {
                                gate.acquire().await.expect("never closed").forget();
                                Ok(count.fetch_add(1, Ordering::SeqCst))
                            })
                            .await;
                    }
                };
                rounds.index(|| task).await
            }
        };
        let first = tokio::spawn(read());
        while !rounds.state.lock().unwrap().running
            || !rounds.state.lock().unwrap().waiting.is_empty()
        {
            tokio::task::yield_now().await;
        }
        let others: Vec<_> = (0..100).map(|_| tokio::spawn(read())).collect();
        while rounds.state.lock().unwrap().waiting.len() < 100 {
            tokio::task::yield_now().await;
        }
        gate.add_permits(2);
        assert_eq!(first.await.unwrap(), Ok(0));
        for other in others {
            assert_eq!(other.await.unwrap(), Ok(1), "one round for all that waited");
        }
    }
}
