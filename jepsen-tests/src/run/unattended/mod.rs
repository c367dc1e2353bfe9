//! An episode in which the cluster must heal itself: bits flip, one disk is wiped, and one node dies for good.
//!
//! It begins with one round of each kind of flip. In the time that remains, most rounds have overlapping faults.
//!
//! A large episode also kills and restarts nodes, rests between its rounds, and requests the scrubs that find its flips.
//!
//! The episode's clients and checker cover the data. A step that fails is a breach of contract, and ends the script.

mod checks;
mod files;
mod last_copy;
mod overlap;
mod text;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::Say;
use super::settings::Settings;
use super::upgrade::Failure;
use crate::client::api::Api;
use crate::client::wire::ClusterView;
use crate::cluster::members::Standing;
use crate::history::state::Kind;
use crate::history::{Bite, FaultRecord, Nanos};
use crate::nemesis::flips::{ATTEMPTS_MAX, Fate, Flip, Scrubs};
use crate::nemesis::{BIT_FLIPS, FaultKind};
use crate::rng::Rng;
use crate::wait::{moment, wait_until};
use crate::workload::Workload;
use crate::workload::context::Context;
use crate::world::{World, WorldOptions, tables};
pub(super) use checks::{check_ending, server_errors};
use files::Refusals;
pub(super) use last_copy::check_last_copy;
use text::{Target, Text};

pub const NODES: u64 = 5;
/// Half the usual rate, so that an hour's history fits in memory.
pub const RATE: f64 = 60.0;
/// The usual workloads without those whose history grows too fast for an hour.
pub const WORKLOADS: [Workload; 9] = [
    Workload::Append,
    Workload::Sockets,
    Workload::Streams,
    Workload::Retries,
    Workload::Conditional,
    Workload::Changes,
    Workload::Members,
    Workload::State(Kind::Register),
    Workload::State(Kind::Bank),
];

/// Longer than a restart, so that normally only the dead node is replaced.
const REPLACE_DEAD_AFTER_MS: u64 = 6_000;
/// The limit on each wait of the script.
const STEP_WITHIN: Duration = Duration::from_secs(180);
/// A large cluster moves thousands of replicas, at 40 a second.
const LARGE_REPAIR_WITHIN: Duration = Duration::from_secs(900);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The delay with which the supervisor starts a process that has exited.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Short enough that scrubs find many flips before an erasure compacts their files.
const SCRUB_INTERVAL_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    /// One flip at any byte of any table file.
    Anywhere,
    /// Flips in the text of different channels, on two or more nodes.
    InText,
}

/// Turns on the settings with which a cluster heals itself, and drops the means of other faults.
pub(super) fn configure(options: WorldOptions) -> WorldOptions {
    WorldOptions {
        own_disks: false,
        shim: false,
        cluster_keys: format!(
            "auto_rejoin = true\nreplace_dead_after_ms = {REPLACE_DEAD_AFTER_MS}\n"
        ),
        extra: format!(
            "{}\n[storage]\nscrub_interval_ms = {SCRUB_INTERVAL_MS}\n",
            options.extra
        ),
        ..options
    }
}

/// Returns the limit on a rejoin, a replacement or a whole scrub.
fn repair_within(settings: &Settings) -> Duration {
    match settings.is_large() {
        true => LARGE_REPAIR_WITHIN,
        false => STEP_WITHIN,
    }
}

/// Returns one record for each step.
pub(super) async fn run(
    world: &World,
    context: &Arc<Context>,
    settings: &Settings,
    say: Say<'_>,
) -> Vec<FaultRecord> {
    let refusals = &Refusals::default();
    let mut script = Script {
        refusals,
        world,
        context,
        settings,
        say,
        rng: Rng::new(settings.seed ^ 0xf11b),
        flipped: BTreeSet::new(),
        records: Vec::new(),
    };
    let followed = tokio::select! {
        followed = Box::pin(script.follow(settings.time)) => followed,
        Err(error) = supervise(world, refusals, say) => Err(error),
    };
    if let Err(error) = followed {
        context.odd(format!("the cluster did not heal itself: {error}"));
    }
    let nodes = world.cluster().slot_ids().into_iter();
    let logs: Vec<(u64, String)> = nodes
        .map(|node| (node, world.cluster().log(node)))
        .collect();
    let false_reports = checks::false_reports(&logs, &script.flipped);
    for violation in false_reports
        .into_iter()
        .chain(checks::overlapping_pauses(&logs))
    {
        context.odd(violation);
    }
    script.records
}

async fn supervise(
    world: &World,
    refusals: &Refusals,
    say: Say<'_>,
) -> Result<Infallible, Failure> {
    loop {
        moment(RESTART_DELAY).await;
        world.raise_ended()?;
        refusals.restart(world.cluster(), say)?;
    }
}

