//! A round whose faults overlap, each on another node. They begin one after another, and end in any order.
//!
//! A round leaves one intact copy of everything, and needs no `accord recover`, which may lose writes.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::files::{self, Cause, Harm};
use super::text::Text;
use super::{LOOK_EVERY, STEP_WITHIN, Script, checks, repair_within, wait_ok};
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
    /// A table file is deleted or truncated, which may cost the node all its replicas and their votes.
    TableLost,
    /// Another file is damaged or deleted, and the next scrub must replace it.
    File,
    /// The same, but the node restarts first, and may have to replace its store.
    FileAndCrash,
}

struct Struck {
    fault: Fault,
    node: u64,
    /// The number of the node's rejoins before the fault.
    rejoins: usize,
    flip: Option<Flip>,
    lost: Option<Table>,
}

/// Returns two or three faults.
fn plan(rng: &mut Rng) -> Vec<Fault> {
    use Fault::{Away, File, FileAndCrash, Table, TableLost, Unmount};
    let mut faults = Vec::new();
    for _ in 0..2 + rng.below(2) {
        let mut next = vec![Away, Unmount, Table, TableLost, File, FileAndCrash];
        next.retain(|it| is_survivable(&[faults.as_slice(), &[*it]].concat()));
        faults.push(*rng.pick(&next));
    }
    rng.shuffled(&faults)
}

/// Volumes and other files return, so it is the cluster's task to keep enough of their stores. Tables do not.
fn is_survivable(faults: &[Fault]) -> bool {
    match copies_at_risk(faults) {
        0 | 1 => true,
        _ if faults.contains(&Fault::TableLost) => false,
        copies => copies == 2 || !faults.contains(&Fault::Table),
    }
}

fn copies_at_risk(faults: &[Fault]) -> usize {
    let keeps_copy = |fault: &Fault| matches!(fault, Fault::Away | Fault::File);
    faults.iter().filter(|it| !keeps_copy(it)).count()
}

