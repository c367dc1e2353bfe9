//! A round whose faults overlap, each on another node. They begin one after another, and end in any order.
//!
//! A round leaves one intact copy of everything, and destroys no majority of the stores, which would need an operator.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::text::Text;
use super::{LOOK_EVERY, STEP_WITHIN, Script, checks, repair_within};
use crate::history::{Bite, ChannelIx, OVERLAP, Outcome};
use crate::nemesis::flips::Flip;
use crate::rng::Rng;
use crate::run::upgrade::Failure;
use crate::wait::{moment, wait_until};
use crate::workload::rest::{Post, Rest};
use crate::world::tables::{self, Table};

/// The longest pause between two steps. A repair, a rejoin or a replacement can begin in it.
const GAP_MS_MAX: u64 = 8_000;
/// The time in which a channel with an intact majority must accept a post: two of P17's periods.
const SERVES_WITHIN: Duration = Duration::from_secs(30);
const REJOINS: &str = "created an empty store, with which this node rejoins";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The node is down.
    Away,
    /// The node restarts on an empty data directory, until its volume returns.
    Unmount,
    /// A bit flips in a table file.
    Table,
    /// A bit flips in another file, which the next scrub must replace.
    File,
    /// The same, but the node restarts first, and may have to replace its store.
    FileAndCrash,
}

struct Struck {
    fault: Fault,
    node: u64,
    /// The number of the node's rejoins before the fault.
    rejoins: usize,
}

/// Returns any two faults, and sometimes a further absence.
fn plan(rng: &mut Rng) -> Vec<Fault> {
    use Fault::{Away, File, FileAndCrash, Table, Unmount};
    let first = *rng.pick(&[Away, Unmount, Table, File, FileAndCrash]);
    let partners: &[Fault] = match first {
        FileAndCrash => &[Away, Table, File],
        // A volume returns, so the cluster must not give up two of them.
        Unmount => &[Away, Table, File, Unmount],
        Away | Table | File => &[Away, Table, Unmount, FileAndCrash],
    };
    let mut faults = vec![first, *rng.pick(partners)];
    faults.extend((rng.below(4) == 0).then_some(Away));
    rng.shuffled(&faults)
}

