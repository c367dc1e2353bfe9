//! Ends a round: follows the nodes' advice until the cluster serves.
//!
//! Without advice, the operator only starts stopped nodes and repeats a removal that had no effect.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::advice::Advice;
use super::history::Event;
use super::plan::{Step, each};
use super::{Failure, Operator};
use crate::wait::moment;
use crate::{NodeView, Standing};

/// Enough to repair every node twice. More means that the advice goes in a circle.
const ADVICE_MAX: usize = 16;
/// The time in which a cluster must serve or give advice. It allows for several elections on a busy machine.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// The time for which advice must persist, so that the nodes have noticed the previous step.
const ADVICE_STABLE: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The relevant fields of `/api/cluster`.
#[derive(Deserialize)]
struct Overview {
    nodes: Vec<NodeView>,
    problems: Vec<String>,
    moves_pending: Option<u64>,
}

#[derive(Default)]
struct Survey {
    /// Each piece of advice, with the line that gave it.
    advice: BTreeMap<Advice, String>,
    /// The reasons why the round cannot end yet.
    obstacles: Vec<String>,
    /// A node that is still active after the request to remove it.
    unremoved: Option<u64>,
}

impl Survey {
    fn read(&mut self, node: u64, line: &str) {
        let advice = Advice::parse(node, line);
        self.advice
            .extend(advice.map(|it| (it, format!("node {node}: {line}"))));
    }
}

