//! A worker that pulls batches from random nodes, and applies them to the mirror that it shares with the others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::path;
use crate::history::subscriptions::{Delivery, Entry, Pulled, Subscription};
use crate::workload::changes::requests::{Failure, Request};
use crate::workload::changes::{between_ms, lock, pause};
use crate::workload::workers::Session;
use crate::workload::{Phase, load_ended, pause_over, run_done};

const WAIT_MS: u64 = 1_000;
/// The lease of a worker that means to acknowledge in time. A lost response blocks its channels this long.
const LEASE_MS: u64 = 3_000;
const SHORT_LEASE_MS: u64 = 300;
/// A late worker wakes before or after its short lease has ended.
const STALL_MS: (u64, u64) = (200, 1_200);
/// Events wait for the next pull meanwhile, so some channels hibernate or lose their leader with a backlog.
const REST_MS: (u64, u64) = (20, 400);
const EVENTS_MAX: [u64; 5] = [1, 5, 100, 1_000, 1_000];
/// A worker handles this attempt properly. The backoff of later ones would delay the end of the run.
const LAST_FAILING_ATTEMPT: u32 = 3;

/// What a worker does with the batches of one pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behavior {
    Acknowledge,
    AcknowledgeTwice,
    Drop,
    ApplyOnly,
    AcknowledgeLate,
    /// Another worker may have applied these batches and later ones meanwhile.
    ApplyLate,
    GiveBack,
}

struct Worker {
    session: Session,
    subscription: Subscription,
}

pub(super) async fn run(session: Session, name: &'static str, is_late: bool) {
    let mut phase = session.context.phase.clone();
    let mut created = session.context.subscriptions.subscriptions.subscribe();
    let working = async {
        if is_late {
            load_ended(&mut session.context.phase.clone()).await;
        }
        let subscription = created.wait_for(|all| all.contains_key(name)).await.ok()?[name].clone();
        let mut worker = Worker {
            session,
            subscription,
        };
        worker.work().await
    };
    tokio::select! {
        () = run_done(&mut phase) => {}
        _ = Box::pin(working) => {}
    }
}

impl Worker {
    /// Returns only after a violation of the contract.
    async fn work(&mut self) -> Option<()> {
        let mut phase = self.session.context.phase.clone();
        loop {
            pause_over(&mut phase).await;
            let is_under_load = *phase.borrow() != Phase::Settling;
            let rng = &mut self.session.rng;
            let (behavior, events_max, rest) = match is_under_load {
                true => (
                    behavior(rng.below(20)),
                    *rng.pick(&EVENTS_MAX),
                    between_ms(REST_MS, rng),
                ),
                false => (
                    Behavior::Acknowledge,
                    1_000,
                    Duration::from_millis(REST_MS.0),
                ),
            };
            let deliveries = self.pull(behavior, events_max).await?;
            let mut attempts = deliveries.iter().map(|it| it.batch.attempt);
            if attempts.any(|attempt| attempt >= LAST_FAILING_ATTEMPT) {
                self.handle(&deliveries, Behavior::Acknowledge).await;
            } else if !deliveries.is_empty() {
                self.handle(&deliveries, behavior).await;
            }
            pause(rest).await;
        }
    }

    async fn pull(&mut self, behavior: Behavior, events_max: u64) -> Option<Vec<Delivery>> {
        let lease_ms = match behavior {
            Behavior::Acknowledge | Behavior::AcknowledgeTwice | Behavior::GiveBack => LEASE_MS,
            _ => SHORT_LEASE_MS,
        };
        let body = json!({"wait_ms": WAIT_MS, "lease_ms": lease_ms, "events_max": events_max});
        let request = Request::post(format!("{}/pull", path(&self.subscription)), body);
        let Session {
            context,
            requests,
            rng,
        } = &mut self.session;
        let (node, invoked) = (context.pick_node(rng), context.clock.now());
        let pulled = match requests.send(node, &request).await {
            Ok(response) => response.json::<Pulled>().map_err(|error| error.to_string()),
            Err(Failure::Transient { .. }) => return Some(Vec::new()),
            Err(rejection) => Err(format!("{rejection:?}")),
        };
        let report = |why| context.odd(format!("node {}: {request:?}: {why}", node.id));
        let deliveries = pulled
            .map_err(report)
            .ok()?
            .batches
            .into_iter()
            .map(|batch| {
                let delivery = Delivery {
                    number: context
                        .subscriptions
                        .deliveries
                        .fetch_add(1, Ordering::Relaxed),
                    subscription: self.subscription.name.clone(),
                    invoked,
                    returned: context.clock.now(),
                    batch,
                };
                context
                    .recorder
                    .subscription(Entry::Delivery(delivery.clone()));
                delivery
            });
        Some(deliveries.collect())
    }

    async fn handle(&mut self, deliveries: &[Delivery], behavior: Behavior) {
        let stall = between_ms(STALL_MS, &mut self.session.rng);
        match behavior {
            Behavior::Drop => return,
            Behavior::GiveBack => return self.give_back(deliveries).await,
            Behavior::ApplyLate => pause(stall).await,
            _ => {}
        }
        self.apply(deliveries);
        match behavior {
            Behavior::ApplyOnly => return,
            Behavior::AcknowledgeLate => pause(stall).await,
            Behavior::AcknowledgeTwice => self.acknowledge(deliveries).await,
            _ => {}
        }
        self.acknowledge(deliveries).await;
    }

    fn apply(&self, deliveries: &[Delivery]) {
        let context = &self.session.context;
        // The lock keeps the records in the order of the changes to the mirror.
        let mut mirrors = lock(&context.subscriptions.mirrors);
        let mirror = mirrors.entry(self.subscription.name.clone()).or_default();
        for delivery in deliveries {
            mirror.apply(&delivery.batch);
            context
                .recorder
                .subscription(Entry::Applied(delivery.number));
        }
    }

    async fn acknowledge(&mut self, deliveries: &[Delivery]) {
        let numbers: Vec<u64> = deliveries.iter().map(|it| it.number).collect();
        let recorder = self.session.context.recorder.clone();
        recorder.subscription(Entry::Acknowledging(numbers.clone()));
        let body = json!({"receipts": receipts(deliveries)});
        let request = Request::post(format!("{}/ack", path(&self.subscription)), body);
        if self.session.expect(&request, &[409]).await.result.is_ok() {
            recorder.subscription(Entry::Acknowledged {
                deliveries: numbers,
                at: recorder.clock().now(),
            });
        }
    }

    async fn give_back(&mut self, deliveries: &[Delivery]) {
        let mut body = json!({"receipts": receipts(deliveries)});
        if self.session.rng.below(2) == 0 {
            body["delay_ms"] = json!(self.session.rng.below(STALL_MS.1));
        }
        let request = Request::post(format!("{}/nack", path(&self.subscription)), body);
        self.session.expect(&request, &[409]).await;
    }
}

fn behavior(draw: u64) -> Behavior {
    match draw {
        0 => Behavior::AcknowledgeTwice,
        1 => Behavior::Drop,
        2 => Behavior::ApplyOnly,
        3 => Behavior::AcknowledgeLate,
        4 => Behavior::ApplyLate,
        5 => Behavior::GiveBack,
        _ => Behavior::Acknowledge,
    }
}

fn receipts(deliveries: &[Delivery]) -> Vec<&str> {
    deliveries.iter().map(|it| &*it.batch.receipt).collect()
}