impl Script<'_> {
    pub(super) async fn overlap(&mut self, text: &Text) -> Result<(), Failure> {
        timeout(STEP_WITHIN, Box::pin(text.flush(&mut self.rng))).await??;
        moment(tables::AGE_MIN).await;
        Box::pin(self.wait_complete()).await?;
        let (faults, began) = (plan(&mut self.rng), self.context.clock.now());
        let mut nodes = self.rng.shuffled(&self.world.cluster().ids());
        nodes.truncate(faults.len());
        let detail = format!("{faults:?} on nodes {nodes:?}");
        let survived = Box::pin(self.survive(&faults, &nodes)).await;
        let evidence = match &survived {
            Ok(served) => format!("{served} channels had to serve, and the cluster healed"),
            Err(_) => "the round failed".to_owned(),
        };
        self.record(OVERLAP, detail, nodes, began, Bite::Yes { evidence });
        survived.map(drop)
    }

    /// Returns the number of channels that served during all faults.
    async fn survive(&mut self, faults: &[Fault], nodes: &[u64]) -> Result<usize, Failure> {
        let (cluster, began) = (self.world.cluster(), self.context.clock.now());
        let (mut struck, mut flips, mut served) = (Vec::new(), Vec::new(), 0);
        for (&fault, &node) in faults.iter().zip(nodes) {
            let rejoins = self.rejoins(node);
            struck.push(Struck {
                fault,
                node,
                rejoins,
            });
            flips.extend(self.strike(fault, node)?);
            self.gap().await;
            served = Box::pin(self.check_service(&nodes[..struck.len()])).await?;
        }
        for each in self.rng.shuffled(&Vec::from_iter(&struck)) {
            self.end(each)?;
            self.gap().await;
        }
        Box::pin(self.await_repairs(&flips, began)).await?;
        Box::pin(self.wait_intact()).await?;
        for Struck {
            fault,
            node,
            rejoins,
        } in struck
        {
            if fault == Fault::FileAndCrash {
                self.may_refuse.store(0, Ordering::Relaxed);
                self.world.let_up(node)?;
                delete_old_stores(cluster.data_dir(node))?;
            } else if fault == Fault::File {
                let apis = cluster.apis(&cluster.ids());
                Box::pin(checks::scrub(&apis, repair_within(self.settings))).await?;
                self.world.hold_down(node)?;
                self.world.let_up(node)?;
                Box::pin(self.wait_intact()).await?;
            }
            let must_keep_store = !matches!(fault, Fault::Unmount | Fault::FileAndCrash);
            if must_keep_store && self.rejoins(node) > rejoins {
                return Err(format!("node {node} gave up its store after {fault:?}").into());
            }
        }
        Ok(served)
    }

    fn strike(&mut self, fault: Fault, node: u64) -> Result<Option<Flip>, Failure> {
        let dir = self.world.cluster().data_dir(node);
        self.report(node, &format!("{fault:?} begins"));
        match fault {
            Fault::Away => self.world.hold_down(node)?,
            Fault::Unmount => {
                self.world.hold_down(node)?;
                fs::rename(dir, volume(dir))?;
                fs::create_dir(dir)?;
                self.world.let_up(node)?;
            }
            Fault::Table => {
                if let Some(table) = self.rng.shuffled(&tables::list(dir)).first() {
                    self.flipped.insert((node, table.name()));
                    return Ok(Flip::make(
                        self.world,
                        node,
                        table,
                        0..table.bytes,
                        &mut self.rng,
                    )?);
                }
            }
            Fault::File => self.flip_other_file(node)?,
            Fault::FileAndCrash => {
                self.world.hold_down(node)?;
                self.flip_other_file(node)?;
                self.world.cluster().start_node(node)?;
                self.may_refuse.store(node, Ordering::Relaxed);
            }
        }
        Ok(None)
    }

    fn end(&self, struck: &Struck) -> Result<(), Failure> {
        let (node, dir) = (struck.node, self.world.cluster().data_dir(struck.node));
        match struck.fault {
            Fault::Away => self.report(node, "it returns"),
            Fault::Unmount => {
                self.world.hold_down(node)?;
                if self.rejoins(node) > struck.rejoins {
                    // The cluster has decided that it can spare the volume, and would refuse it.
                    self.report(node, "it has given up its volume, and restarts");
                    fs::remove_dir_all(volume(dir))?;
                } else {
                    self.report(node, "its volume returns");
                    fs::remove_dir_all(dir)?;
                    fs::rename(volume(dir), dir)?;
                }
            }
            Fault::Table | Fault::File | Fault::FileAndCrash => return Ok(()),
        }
        Ok(self.world.let_up(node)?)
    }

    fn flip_other_file(&mut self, node: u64) -> Result<(), Failure> {
        let files = other_files(self.world.cluster().data_dir(node))?;
        for path in self.rng.shuffled(&files) {
            // A journal file ends in zeros that it has not used yet, and a running node deletes files.
            let content = fs::read(&path).unwrap_or_default();
            let Some(last) = content.iter().rposition(|byte| *byte != 0) else {
                continue;
            };
            let bytes = last as u64 + 1;
            let (file, at, bit) = (
                Table { path, bytes },
                self.rng.below(bytes),
                self.rng.below(8),
            );
            if file.flip(at, bit).is_ok() {
                self.report(
                    node,
                    &format!("bit {bit} of byte {at} flipped in {}", file.name()),
                );
                return Ok(());
            }
        }
        Err(format!("node {node} has no file to damage").into())
    }

    /// Posts to each channel that has a majority on the other nodes, if the directory has one. Returns their number.
    async fn check_service(&mut self, struck: &[u64]) -> Result<usize, Failure> {
        let mut intact = self.world.cluster().ids();
        intact.retain(|node| !struck.contains(node));
        if intact.len() <= struck.len() {
            return Ok(0);
        }
        let (via, id) = (*self.rng.pick(&intact), self.rng.next_u64());
        let channels = self.context.channel_ixs().zip(&self.context.channels);
        let posts =
            channels.map(|(index, it)| Box::pin(self.post((index, &it.channel), via, struck, id)));
        Ok(try_join_all(posts)
            .await?
            .into_iter()
            .filter(|it| *it)
            .count())
    }

    /// Returns false if the channel may lack an intact majority.
    async fn post(
        &self,
        (index, channel): (ChannelIx, &str),
        via: u64,
        struck: &[u64],
        id: u64,
    ) -> Result<bool, Failure> {
        let cluster = self.world.cluster();
        let (api, mut intact) = (cluster.api(via), cluster.apis(&cluster.ids()));
        intact.retain(|it| !struck.contains(&it.node()));
        let address = self.context.nodes().into_iter().find(|it| it.id == via);
        let address = address.ok_or("a live node has no address")?;
        let key = format!("overlap-{id}-{}", index.0);
        let post = Post {
            channel: index,
            user: OVERLAP.to_owned(),
            body: key.clone(),
            key: Some(key),
            if_head: None,
        };
        let what =
            format!("a post to channel {channel} through node {via}, beside nodes {struck:?}");
        let posted = wait_until(&what, SERVES_WITHIN, || async {
            let mut rest = Rest::new(Arc::clone(self.context));
            let outcome = rest.append(address, &post).await;
            if matches!(outcome, Outcome::Ok { .. }) {
                return Ok(true);
            }
            moment(LOOK_EVERY).await;
            // A move needs a majority of its target too. Reading the moves first misses none that ends meanwhile.
            let moves = api
                .get("/api/cluster/moves")
                .await
                .map_err(|it| it.to_string())?;
            // A node without a replica may ask one that is struck.
            let views = join_all(intact.iter().map(|it| it.channel_view(channel))).await;
            let view = views.into_iter().flatten().next();
            let view =
                view.ok_or_else(|| format!("{outcome:?}, and no node knows its replicas"))?;
            let is_moving = moves.text().contains(channel);
            let hit = struck
                .iter()
                .filter(|it| is_moving || view.replicas.contains(it));
            match 2 * hit.count() < view.replicas.len() {
                true => Err(format!("{outcome:?}; {view:?}")),
                false => Ok(false),
            }
        });
        Ok(Box::pin(posted).await?)
    }

    /// Waits until no replica lags behind from an earlier round, so that each counts as an intact copy.
    async fn wait_complete(&self) -> Result<(), Failure> {
        let cluster = self.world.cluster();
        for api in cluster.apis(&cluster.ids()) {
            let complete = wait_until(
                "complete replicas",
                repair_within(self.settings),
                || async {
                    moment(LOOK_EVERY).await;
                    let response = api.get("/stoppable").await.map_err(|it| it.to_string())?;
                    (response.status == 200)
                        .then_some(())
                        .ok_or(response.text())
                },
            );
            Box::pin(complete).await?;
        }
        Ok(())
    }

    /// Half of the pauses are too short for the cluster to react.
    async fn gap(&mut self) {
        let ms_max = *self.rng.pick(&[GAP_MS_MAX / 16, GAP_MS_MAX]);
        moment(Duration::from_millis(self.rng.below(ms_max))).await;
    }

    fn rejoins(&self, node: u64) -> usize {
        self.world.cluster().log(node).matches(REJOINS).count()
    }

    fn report(&self, node: u64, what: &str) {
        let at = Duration::from_nanos(self.context.clock.now());
        (self.say)(&format!("{at:.0?}: node {node}: {what}"));
    }
}

