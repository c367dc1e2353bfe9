//! The final steps for the channels of the `changes` workload, after its writers have ended.
//!
//! A step that does not finish in time leaves its record out, or records what it last saw. The checker judges that.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::logs;
use super::patience::Patience;
use crate::history::Ending;
use crate::history::changes::{Event, Op, Pos, Query, Read};
use crate::rng::Rng;
use crate::wait::wait_until;
use crate::workload::changes::requests::{Request, Requests};
use crate::workload::changes::{Sender, Target, USERS, names, reader};
use crate::workload::context::{Context, NodeAddress};
use crate::workload::rest::PAGE_MAX;

/// Reads every channel from every node, once the followers have received everything.
pub async fn look(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let patience = Patience::after_healing(ending);
    let requests = Requests::new(context);
    let targets = context.changes.channels();
    if targets.is_empty() || !context.changes.is_enabled() {
        return;
    }
    let looks = targets.iter().map(|target| Look {
        context,
        requests: &requests,
        target,
        patience,
        seed,
    });
    let looks: Vec<Look<'_>> = looks.collect();
    join_all(looks.iter().map(Look::end_retention)).await;
    erase(context, &requests, patience.erased, seed).await;
    let reads = looks.iter().map(|look| async {
        match look.target.is_doomed() {
            true => Box::pin(look.at_deleted()).await,
            false => Box::pin(look.at_live()).await,
        }
    });
    join_all(reads).await;
}

/// Erases all removed text, so that the final reads show whether erasure removed anything else.
async fn erase(context: &Context, requests: &Requests, within: Duration, seed: u64) {
    let request = || async {
        let mut rng = Rng::new(seed);
        requests.persist(&Request::erase(), &mut rng).await;
    };
    let erasing = async {
        request().await;
        let status = Request::get("/api/cluster".to_owned());
        let is_done = || async {
            let response = requests.send(context.nodes()[0], &status).await.ok();
            let body = response.and_then(|response| response.json::<Value>().ok());
            let body = body.unwrap_or_default();
            // Retention may have trimmed another workload's channel since the request.
            if body["nodes_erasing"] == 0 && body["erasures_pending"] != 0 {
                request().await;
            }
            body["erasures_pending"] == 0
        };
        eventually(within, is_done).await
    };
    if timeout(within, Box::pin(erasing)).await != Ok(true) {
        context.odd(format!("an erasure did not finish within {within:?}"));
    }
}

struct Look<'a> {
    context: &'a Arc<Context>,
    requests: &'a Requests,
    target: &'a Arc<Target>,
    patience: Patience,
    seed: u64,
}

