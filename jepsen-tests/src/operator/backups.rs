//! Takes, damages and prunes backups. A backup counts as intact only if a trial restore succeeds.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::history::{Backup, Event};
use super::plan::Step;
use super::steps::{Outcome, Status, command, local, wipe};
use super::{Failure, Operator};
use crate::{Cluster, Rng};

/// Two backups are needed, and a busy machine may make some attempts time out.
const BACKUP_ATTEMPTS_MAX: usize = 5;

impl Operator<'_> {
    pub(super) async fn back_up(
        &mut self,
        full: bool,
        limit: Option<Duration>,
    ) -> Result<Outcome, Failure> {
        let mut outcome = self.run(self.create_command(full), limit).await?;
        if outcome.output.contains("needs its own target") {
            self.target += 1;
            outcome = self.run(self.create_command(full), limit).await?;
        }
        if outcome.status == Status::Done {
            let backup = self
                .stored_backups()
                .pop()
                .ok_or("a successful backup left no manifest")?;
            self.backups.push(backup);
            self.history.push(Event::BackedUp(backup));
        }
        Ok(outcome)
    }

    pub(super) async fn prune(
        &mut self,
        keep: u64,
        limit: Option<Duration>,
    ) -> Result<Outcome, Failure> {
        let before = self.newest_intact().await?;
        let mut prune = command(&self.cluster, &format!("backup prune --keep {keep}"));
        prune.arg(self.folder(self.target));
        let outcome = self.run(prune, limit).await?;
        let after = self.newest_intact().await?;
        self.history.push(Event::Pruned { before, after });
        Ok(outcome)
    }

    /// Flips a bit in a part or the catalog of the newest backup, if there is one.
    pub(super) fn damage_backup(&self, seed: u64) -> Result<(), Failure> {
        let Some(newest) = self.stored_backups().pop() else {
            return Ok(());
        };
        let (mut rng, prefix) = (Rng::new(seed), format!("{:08}-", newest.number));
        // An interrupted run may have left a second folder with this number.
        for folder in entries(&self.folder(self.target)) {
            let is_newest = folder
                .file_name()
                .is_some_and(|it| it.to_string_lossy().starts_with(&prefix));
            if let Some(file) = rng.shuffled(&entries(&folder)).pop().filter(|_| is_newest) {
                let mut bytes = fs::read(&file)?;
                let middle = bytes.len() / 2;
                if let Some(byte) = bytes.get_mut(middle) {
                    *byte ^= 1;
                }
                fs::write(file, bytes)?;
            }
        }
        Ok(())
    }

    /// Chooses two intact backups, and takes new ones if necessary. Half of the time, the first is the one that was
    /// chosen last.
    pub(super) async fn choose_backups(&mut self, mut rng: Rng) -> Result<Vec<Backup>, Failure> {
        let mut candidates = rng.shuffled(&self.backups);
        candidates.extend(self.last_restored.filter(|_| rng.below(2) == 0));
        let mut chosen = Vec::new();
        for _ in 0..candidates.len() + BACKUP_ATTEMPTS_MAX {
            if candidates.is_empty() {
                self.perform((Step::Backup { full: true }, None)).await?;
                candidates.extend(self.backups.last());
            }
            if let Some(backup) = candidates.pop().filter(|it| !chosen.contains(it))
                && self.is_intact(backup).await?
            {
                chosen.push(backup);
            }
            if let [first, _] = chosen[..] {
                self.last_restored = Some(first);
                return Ok(chosen);
            }
        }
        Err("a serving cluster produced no backup that can be restored".into())
    }

    pub(super) fn restore_command(&self, cluster: &Cluster, node: u64, backup: Backup) -> Command {
        let mut restore = local(
            cluster,
            node,
            &format!("restore --yes --backup {}", backup.number),
        );
        restore.arg(self.folder(backup.target));
        restore
    }

    fn create_command(&self, full: bool) -> Command {
        let mut create = self.remote("backup create");
        create
            .arg(self.folder(self.target))
            .args(full.then_some("--full"));
        create
    }

    async fn newest_intact(&self) -> Result<Option<Backup>, Failure> {
        for backup in self.stored_backups().into_iter().rev() {
            if self.is_intact(backup).await? {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    async fn is_intact(&self, backup: Backup) -> Result<bool, Failure> {
        wipe(self.drill.data_dir(1))?;
        let outcome = self
            .run(self.restore_command(&self.drill, 1, backup), None)
            .await?;
        Ok(outcome.status == Status::Done)
    }

    /// Lists the manifests in the current target, oldest first.
    fn stored_backups(&self) -> Vec<Backup> {
        let backup = |path: &PathBuf| {
            let number = path
                .file_name()?
                .to_str()?
                .strip_suffix(".json")?
                .parse()
                .ok()?;
            Some(Backup {
                target: self.target,
                number,
            })
        };
        entries(&self.folder(self.target))
            .iter()
            .filter_map(backup)
            .collect()
    }

    fn folder(&self, target: u64) -> PathBuf {
        self.cluster.directory().join(format!("backups/{target}"))
    }
}

/// Lists a directory in order. Anything else has no entries.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let found = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = found.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
