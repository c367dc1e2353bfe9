//! A worker that mirrors the cluster through a durable subscription, across restores and recoveries.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::timeout;

use super::history::Event;
use super::{Failure, Operator, STEP_WITHIN};
use crate::checker::Mirror;
use crate::history::subscriptions::{Lag, Pulled, Subscription};
use crate::run::ending::subscriptions::read_all;
use crate::wait::moment;
use crate::{Api, Response};

const PATH: &str = "/api/subscriptions/mirror";
/// Between steps, many nodes cannot answer. A pull waits up to 200 ms for those.
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// Longer than most steps, so that some receipts of an old era are still within their lease.
const LEASE_MS: u64 = 3_000;
/// The time for which a mirror may differ while the subscription reports no lag.
const MISMATCH_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Worker {
    mirror: Mirror,
    /// The receipts of the batches that it has applied and not yet acknowledged.
    receipts: Vec<String>,
}

/// Call this before the first backup.
pub(super) async fn subscribe(api: &Api) -> Result<(), Failure> {
    let (headers, body) = (
        [("content-type", "application/json")],
        json!({"from": "start"}),
    );
    succeeded(api.send("PUT", PATH, &headers, body.to_string()).await?).map(drop)
}

impl Operator<'_> {
    /// Acknowledges the batches from before the last step, and pulls new ones. Either may fail.
    pub(super) async fn probe_subscription(&mut self) {
        let apis = self.cluster.apis(&self.running());
        if let Some(api) = apis.iter().cycle().nth(self.batches) {
            let _ = timeout(PROBE_WITHIN, self.worker.acknowledge(api)).await;
            let _ = timeout(PROBE_WITHIN, self.worker.pull(api)).await;
        }
    }

    /// Drains the subscription of a serving cluster, and records how the mirror differs from a fresh read.
    pub(super) async fn compare_mirror(&mut self) {
        let (began, mut drained) = (Instant::now(), None);
        for api in self.cluster.apis(&self.cluster.ids()).iter().cycle() {
            let differences = match Box::pin(self.worker.catch_up(api)).await {
                Ok(differences) => {
                    drained.get_or_insert_with(Instant::now);
                    differences
                }
                Err(failure) => vec![failure.to_string()],
            };
            let is_late = drained.is_some_and(|at| at.elapsed() > MISMATCH_MAX);
            if differences.is_empty() || is_late || began.elapsed() > STEP_WITHIN {
                return self.history.push(Event::Mirrored { differences });
            }
            moment(RETRY_PAUSE).await;
        }
    }
}

impl Worker {
    /// Handles one pull. Returns the mirror's differences, or an error while the subscription has a lag.
    async fn catch_up(&mut self, api: &Api) -> Result<Vec<String>, Failure> {
        self.acknowledge(api).await?;
        self.pull(api).await?;
        self.acknowledge(api).await?;
        let lag: Lag = api.get(PATH).await?.json()?;
        if lag != Lag::NONE {
            return Err(format!("the lag is {lag:?}").into());
        }
        let subscription = Subscription {
            name: String::new(),
            server: None,
            is_from_start: true,
            returned: 0,
        };
        Ok(self
            .mirror
            .differences(&subscription, &read_all(api).await?))
    }

    async fn pull(&mut self, api: &Api) -> Result<(), Failure> {
        let (path, body) = (format!("{PATH}/pull"), json!({"lease_ms": LEASE_MS}));
        let response = succeeded(api.post_json(&path, &body, &[]).await?)?;
        for batch in response.json::<Pulled>()?.batches {
            self.mirror.apply(&batch);
            self.receipts.push(batch.receipt);
        }
        Ok(())
    }

    /// Sends each receipt once. The batch of one that fails comes again.
    async fn acknowledge(&mut self, api: &Api) -> Result<(), Failure> {
        if self.receipts.is_empty() {
            return Ok(());
        }
        let body = json!({"receipts": std::mem::take(&mut self.receipts)});
        succeeded(api.post_json(&format!("{PATH}/ack"), &body, &[]).await?).map(drop)
    }
}

fn succeeded(response: Response) -> Result<Response, Failure> {
    match response.status {
        ..300 => Ok(response),
        _ => Err(response.text().into()),
    }
}
