//! Follows the quotas in the directory, and tells the peers what this node has measured and admitted.
//!
//! A node sends only changes, so an idle cluster sends nothing.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::MachineError;
use accord_machine::View;
use accord_machine::directory::QUOTA_LEVEL;
use accord_machine::directory::quotas;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::Peer;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::ServerId;
use super::State;
use super::Usage;
use super::shares::Shares;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The interval between checks for peers that have gone down or come back.
const TICK: Duration = PING_EVERY.saturating_mul(3);
const PEER_DEADLINE: Duration = Duration::from_secs(2);
/// The number of shares, and of written amounts, at which a report is full. Each takes under 100 bytes.
const ITEMS_MAX: usize = 8_192;
const BODY_BYTES_MAX: usize = 8 << 20;

/// Reports the sender's changes. At most one is in flight to each peer, so they arrive in order.
pub(crate) struct ReportUsage;

impl Request for ReportUsage {
    const KIND: u8 = 46;
    const LEVEL: u32 = QUOTA_LEVEL;
    type Body = Bincode<Report, BODY_BYTES_MAX>;
    type Response = Empty;
}

#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// Whether the sender has none of the receiver's shares, because it has restarted or lost the link.
    wants_all: bool,
    shares: BTreeMap<ServerId, Shares>,
    /// The bytes admitted since the last report. They are not sent again after a failure.
    written: BTreeMap<ServerId, u64>,
}

pub(crate) struct Exchange {
    usage: Arc<Usage>,
    directory: Watched,
    /// The revision up to which the quotas are loaded.
    revision: u64,
    /// One for each peer that is up, while any server has a quota.
    outboxes: BTreeMap<NodeId, Outbox>,
    /// Each call yields its report if it has failed.
    calls: FuturesUnordered<BoxFuture<'static, (NodeId, Option<Report>)>>,
}

#[derive(Default)]
struct Outbox {
    is_sending: bool,
    wants_all: bool,
    changed: BTreeSet<ServerId>,
    written: BTreeMap<ServerId, u64>,
}

#[allow(
    clippy::unnecessary_wraps,
    reason = "all handlers have the same signature"
)]
pub(crate) fn serve(usage: &Arc<Usage>, from: NodeId, report: Report) -> Result<(), Rejection> {
    let state = &mut *lock(&usage.state);
    for (server, shares) in report.shares {
        state.record(server, from, shares);
    }
    for (server, bytes) in report.written {
        if let Some(limited) = state.limited.get_mut(&server) {
            limited.gate.charge(bytes, usage.now());
        }
    }
    if report.wants_all {
        state.for_exchange.uninformed.insert(from);
        usage.exchange_wakeup.notify_one();
    }
    Ok(())
}

impl Controller for Exchange {
    const NAME: &'static str = "usage-exchange";
    /// Merges the writes of this time into one report. Each node can spend a rate once during it.
    const PAUSE: Duration = Duration::from_millis(100);

    async fn step(&mut self) -> Result<Next, ReadError> {
        self.follow_quotas()?;
        while let Some(Some(ended)) = self.calls.next().now_or_never() {
            self.end_call(ended);
        }
        let mut peers = self.usage.groups.ctx.peers();
        let has_quotas = !lock(&self.usage.state).limited.is_empty();
        peers.retain(|peer| has_quotas && peer.is_up());
        for (peer, report) in self.prepare(peers) {
            let (node, call) = (
                peer.node(),
                ReportUsage::call(&peer, &report, PEER_DEADLINE),
            );
            let ended = call.map(move |result| (node, result.is_err().then_some(report)));
            self.calls.push(ended.boxed());
        }
        Ok(match has_quotas {
            true => Next::Beat(TICK),
            false => Next::Event,
        })
    }

    async fn event(&mut self) {
        tokio::select! {
            biased;
            Some(ended) = self.calls.next() => self.end_call(ended),
            () = self.directory.changed() => {}
            () = self.usage.exchange_wakeup.notified() => {}
        }
    }
}

impl Exchange {
    pub(crate) async fn start(usage: Arc<Usage>, watch: DirectoryWatch) -> Exchange {
        Exchange {
            usage,
            directory: watch.of(|revisions| revisions.quotas).await,
            revision: 0,
            outboxes: BTreeMap::new(),
            calls: FuturesUnordered::new(),
        }
    }