impl Operator<'_> {
    pub(super) async fn repair(&mut self) -> Result<(), Failure> {
        for _ in 0..ADVICE_MAX {
            for node in self.cluster.ids() {
                if !self.cluster.is_running(node) {
                    self.perform((Step::Start(node), None)).await?;
                }
            }
            let Some(steps) = Box::pin(self.await_advice()).await? else {
                return Ok(());
            };
            for step in steps {
                self.follow(step).await?;
            }
            for node in self.running() {
                self.skip_log(node);
            }
        }
        Err(format!("the nodes still give advice after {ADVICE_MAX} repairs").into())
    }

    /// Marks a node's log as read.
    pub(super) fn skip_log(&mut self, node: u64) {
        let length = self
            .cluster
            .log_path(node)
            .metadata()
            .map_or(0, |it| it.len());
        self.log_offsets.insert(node, length as usize);
    }

    /// Returns the advised steps, or `None` once the cluster serves.
    async fn await_advice(&mut self) -> Result<Option<Vec<Step>>, Failure> {
        let began = Instant::now();
        let mut since = BTreeMap::new();
        loop {
            let mut survey = self.survey().await;
            since.retain(|advice, _| survey.advice.contains_key(advice));
            if let Some((advice, line)) = survey.advice.pop_first() {
                let age = since
                    .entry(advice.clone())
                    .or_insert_with(Instant::now)
                    .elapsed();
                let is_due = match advice {
                    // These commands need a working cluster.
                    Advice::Resume | Advice::Rebalance => survey.obstacles.is_empty(),
                    _ => age >= ADVICE_STABLE,
                };
                if is_due {
                    self.note(&format!("advice from {line}"));
                    return self.steps_for(advice).await.map(Some);
                }
            } else if let Some(node) = survey
                .unremoved
                .filter(|_| began.elapsed() >= ADVICE_STABLE)
            {
                return Ok(Some(vec![Step::Remove(node)]));
            } else if survey.obstacles.is_empty() {
                match self.read_everything().await {
                    Ok(channels) => {
                        self.history.push(Event::Serving(channels));
                        return Ok(None);
                    }
                    Err(failure) => survey
                        .obstacles
                        .push(format!("all nodes are ready, but: {failure}")),
                }
            }
            if began.elapsed() > SILENCE_MAX {
                return Err(survey.obstacles.join("\n").into());
            }
            moment(POLL_PAUSE).await;
        }
    }

    async fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        for node in self.cluster.ids() {
            let Err(obstacle) = self.inspect(node, &mut survey).await else {
                continue;
            };
            let log = self.cluster.log(node);
            let unread = self.log_offsets.get(&node).and_then(|at| log.get(*at..));
            // An error at startup has no timestamp and no level.
            let is_error =
                |line: &&str| line.contains("ERROR") || !line.starts_with(char::is_numeric);
            let errors: Vec<_> = unread
                .unwrap_or_default()
                .lines()
                .filter(is_error)
                .collect();
            for line in &errors {
                survey.read(node, line);
            }
            survey.obstacles.push(match self.cluster.exit_status(node) {
                Some(status) => format!("node {node}: {status}: {errors:?}"),
                None => format!("node {node}: {obstacle}"),
            });
        }
        survey
    }

    /// Collects a node's advice. Fails unless it is ready, and all changes of the membership are complete.
    async fn inspect(&self, node: u64, survey: &mut Survey) -> Result<(), Failure> {
        let api = self.cluster.api(node);
        let ready = api.get("/readyz").await?;
        survey.read(node, &ready.text());
        let Overview {
            nodes,
            problems,
            moves_pending,
        } = api.get("/api/cluster").await?.json()?;
        for problem in &problems {
            survey.read(node, problem);
        }
        if ready.status != 200 {
            return Err(format!("not ready: {problems:?}").into());
        }
        let active: Vec<_> = nodes
            .iter()
            .filter(|it| it.state == "active" && it.up)
            .map(|it| it.id)
            .collect();
        if self.cluster.standing(node) == Standing::Leaving {
            survey.unremoved = Some(node);
            return Err("not removed".into());
        }
        match active == self.cluster.ids()
            && active.len() == nodes.len()
            && moves_pending == Some(0)
        {
            true => Ok(()),
            false => Err(format!(
                "nodes {active:?} are active, with {moves_pending:?} moves: {problems:?}"
            )
            .into()),
        }
    }

    async fn steps_for(&self, advice: Advice) -> Result<Vec<Step>, Failure> {
        let backup_of = |node| {
            let backup = self.round.restored.get(&node).copied();
            backup.ok_or_else(|| format!("node {node} reports a restore that did not run"))
        };
        let restore = |nodes: &[u64], backup| {
            each(nodes, |node| {
                [Step::Wipe(node), Step::Restore(node, backup)]
            })
        };
        let stop = |nodes: &[u64]| each(nodes, |node| [Step::Stop(node)]);
        let rejoin_others =
            |source| each(&self.cluster.others(source), |node| [Step::rejoin(node)]);
        let members = self.cluster.ids();
        let keeps_data = self.round.keeps_data && self.is_any_ready().await;
        Ok(match advice {
            Advice::RestoreAgain(node) => vec![Step::Restore(node, backup_of(node)?)],
            Advice::FinishRestore { node, others } => match keeps_data {
                true => vec![Step::Wipe(node), Step::rejoin(node)],
                false => restore(&others, backup_of(node)?),
            },
            Advice::Add(node) => vec![Step::Add(node)],
            Advice::Join(node) => {
                self.cluster.set_standing(node, Standing::Joining);
                vec![Step::Stop(node)]
            }
            Advice::FinishRecovery(node) => [
                stop(&self.cluster.others(node)),
                vec![Step::Start(node)],
                rejoin_others(node),
            ]
            .concat(),
            Advice::Rejoin(node) => vec![Step::Stop(node), Step::rejoin(node)],
            Advice::Recover if self.round.restored.is_empty() => {
                let mut candidates = self.round.source.iter().chain(&members);
                let intact = candidates.find(|it| !self.round.emptied.contains(it));
                let source = *intact.ok_or("the advice left no disk to recover from")?;
                [
                    stop(&members),
                    vec![Step::Recover(source), Step::Start(source)],
                    rejoin_others(source),
                ]
                .concat()
            }
            // A node that differs from a serving cluster has exited.
            Advice::RestoreAll if keeps_data && self.running() != members => {
                let mut exited = members;
                exited.retain(|node| !self.cluster.is_running(*node));
                each(&exited, |node| [Step::Wipe(node), Step::rejoin(node)])
            }
            // During a restore, the backup is the copy to recover from.
            Advice::RestoreAll | Advice::Recover => restore(
                &members,
                self.last_restored.ok_or("no backup was restored")?,
            ),
            Advice::RecoverChannels(node) => vec![Step::Stop(node), Step::RecoverChannels(node)],
            Advice::Rebalance => vec![Step::Rebalance],
            Advice::Resume => vec![Step::Resume],
        })
    }

    /// Performs an advised step. A `rejoin` that protects an only copy advises to try again, and then to discard it.
    async fn follow(&mut self, step: Step) -> Result<(), Failure> {
        let outcome = self.perform((step, None)).await?;
        if let Step::Rejoin { node, .. } = step
            && outcome.output.contains("move the directory away")
            && !self.round.protected.insert(node)
        {
            self.perform((Step::Wipe(node), None)).await?;
            self.perform((step, None)).await?;
        }
        Ok(())
    }

    async fn is_any_ready(&self) -> bool {
        for api in self.cluster.apis(&self.running()) {
            if api.get("/readyz").await.is_ok_and(|it| it.status == 200) {
                return true;
            }
        }
        false
    }
}
