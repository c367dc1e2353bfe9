//! Performs single steps. The product may refuse any of them: only a failure of the harness is an error.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::history::{Backup, Event};
use super::plan::{Attempt, Step};
use super::{Failure, Operator, STEP_WITHIN};
use crate::wait::{moment, wait_until};
use crate::{Cluster, Standing};

/// The longest time that [`Step::Wait`] takes.
const PARTIAL_START: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    #[default]
    Done,
    Refused,
    Interrupted,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub status: Status,
    /// Standard output and standard error.
    pub output: String,
}

impl Operator<'_> {
    /// Performs a step, and then posts and reads.
    pub(super) async fn perform(&mut self, attempt: Attempt) -> Result<Outcome, Failure> {
        let outcome = Box::pin(self.execute(attempt)).await?;
        let step = format!("{:?}", attempt.0);
        self.note(&format!("  {step}: {:?}", outcome.status));
        for line in outcome.output.lines().filter(|line| !line.is_empty()) {
            self.transcript.push(format!("             | {line}"));
        }
        let name = step.chars().take_while(char::is_ascii_alphabetic).collect();
        self.performed.push((name, outcome.status));
        Box::pin(self.probe()).await;
        Box::pin(self.probe_subscription()).await;
        Ok(outcome)
    }

    async fn execute(&mut self, (step, limit): Attempt) -> Result<Outcome, Failure> {
        match step {
            Step::Start(node) => return self.start(node, limit).await,
            Step::Stop(node) => {
                // The node may have exited by itself.
                if self.cluster.terminate(node).is_ok() {
                    self.cluster
                        .wait_ended(node, self.began, STEP_WITHIN)
                        .await?;
                }
            }
            Step::Kill(node) => self.cluster.kill(node)?,
            Step::Wipe(node) => {
                self.cluster.kill(node)?;
                wipe(self.cluster.data_dir(node))?;
                self.round.emptied.insert(node);
                self.history.push(Event::Wiped(node));
            }
            Step::Wait => {
                let waits = self
                    .running()
                    .into_iter()
                    .map(|node| self.cluster.wait_ready(node));
                let _ = timeout(PARTIAL_START, futures_util::future::join_all(waits)).await;
            }
            Step::Backup { full } => return self.back_up(full, limit).await,
            Step::Damage { seed } => self.damage_backup(seed)?,
            Step::Prune { keep } => return self.prune(keep, limit).await,
            Step::Restore(node, backup) => return self.restore(node, backup, limit).await,
            Step::Recover(node) => {
                let outcome = self.recover(node, "recover --yes", limit).await?;
                if outcome.status != Status::Refused {
                    self.round.source = Some(node);
                }
                return Ok(outcome);
            }
            Step::RecoverChannels(node) => {
                return self.recover(node, "recover --channels --yes", limit).await;
            }
            Step::Rejoin { node, delete } => {
                let words = if delete { "rejoin --delete" } else { "rejoin" };
                let outcome = self.run(local(&self.cluster, node, words), limit).await?;
                if outcome.status != Status::Refused {
                    self.round.emptied.insert(node);
                }
                return Ok(outcome);
            }
            Step::Add(node) => {
                self.enlist(node)?;
                let (api, peer) = (self.cluster.api_addr(node), self.cluster.peer_addr(node));
                let words = format!("cluster add --id {node} --api {api} --peer {peer}");
                return self.run(self.remote(&words), limit).await;
            }
            Step::Remove(node) => {
                self.cluster.set_standing(node, Standing::Leaving);
                let outcome = self
                    .run(self.remote(&format!("cluster remove {node}")), limit)
                    .await?;
                if outcome.output.contains("replication") && outcome.status == Status::Refused {
                    self.cluster.set_standing(node, Standing::Member);
                }
                return Ok(outcome);
            }
            Step::Rebalance => return self.run(self.remote("cluster rebalance"), limit).await,
            Step::Resume => return self.run(self.remote("cluster resume"), limit).await,
        }
        Ok(Outcome::default())
    }

    /// Starts a node unless it runs, and waits until it responds or exits.
    async fn start(&mut self, node: u64, limit: Option<Duration>) -> Result<Outcome, Failure> {
        self.enlist(node)?;
        if !self.cluster.is_running(node) {
            self.skip_log(node);
            self.cluster.start_node(node)?;
        }
        if let Some(limit) = limit {
            moment(limit).await;
            self.cluster.kill(node)?;
            return Ok(Outcome {
                status: Status::Interrupted,
                ..Outcome::default()
            });
        }
        let api = self.cluster.api(node);
        let status = wait_until("a started node", STEP_WITHIN, || async {
            match api.get("/livez").await {
                Ok(_) => Ok(Status::Done),
                Err(_) if !self.cluster.is_running(node) => Ok(Status::Refused),
                Err(error) => Err(error.to_string()),
            }
        });
        Ok(Outcome {
            status: status.await?,
            ..Outcome::default()
        })
    }

    /// Prepares a spare node for joining.
    fn enlist(&self, node: u64) -> Result<(), Failure> {
        if self.cluster.standing(node) == Standing::Spare {
            self.cluster.set_standing(node, Standing::Joining);
            self.cluster.update_config(node)?;
        }
        Ok(())
    }

    async fn restore(
        &mut self,
        node: u64,
        backup: Backup,
        limit: Option<Duration>,
    ) -> Result<Outcome, Failure> {
        let outcome = self
            .run(self.restore_command(&self.cluster, node, backup), limit)
            .await?;
        if outcome.status != Status::Refused {
            self.round.restored.insert(node, backup);
            let output = outcome.output.clone();
            self.history.push(Event::Restored { backup, output });
        }
        Ok(outcome)
    }

    async fn recover(
        &mut self,
        node: u64,
        words: &str,
        limit: Option<Duration>,
    ) -> Result<Outcome, Failure> {
        let outcome = self.run(local(&self.cluster, node, words), limit).await?;
        if outcome.status != Status::Refused {
            let output = outcome.output.clone();
            self.history.push(Event::Recovered { output });
        }
        Ok(outcome)
    }

    /// Builds a command that connects to the members.
    pub(super) fn remote(&self, words: &str) -> Command {
        let urls: Vec<_> = self
            .cluster
            .ids()
            .into_iter()
            .map(|node| self.cluster.api_url(node))
            .collect();
        command(
            &self.cluster,
            &format!("{words} --timeout 10s --urls {}", urls.join(",")),
        )
    }

    /// Runs a command, and kills it after `limit`. Without a limit, a command that hangs is an error.
    pub(super) async fn run(
        &self,
        mut command: Command,
        limit: Option<Duration>,
    ) -> Result<Outcome, Failure> {
        let path = self.cluster.directory().join("command.log");
        let file = File::create(&path)?;
        let mut child = command
            .stdout(file.try_clone()?)
            .stderr(file)
            .kill_on_drop(true)
            .spawn()?;
        let status = match timeout(limit.unwrap_or(STEP_WITHIN), child.wait()).await {
            Ok(exit) => match exit?.success() {
                true => Status::Done,
                false => Status::Refused,
            },
            Err(_) if limit.is_none() => {
                return Err(format!("{:?} did not end", command.as_std()).into());
            }
            Err(_) => {
                child.kill().await?;
                Status::Interrupted
            }
        };
        let output = String::from_utf8_lossy(&fs::read(path)?).into_owned();
        Ok(Outcome { status, output })
    }
}

pub fn command(cluster: &Cluster, words: &str) -> Command {
    let mut command = Command::from(cluster.client_command());
    command.args(words.split(' '));
    command
}

/// Builds a command that works on a node's data directory.
pub fn local(cluster: &Cluster, node: u64, words: &str) -> Command {
    let mut command = command(cluster, &format!("{words} --node {node} --config"));
    command.arg(cluster.config_path(node));
    command
}

pub fn wipe(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