impl Script<'_> {
    /// Damages every copy of one channel in another place, so that they must repair each other.
    pub(super) async fn damage_all_copies(&mut self, text: &Text) -> Result<(), Failure> {
        Box::pin(self.prepare(text)).await?;
        let targets = text.find_copies(self.world.cluster(), &mut self.rng);
        let began = self.context.clock.now();
        let repaired = Box::pin(self.flip(&targets, began)).await;
        let nodes = Vec::from_iter(targets.iter().map(|it| it.node));
        let detail = format!("one channel's copies on nodes {nodes:?}");
        let evidence = match &repaired {
            Ok(repaired) => format!("{repaired} were repaired"),
            Err(_) => "the round failed".to_owned(),
        };
        self.record(OVERLAP, detail, nodes, began, Bite::Yes { evidence });
        repaired.map(drop)
    }

    pub(super) async fn overlap(&mut self, text: &Text) -> Result<(), Failure> {
        Box::pin(self.prepare(text)).await?;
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
        let (mut struck, mut served) = (Vec::new(), 0);
        // A node that an earlier round has replaced may not have its vote back yet.
        let members = cluster.api(nodes[0]).cluster().await?.nodes;
        let voters = Vec::from_iter(members.iter().filter(|it| it.voter).map(|it| it.id));
        for (&fault, &node) in faults.iter().zip(nodes) {
            struck.push(self.strike(fault, node, copies_at_risk(faults) > 1)?);
            self.gap().await;
            served = Box::pin(self.check_service(&nodes[..struck.len()], &voters)).await?;
        }
        for each in self.rng.shuffled(&Vec::from_iter(&struck)) {
            self.end(each)?;
            self.gap().await;
        }
        let flips = Vec::from_iter(struck.iter_mut().filter_map(|it| it.flip.take()));
        Box::pin(self.await_repairs(&flips, began)).await?;
        for each in &struck {
            if let Some(table) = &each.lost {
                Box::pin(self.wait_replaced(each.node, table)).await?;
            }
        }
        Box::pin(self.wait_intact()).await?;
        for Struck {
            fault,
            node,
            rejoins,
            ..
        } in struck
        {
            if fault == Fault::FileAndCrash {
                self.refusals.forbid(node);
                self.world.let_up(node)?;
                delete_old_stores(cluster.data_dir(node))?;
            } else if fault == Fault::File {
                // Another node may know only of a scrub that began before the damage.
                let apis = cluster.apis(&[node]);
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

    /// `may_be_needed` says that the cluster may be unable to spare the node's store, even after the other faults.
    fn strike(&mut self, fault: Fault, node: u64, may_be_needed: bool) -> Result<Struck, Failure> {
        let (rejoins, mut flip, mut lost) = (self.rejoins(node), None, None);
        let dir = self.world.cluster().data_dir(node);
        self.report(node, &format!("{fault:?} begins"));
        match fault {
            Fault::Away => self.world.hold_down(node)?,
            Fault::Unmount => {
                self.world.hold_down(node)?;
                fs::rename(dir, volume(dir))?;
                fs::create_dir(dir)?;
                let verdicts = files::count_verdicts(self.world.cluster(), node);
                self.world.cluster().start_node(node)?;
                self.refusals.allow(node, Cause::Unmounted { verdicts });
            }
            Fault::Table | Fault::TableLost => {
                // A compaction may have deleted a file since it was listed.
                for table in self.rng.shuffled(&tables::list(dir)) {
                    self.flipped.insert((node, table.name()));
                    if fault == Fault::Table {
                        flip = Flip::make(self.world, node, &table, 0..table.bytes, &mut self.rng)?;
                    } else {
                        let harm = *self.rng.pick(&[Harm::Truncate, Harm::Delete]);
                        if let Some(what) = harm.apply(&table, &mut self.rng)? {
                            self.report(node, &what);
                            lost = Some(table);
                        }
                    }
                    if flip.is_some() || lost.is_some() {
                        break;
                    }
                }
            }
            Fault::File => {
                let (what, _) = files::damage(self.world.cluster(), node, &mut self.rng)?;
                self.report(node, &what);
            }
            Fault::FileAndCrash => {
                self.world.hold_down(node)?;
                let (what, original) = files::damage(self.world.cluster(), node, &mut self.rng)?;
                self.report(node, &what);
                self.world.cluster().start_node(node)?;
                let cause = Cause::File(may_be_needed.then_some(original));
                self.refusals.allow(node, cause);
            }
        }
        Ok(Struck {
            fault,
            node,
            rejoins,
            flip,
            lost,
        })
    }

    fn end(&self, struck: &Struck) -> Result<(), Failure> {
        let (node, dir) = (struck.node, self.world.cluster().data_dir(struck.node));
        match struck.fault {
            Fault::Away => self.report(node, "it returns"),
            Fault::Unmount => {
                self.refusals.forbid(node);
                self.world.cluster().kill(node)?;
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
            Fault::Table | Fault::TableLost | Fault::File | Fault::FileAndCrash => return Ok(()),
        }
        Ok(self.world.let_up(node)?)
    }

    /// Waits until a scrub finds nothing. A report is not required, because a compaction can still read a deleted file.
    async fn wait_replaced(&self, node: u64, table: &Table) -> Result<(), Failure> {
        let (apis, within) = (
            self.world.cluster().apis(&[node]),
            repair_within(self.settings),
        );
        let what = format!("node {node} to replace {}", table.name());
        let replaced = wait_until(&what, within, || async {
            moment(LOOK_EVERY).await;
            let scrubbed = Box::pin(checks::scrub(&apis, within)).await;
            scrubbed.map_err(|error| error.to_string())?;
            match table.path.exists() {
                true => Err("the file still exists".to_owned()),
                false => Ok(()),
            }
        });
        Ok(Box::pin(replaced).await?)
    }

    /// Posts to each channel that has a majority on the other nodes, if the directory has one. Returns their number.
    async fn check_service(&mut self, struck: &[u64], voters: &[u64]) -> Result<usize, Failure> {
        let mut intact = self.world.cluster().ids();
        intact.retain(|node| !struck.contains(node));
        let intact_voters = intact.iter().filter(|it| voters.contains(it)).count();
        if intact.len() <= struck.len() || 2 * intact_voters <= voters.len() {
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

    /// Creates table files, and waits until no replica lags behind from an earlier round, so that each is an intact copy.
    async fn prepare(&mut self, text: &Text) -> Result<(), Failure> {
        timeout(STEP_WITHIN, Box::pin(text.flush(&mut self.rng))).await??;
        moment(tables::AGE_MIN).await;
        let cluster = self.world.cluster();
        for api in cluster.apis(&cluster.ids()) {
            wait_ok(&api, "/stoppable", repair_within(self.settings)).await?;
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
    fn rounds_hit_three_stores_but_need_no_recovery() {
        use Fault::{Away, File, FileAndCrash, Table, TableLost, Unmount};
        let mut rng = Rng::new(1);
        let plans = Vec::from_iter((0..10_000).map(|_| plan(&mut rng)));
        let occurs = |faults: &[Fault]| plans.iter().any(|it| it == faults);
        assert!(occurs(&[FileAndCrash, FileAndCrash, Unmount]));
        assert!(occurs(&[TableLost, Away, File]));
        assert!(!occurs(&[Table, Table, Unmount]));
        assert!(!occurs(&[Unmount, TableLost]));
    }
}
