//! Durable subscriptions whose workers crash, and writers in a server of their own.
//!
//! One subscription follows the whole cluster, so it also mirrors the channels of all other workloads.

mod worker;
mod writer;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;

use super::changes::requests::Request;
use super::changes::{enabled, lock, pause};
use super::workers::Session;
use super::{Client, Clients, load_ended};
use crate::checker::Mirror;
use crate::history::subscriptions::{Entry, Snapshot, Subscription, Write};
use crate::world::PROBE_SERVER;
use writer::Role;

/// The subscriptions of a run. Those that are not due before the load ends are left out.
const PLANS: [Plan; 5] = [
    Plan {
        name: "everything",
        is_of_cluster: true,
        is_from_start: true,
        delay: Duration::ZERO,
        workers: 3,
    },
    // Its channels hibernate, move and lose their leaders with a backlog, and retention overtakes it.
    Plan {
        name: "stalled",
        is_of_cluster: false,
        is_from_start: true,
        delay: Duration::ZERO,
        workers: 0,
    },
    Plan {
        name: "early",
        is_of_cluster: false,
        is_from_start: false,
        delay: Duration::from_secs(1),
        workers: 2,
    },
    Plan {
        name: "backfill",
        is_of_cluster: false,
        is_from_start: true,
        delay: Duration::from_secs(6),
        workers: 2,
    },
    // `"now"` includes the 20 s before it, so only this one begins in the middle of a channel.
    Plan {
        name: "late",
        is_of_cluster: false,
        is_from_start: false,
        delay: Duration::from_secs(25),
        workers: 2,
    },
];
/// One writer's actions per second, as a share of the run's rate, and their limits.
const RATE_SHARE: f64 = 1.0 / 30.0;
const PER_SECOND: (f64, f64) = (1.0, 8.0);

#[derive(Debug, Clone, Copy)]
struct Plan {
    name: &'static str,
    is_of_cluster: bool,
    is_from_start: bool,
    delay: Duration,
    /// The number of workers during the load. One more joins afterward.
    workers: u32,
}

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    /// The writers' server, once the program has turned out to have subscriptions.
    server: watch::Sender<Option<String>>,
    subscriptions: watch::Sender<BTreeMap<&'static str, Subscription>>,
    /// By subscription. They only tell the run when to end; the checker builds its own from the history.
    mirrors: Mutex<BTreeMap<String, Mirror>>,
    writes: Mutex<Vec<Write>>,
    deliveries: AtomicU64,
}

pub(super) fn start(founder: &mut Client, rate: f64, clients: &mut Clients) {
    let per_second = (rate * RATE_SHARE).clamp(PER_SECOND.0, PER_SECOND.1);
    let mut session = || Session::new(&founder.context, founder.rng.next_u64());
    clients.finishers.spawn(create_server(session()));
    for role in [Role::Permanent, Role::Trimmed, Role::Roaming] {
        clients
            .finishers
            .spawn(writer::run(session(), role, per_second));
    }
    for plan in PLANS {
        let mut creator = session();
        clients.finishers.spawn(async move {
            Box::pin(subscribe(&mut creator, plan)).await;
        });
        for index in 0..=plan.workers {
            let working = worker::run(session(), plan.name, index == plan.workers);
            clients.subscribers.spawn(working);
        }
    }
}

impl Board {
    pub fn subscriptions(&self) -> Vec<Subscription> {
        self.subscriptions.borrow().values().cloned().collect()
    }

    /// Returns whether a subscription's mirror has all writes of this workload.
    pub fn has_all_writes(&self, subscription: &Subscription) -> bool {
        let mut mirrors = lock(&self.mirrors);
        let mirror = mirrors.entry(subscription.name.clone()).or_default();
        mirror.missing(subscription, &lock(&self.writes)).is_empty()
    }

    pub fn are_mirrors_equal_to(&self, fresh: &[Snapshot]) -> bool {
        self.subscriptions().iter().all(|subscription| {
            let mut mirrors = lock(&self.mirrors);
            let mirror = mirrors.entry(subscription.name.clone()).or_default();
            mirror.differences(subscription, fresh).is_empty()
        })
    }
}

pub(crate) fn path(subscription: &Subscription) -> String {
    match &subscription.server {
        Some(server) => format!("/api/servers/{server}/subscriptions/{}", subscription.name),
        None => format!("/api/subscriptions/{}", subscription.name),
    }
}

async fn create_server(mut session: Session) {
    let context = Arc::clone(&session.context);
    let list = Request::get("/api/subscriptions".to_owned());
    if enabled(&context).await && session.expect(&list, &[404]).await.result.is_ok() {
        // The `listing` workload ignores servers whose names begin like this.
        let body = json!({"name": format!("{PROBE_SERVER} subscriptions")});
        let creating = session
            .requests
            .create("/api/servers", body, &mut session.rng);
        context.subscriptions.server.send_replace(creating.await);
    }
}

/// Waits until the writers' server exists, and then for `delay`. Returns none if the load ends first.
async fn server_after(session: &Session, delay: Duration) -> Option<String> {
    let mut server = session.context.subscriptions.server.subscribe();
    let mut phase = session.context.phase.clone();
    let waiting = async {
        let id = server.wait_for(Option::is_some).await.ok()?.clone();
        pause(delay).await;
        id
    };
    tokio::select! {
        id = waiting => id,
        () = load_ended(&mut phase) => None,
    }
}

async fn subscribe(session: &mut Session, plan: Plan) -> Option<()> {
    let server = server_after(session, plan.delay).await?;
    let mut subscription = Subscription {
        name: plan.name.to_owned(),
        server: (!plan.is_of_cluster).then_some(server),
        is_from_start: plan.is_from_start,
        returned: 0,
    };
    let from = if plan.is_from_start { "start" } else { "now" };
    let body = json!({"from": from, "direct": plan.is_of_cluster});
    let request = Request {
        method: "PUT",
        ..Request::post(path(&subscription), body)
    };
    session.expect(&request, &[]).await.result.ok()?;
    let context = &session.context;
    subscription.returned = context.clock.now();
    context
        .recorder
        .subscription(Entry::Subscribed(subscription.clone()));
    let add = |all: &mut BTreeMap<_, _>| drop(all.insert(plan.name, subscription));
    context.subscriptions.subscriptions.send_modify(add);
    Some(())
}