impl Look<'_> {
    async fn at_deleted(&self) {
        let request = &Request::get(format!(
            "{}?consistency=stale",
            self.target.channel.messages()
        ));
        let nodes = self.context.nodes();
        let waits = nodes.iter().map(|node| async move {
            let is_absent = || async {
                let answer = self.requests.send(*node, request).await;
                answer.is_err_and(|failure| failure.status() == Some(404))
            };
            if eventually(self.patience.caught_up, is_absent).await {
                self.record(Event::Absent { node: node.id });
            }
        });
        join_all(waits).await;
        eventually(self.patience.streams, || async {
            self.target.cursors().is_empty()
        })
        .await;
    }

    async fn at_live(&self) {
        // A replay may skip the last change, but never a message. So every follower must reach this one.
        let post = Op::Post {
            text: "the end".to_owned(),
            data: None,
            thread: None,
            streaming: false,
        };
        let mut sender = Sender::new(
            self.context,
            Arc::clone(self.target),
            "ending",
            Rng::new(self.seed),
        );
        let Ok(Some(last)) =
            timeout(self.patience.caught_up, Box::pin(sender.send(vec![post]))).await
        else {
            return;
        };
        let have_arrived = || async {
            self.target
                .cursors()
                .iter()
                .all(|cursor| *cursor >= last.pos)
        };
        eventually(self.patience.streams, have_arrived).await;
        join_all(
            self.context
                .nodes()
                .iter()
                .map(|node| self.read_final(*node, last.pos)),
        )
        .await;
        let views = logs::views(
            self.context,
            &self.target.channel.channel,
            self.patience.hashes,
        )
        .await;
        for (node, view) in views.1 {
            if let Some(hash) = view.logical_hash {
                self.record(Event::Hash {
                    node,
                    index: view.applied,
                    hash,
                });
            }
        }
    }

    /// Waits until retention has taken effect, and turns it off, so that the channel stops changing.
    async fn end_retention(&self) {
        let rng = &mut Rng::new(self.seed);
        let node = self.context.pick_node(rng);
        if let Some(max) = self.target.max_messages {
            let is_trimmed = |read: Read| read.messages.len() as u64 <= max;
            self.wait_for_page(node, max + 1, self.patience.trimmed, is_trimmed)
                .await;
        } else if let Some(max_ms) = self.target.max_age_ms {
            // If most clocks were ahead, some timestamps lie in the future. Those messages stay.
            let before_ms = unix_ms();
            let has_expired = |read: Read| read.messages.iter().all(|it| it.timestamp >= before_ms);
            let within = self.patience.trimmed + Duration::from_millis(max_ms);
            self.wait_for_page(node, u64::from(PAGE_MAX), within, has_expired)
                .await;
            self.record(Event::Expiry { before_ms });
        } else {
            return;
        }
        let request = Request {
            method: "PATCH",
            target: self.target.channel.path(),
            key: Some("no retention".to_owned()),
            body: Some(json!({"retention": {}})),
        };
        // If this fails, the final reads show it.
        let _ = timeout(
            self.patience.caught_up,
            Box::pin(self.requests.persist(&request, rng)),
        )
        .await;
    }

    async fn wait_for_page(
        &self,
        node: NodeAddress,
        limit: u64,
        within: Duration,
        holds: impl Fn(Read) -> bool,
    ) {
        let has_page = || async {
            let query = Query::Latest {
                limit,
                is_stale: false,
            };
            let read = reader::read(
                self.context,
                self.requests,
                self.target,
                node,
                USERS[0],
                query,
            );
            read.await.is_ok_and(&holds)
        };
        eventually(within, has_page).await;
    }

    async fn read_names(&self, node: NodeAddress) {
        for path in [self.target.server_path(), self.target.channel.path()] {
            let is_read = || async {
                let read = names::read(self.context, self.requests, self.target, node, &path);
                read.await.is_ok()
            };
            if !eventually(self.patience.caught_up, is_read).await {
                let what = format!("node {} does not serve {path} after healing", node.id);
                return self.context.odd(what);
            }
        }
    }

    async fn read_final(&self, node: NodeAddress, head: Pos) {
        self.read_names(node).await;
        for user in USERS {
            let read = wait_until("the final read", self.patience.caught_up, || async {
                match reader::read(
                    self.context,
                    self.requests,
                    self.target,
                    node,
                    user,
                    Query::Final,
                )
                .await
                {
                    Ok(read) if read.pos >= Some(head) => Ok(read),
                    _ => Err(String::new()),
                }
            });
            match Box::pin(read).await {
                Ok(read) => self.record(Event::Read(read)),
                Err(_) => return,
            }
        }
    }

    fn record(&self, event: Event) {
        self.context.recorder.change(self.target.entry(event));
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "timestamps are compared with the true time"
)]
pub(crate) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

pub(crate) async fn eventually<F: Future<Output = bool>>(
    within: Duration,
    holds: impl Fn() -> F,
) -> bool {
    let waiting = wait_until("a condition", within, || async {
        holds().await.then_some(()).ok_or_else(String::new)
    });
    Box::pin(waiting).await.is_ok()
}