async fn wait_ok(api: &Api, path: &str, within: Duration) -> Result<(), Failure> {
    let what = format!("{path} of node {}", api.node());
    let answered = wait_until(&what, within, || async {
        moment(LOOK_EVERY).await;
        let response = api.get(path).await.map_err(|it| it.to_string())?;
        (response.status == 200)
            .then_some(())
            .ok_or(response.text())
    });
    Ok(Box::pin(answered).await?)
}

struct Script<'a> {
    world: &'a World,
    context: &'a Arc<Context>,
    settings: &'a Settings,
    say: Say<'a>,
    rng: Rng,
    refusals: &'a Refusals,
    /// The nodes and names of all damaged table files.
    flipped: BTreeSet<(u64, String)>,
    records: Vec<FaultRecord>,
}

impl Script<'_> {
    /// Wipes a disk after a third of `time`, and kills a node after two thirds. Both kinds of round come first.
    async fn follow(&mut self, time: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        let posting = Box::pin(Text::post(self.context, &mut self.rng));
        let text = timeout(STEP_WITHIN, posting).await??;
        for round in [Round::InText, Round::Anywhere] {
            self.prove(round, &text).await?;
        }
        self.restart_if_large().await?;
        self.rounds_until(began + time / 3, &text).await?;
        Box::pin(self.wipe_disk()).await?;
        self.rounds_until(began + time * 2 / 3, &text).await?;
        Box::pin(self.lose_node()).await?;
        self.rounds_until(began + time, &text).await
    }

    async fn rounds_until(&mut self, end: Instant, text: &Text) -> Result<(), Failure> {
        while Instant::now() < end {
            match self.rng.below(8) {
                0 => _ = Box::pin(self.round(Round::InText, text)).await?,
                1 => _ = Box::pin(self.round(Round::Anywhere, text)).await?,
                2 => Box::pin(self.damage_all_copies(text)).await?,
                _ => Box::pin(self.overlap(text)).await?,
            }
            self.restart_if_large().await?;
        }
        Ok(())
    }

    /// Kills a node between two rests, and starts it again.
    async fn restart_if_large(&mut self) -> Result<(), Failure> {
        if !self.settings.is_large() {
            return Ok(());
        }
        moment(self.settings.rest()).await;
        let (node, began) = (
            *self.rng.pick(&self.world.cluster().ids()),
            self.context.clock.now(),
        );
        self.world.hold_down(node)?;
        moment(RESTART_DELAY).await;
        self.world.let_up(node)?;
        Box::pin(self.wait_intact()).await?;
        let (detail, evidence) = (
            format!("node {node} was killed"),
            "it is ready again".to_owned(),
        );
        self.record(
            FaultKind::Kill.name(),
            detail,
            vec![node],
            began,
            Bite::Yes { evidence },
        );
        moment(self.settings.rest()).await;
        Ok(())
    }

    /// Repeats a round until compactions have left enough of its flips to be repaired.
    async fn prove(&mut self, round: Round, text: &Text) -> Result<(), Failure> {
        let repairs_min = match round {
            Round::Anywhere => 1,
            Round::InText => 2,
        };
        for _ in 0..ATTEMPTS_MAX {
            if Box::pin(self.round(round, text)).await? >= repairs_min {
                return Ok(());
            }
        }
        let evidence = format!("too few flips needed a repair in {ATTEMPTS_MAX} rounds");
        let (detail, now) = (format!("{round:?}"), self.context.clock.now());
        self.record(BIT_FLIPS, detail, Vec::new(), now, Bite::No { evidence });
        Ok(())
    }

    /// Returns the number of repaired flips.
    async fn round(&mut self, round: Round, text: &Text) -> Result<usize, Failure> {
        timeout(STEP_WITHIN, Box::pin(text.flush(&mut self.rng))).await??;
        let pause = Duration::from_millis(self.rng.below(SCRUB_INTERVAL_MS));
        moment(tables::AGE_MIN + pause).await;
        let (targets, began) = (self.choose(round, text), self.context.clock.now());
        Box::pin(self.flip(&targets, began)).await
    }

    /// Flips a bit in each target. Returns the number of repaired flips.
    async fn flip(&mut self, targets: &[Target], began: Nanos) -> Result<usize, Failure> {
        let mut flips = Vec::new();
        for Target {
            node, table, bytes, ..
        } in targets
        {
            self.flipped.insert((*node, table.name()));
            flips.extend(Flip::make(
                self.world,
                *node,
                table,
                bytes.clone(),
                &mut self.rng,
            )?);
        }
        // In the other rounds, the scrub has to find the flips.
        if self.rng.below(2) == 0 {
            join_all(targets.iter().map(|target| target.read(self.context))).await;
        }
        Box::pin(self.await_repairs(&flips, began)).await
    }

    fn choose(&mut self, round: Round, text: &Text) -> Vec<Target> {
        let cluster = self.world.cluster();
        let nodes = self.rng.shuffled(&cluster.ids());
        match round {
            Round::Anywhere => {
                let tables = self.rng.shuffled(&tables::list(cluster.data_dir(nodes[0])));
                let whole = |table: tables::Table| Target {
                    node: nodes[0],
                    bytes: 0..table.bytes,
                    table,
                    channel: None,
                };
                tables.into_iter().take(1).map(whole).collect()
            }
            Round::InText => {
                let count = 2 + self.rng.below(nodes.len() as u64 - 1) as usize;
                text.find(cluster, &nodes, count, &mut self.rng)
            }
        }
    }

    /// Returns the number of flips that the nodes repaired. Compactions replaced the others.
    async fn await_repairs(&mut self, flips: &[Flip], began: Nanos) -> Result<usize, Failure> {
        if flips.is_empty() {
            return Ok(0);
        }
        // A periodic scrub works only a twentieth of the time.
        let scrubs = match self.settings.is_large() {
            true => Scrubs::Requested,
            false => Scrubs::Periodic,
        };
        let follows = flips.iter().map(|flip| flip.follow(self.world, scrubs));
        let fates: Vec<Fate> = join_all(follows)
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        self.wait_intact().await?;
        let repaired = fates.iter().filter(|fate| **fate == Fate::Repaired).count();
        let detail: Vec<String> = flips.iter().map(Flip::to_string).collect();
        let nodes = flips.iter().map(|flip| flip.node).collect();
        let evidence = format!(
            "{repaired} repaired, {} compacted unread",
            flips.len() - repaired
        );
        self.record(
            BIT_FLIPS,
            detail.join("; "),
            nodes,
            began,
            Bite::Yes { evidence },
        );
        Ok(repaired)
    }

    async fn wipe_disk(&mut self) -> Result<(), Failure> {
        let (cluster, began) = (self.world.cluster(), self.context.clock.now());
        let node = *self.rng.pick(&cluster.ids());
        self.world.hold_down(node)?;
        std::fs::remove_dir_all(cluster.data_dir(node))?;
        std::fs::create_dir(cluster.data_dir(node))?;
        self.world.let_up(node)?;
        self.wait_intact().await?;
        let detail = format!("the disk of node {node} was wiped");
        let evidence = "the node rejoined, and is ready".to_owned();
        self.record(
            "wipe_disk",
            detail,
            vec![node],
            began,
            Bite::Yes { evidence },
        );
        Ok(())
    }

    async fn lose_node(&mut self) -> Result<(), Failure> {
        let (cluster, began) = (self.world.cluster(), self.context.clock.now());
        let node = *self.rng.pick(&cluster.ids());
        cluster.set_standing(node, Standing::Dead);
        cluster.kill(node)?;
        let api = cluster.api(cluster.ids()[0]);
        let within = repair_within(self.settings);
        let replaced = wait_until("the dead node's replacement", within, || async {
            moment(LOOK_EVERY).await;
            for channel in &self.context.channels {
                let view = api.channel_view(&channel.channel).await;
                let view = view.map_err(|error| error.to_string())?;
                if view.replicas.contains(&node) {
                    return Err(format!("{view:?}"));
                }
            }
            Ok(())
        });
        Box::pin(replaced).await?;
        self.wait_intact().await?;
        let detail = format!("node {node} died for good");
        let evidence = "its replicas were created on other nodes".to_owned();
        self.record(
            "lose_node",
            detail,
            vec![node],
            began,
            Bite::Yes { evidence },
        );
        Ok(())
    }

    /// Waits until every live node is ready, and reports neither damage nor a pending move.
    async fn wait_intact(&self) -> Result<(), Failure> {
        let cluster = self.world.cluster();
        for api in cluster.apis(&cluster.ids()) {
            let is_intact = |view: &ClusterView| {
                view.replicas_damaged == Some(0) && view.moves_pending == Some(0)
            };
            let what = format!("node {} to be ready and report no damage", api.node());
            let intact = wait_until(&what, repair_within(self.settings), || async {
                let ready = api
                    .get("/readyz")
                    .await
                    .map_err(|error| error.to_string())?;
                let view = api.cluster().await.map_err(|error| error.to_string())?;
                if ready.status == 200 && is_intact(&view) {
                    return Ok(view);
                }
                moment(LOOK_EVERY).await;
                Err(format!("{}; {view:?}", ready.text()))
            });
            let view = Box::pin(intact).await?;
            if view.replicas_diverged != Some(0) {
                return Err(format!("replicas have diverged: {view:?}").into());
            }
        }
        Ok(())
    }

    fn record(&mut self, kind: &str, detail: String, nodes: Vec<u64>, began: Nanos, bite: Bite) {
        let now = self.context.clock.now();
        let (Bite::Yes { evidence } | Bite::No { evidence }) = &bite;
        let (at, took) = (
            Duration::from_nanos(began),
            Duration::from_nanos(now - began),
        );
        (self.say)(&format!("{at:.0?}: {detail}: {evidence} after {took:.1?}"));
        self.records.push(FaultRecord {
            kind: kind.to_owned(),
            detail,
            nodes,
            began,
            ended: Some(now),
            clock_offsets_ms: Vec::new(),
            bite,
        });
    }
}