    fn follow_quotas(&mut self) -> Result<(), ReadError> {
        let rows = &self.directory.replica.rows;
        let revision = quotas::revision(rows).map_err(storage_error)?;
        let changed = self.changed_servers(rows, revision);
        for server in changed.map_err(storage_error)? {
            self.usage.load_quota(server)?;
            // The quota may have been removed and set again. A peer that saw the removal has dropped the shares.
            lock(&self.usage.state).for_exchange.changed.insert(server);
        }
        self.revision = revision;
        Ok(())
    }

    /// Lists the servers whose quota may have changed up to a revision.
    fn changed_servers(
        &self,
        rows: &dyn View,
        last: u64,
    ) -> Result<BTreeSet<ServerId>, MachineError> {
        let mut servers = BTreeSet::new();
        for revision in self.revision + 1..=last {
            let Some(server) = quotas::changed(rows, revision)? else {
                servers.extend(quotas::servers(rows)?);
                servers.extend(lock(&self.usage.state).limited.keys());
                break;
            };
            servers.insert(server);
        }
        Ok(servers)
    }

    /// Distributes the changes to the outboxes of these peers, and returns the reports that can be sent now.
    fn prepare(&mut self, peers: Vec<Peer>) -> Vec<(Peer, Report)> {
        let state = &mut *lock(&self.usage.state);
        self.outboxes.retain(|node, _| {
            let is_up = peers.iter().any(|peer| peer.node() == *node);
            if !is_up {
                state.forget(*node);
            }
            is_up
        });
        let (input, this_node) = (take(&mut state.for_exchange), self.usage.groups.ctx.node());
        let mut reports = Vec::new();
        for peer in peers {
            let is_new = !self.outboxes.contains_key(&peer.node());
            let outbox = self.outboxes.entry(peer.node()).or_default();
            outbox.wants_all |= is_new;
            outbox.changed.extend(&input.changed);
            if is_new || input.uninformed.contains(&peer.node()) {
                outbox.changed.extend(state.reports.keys());
            }
            for (server, bytes) in &input.written {
                *outbox.written.entry(*server).or_default() += bytes;
            }
            reports.extend(outbox.take_report(state, this_node).map(|it| (peer, it)));
        }
        reports
    }

    fn end_call(&mut self, (node, failed): (NodeId, Option<Report>)) {
        if let Some(outbox) = self.outboxes.get_mut(&node) {
            outbox.is_sending = false;
            if let Some(report) = failed {
                outbox.wants_all |= report.wants_all;
                outbox.changed.extend(report.shares.into_keys());
            }
        }
    }
}

impl Outbox {
    fn take_report(&mut self, state: &State, this_node: NodeId) -> Option<Report> {
        if self.is_sending {
            return None;
        }
        let written = std::iter::from_fn(|| self.written.pop_first());
        let mut report = Report {
            written: written.take(ITEMS_MAX).collect(),
            wants_all: take(&mut self.wants_all),
            shares: BTreeMap::new(),
        };
        let mut items = 0;
        while items < ITEMS_MAX
            && let Some(server) = self.changed.pop_first()
        {
            if let Some(shares) = state.reports.get(&server).and_then(|it| it.get(&this_node)) {
                items += 1 + shares.len();
                report.shares.insert(server, shares.clone());
            }
        }
        self.is_sending = report != Report::default();
        self.is_sending.then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::channel::Size;

    use super::super::shares::Measured;
    use super::*;
    use crate::rpc::format::Format;

    #[test]
    fn golden() {
        let size = Size {
            bytes: 200,
            messages: 3,
        };
        let shares = Shares::from([(
            vec![1, 2],
            Measured {
                size,
                applied: 9,
                channels: 1,
            },
        )]);
        let report = Report {
            wants_all: true,
            shares: BTreeMap::from([([7; 16], shares)]),
            written: BTreeMap::from([([8; 16], 50)]),
        };
        let expected: [&[u8]; 5] = [
            &[1, 1],
            &[7; 16],
            &[1, 2, 1, 2, 200, 3, 9, 1, 1],
            &[8; 16],
            &[50],
        ];
        let bytes = <ReportUsage as Request>::Body::encode(&report);
        assert_eq!(bytes, expected.concat());
    }
}