/// Returns the place of a data directory while it is unmounted.
fn volume(dir: &Path) -> PathBuf {
    dir.with_extension("unmounted")
}

/// Lists a store's files, except for its tables and RocksDB's text logs, which the suite reads.
fn other_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for folder in [dir.to_path_buf(), dir.join("db"), dir.join("journal")] {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.contains(".sst") && !name.starts_with("LOG") {
                files.push(entry.path());
            }
        }
    }
    files.sort();
    Ok(files)
}

/// A node that has two old stores no longer rejoins by itself.
fn delete_old_stores(dir: &Path) -> io::Result<()> {
    let prefix = format!("{}.damaged-", dir.display());
    for entry in fs::read_dir(dir.with_file_name(""))? {
        let path = entry?.path();
        if path.to_string_lossy().starts_with(&prefix) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_leaves_one_copy_and_a_majority_of_the_stores() {
        for seed in 0..500 {
            let faults = plan(&mut Rng::new(seed));
            let count = |fault| faults.iter().filter(|it| **it == fault).count();
            assert!(faults.len() - count(Fault::Away) <= 2, "{faults:?}");
            let stores_lost = count(Fault::FileAndCrash) + count(Fault::Unmount).min(1);
            assert!(stores_lost <= 1, "{faults:?}");
        }
    }
}
