//! Reads the stores that `accord rejoin` has moved aside. All calls block.

use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;

use accord_consensus::UnopenedRows;
use accord_consensus::import_replica;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;

use super::lineage;
use super::wire::Basis;
use super::wire::Offer;
use super::wire::Rank;
use super::wire::Subject;
use super::wire::Survey;
use crate::health::recovery::Recovery;
use crate::witness;
use crate::witness::Witness;
use crate::witness::era::Era;
use crate::witness::stamp::Stamp;

const LIST_FACT: &str = "stores moved aside";
/// The file in the data directory that holds the [`Inheritance`] while no store does.
const HANDOVER_FILE: &str = "REJOINING";
const HANDOVER_VERSION: u8 = 1;
const HANDOVER_BYTES_MAX: usize = 64 << 10;
/// The maximum length of the list. Each rejoin that is repeated before it has finished adds a store.
const STORES_MAX: usize = 4;
/// The size of each of an old store's caches. It is read once, in order.
const CACHE_BYTES: usize = 4 << 20;

/// The old stores of a node that is about to rejoin.
#[derive(Default, Encode, Decode)]
pub struct Inheritance {
    /// The stores that an unfinished rejoin has not used up, with the eras of their data.
    earlier: Vec<(PathBuf, Era)>,
    /// The era of the current store's data, if it has any.
    era: Option<Era>,
}

impl Inheritance {
    /// Reads the store in `dir`. If that has no data, prefers the file that an interrupted rejoin has left.
    pub fn read(dir: &Path, cluster: &str, node: NodeId) -> Inheritance {
        let stored = Inheritance::of_store(dir, cluster, node).unwrap_or_default();
        match stored.era {
            Some(_) => stored,
            None => Inheritance::of_file(dir).unwrap_or(stored),
        }
    }

    /// Writes the file, before the store is moved aside with this `stamp`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, dir: &Path, stamp: u64) -> io::Result<()> {
        if self.era.is_none() && self.earlier.is_empty() {
            return Ok(());
        }
        let path = dir.join(HANDOVER_FILE);
        let mut file = File::create(path.with_extension("new"))?;
        file.write_all(&codec::encode(&(HANDOVER_VERSION, stamp, self)))?;
        file.sync_all()?;
        fs::rename(path.with_extension("new"), path)?;
        File::open(dir)?.sync_all()
    }

    /// Lists the old stores in the new one in `dir`, and deletes the file. `moved` is the place of the store that was
    /// read.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn record(
        self,
        store: &Store,
        dir: &Path,
        moved: Option<&Path>,
    ) -> Result<(), storage::Error> {
        store.set_fact(LIST_FACT, &codec::encode(&self.after_move(moved).earlier))?;
        // The file may not exist. One that remains is ignored once the store has data.
        let _ = fs::remove_file(dir.join(HANDOVER_FILE));
        Ok(())
    }

    fn of_store(dir: &Path, cluster: &str, node: NodeId) -> Option<Inheritance> {
        let store = open(dir, cluster, node).ok()?;
        let has_data = store.position(DIRECTORY).ok()?.last.is_some();
        let earlier = match has_data && Recovery::load(&store).ok()?.is_complete() {
            true => Vec::new(),
            false => list(&store).ok()?,
        };
        let era = lineage::era_of_data(&store).ok().filter(|_| has_data);
        Some(Inheritance { earlier, era })
    }

    fn of_file(dir: &Path) -> Option<Inheritance> {
        let bytes = fs::read(dir.join(HANDOVER_FILE)).ok()?;
        let (version, stamp, saved): (u8, u64, Inheritance) =
            codec::decode::<_, HANDOVER_BYTES_MAX>(&bytes).ok()?;
        let moved = storage::find_set_aside(dir, stamp);
        (version == HANDOVER_VERSION).then(|| saved.after_move(moved.as_deref()))
    }

    fn after_move(mut self, moved: Option<&Path>) -> Inheritance {
        // The codec encodes only paths that are UTF-8.
        let moved = moved.filter(|it| it.to_str().is_some());
        self.earlier
            .extend(moved.map(Path::to_owned).zip(self.era.take()));
        self.earlier.truncate(STORES_MAX);
        self
    }
}

#[derive(Clone)]
struct OldStore {
    dir: PathBuf,
    era: Era,
    store: Store,
}

pub struct OldStores {
    witness: Arc<Witness>,
    recovery: Arc<Recovery>,
    listed: Vec<(PathBuf, Era)>,
    /// The readable stores, from their first use until the rejoin is complete.
    open: Mutex<Option<Vec<OldStore>>>,
    /// The groups whose import has failed.
    unreadable: Mutex<BTreeSet<GroupId>>,
}

impl OldStores {
    pub fn new(witness: &Arc<Witness>, recovery: &Arc<Recovery>) -> Arc<OldStores> {
        Arc::new(OldStores {
            witness: Arc::clone(witness),
            recovery: Arc::clone(recovery),
            // A read error has already stopped the node.
            listed: list(&witness.ctx.store).unwrap_or_default(),
            open: Mutex::default(),
            unreadable: Mutex::default(),
        })
    }

    /// Whether the cluster was recovered, and this node has a store from before. Does not block.
    pub fn predate_recovery(&self) -> bool {
        let current = self.witness.era();
        current.source().is_some() && self.listed.iter().any(|(_, era)| *era != current)
    }

    pub fn close(&self) {
        *lock(&self.open) = Some(Vec::new());
    }

    pub fn serve(self: &Arc<Self>, _: NodeId, survey: Survey) -> Result<Offer, Rejection> {
        let group = GroupId(survey.group);
        let vote = self.witness.ctx.store.vote(group).map_err(Rejection::of)?;
        Ok(
            match vote.is_none() && self.recovery.status_on_disk(group).lacks_state() {
                true => self.offer(survey),
                false => Offer::TooLate,
            },
        )
    }

    fn offer(&self, survey: Survey) -> Offer {
        let group = GroupId(survey.group);
        let is_usable = |(rank, old): &(Rank, OldStore)| {
            subject_of(&old.store, group) == Ok(Some(survey.subject))
                && survey
                    .basis
                    .is_none_or(|basis| continues(&old.store, group, *rank, basis).unwrap_or(false))
                && !lock(&self.unreadable).contains(&group)
        };
        self.best(group)
            .filter(is_usable)
            .map_or(Offer::Nothing, |(rank, _)| Offer::Copy(rank))
    }

    /// Imports the offered copy into a closed replica. With `voters`, also makes them the group's voters.
    ///
    /// # Errors
    /// If the copy cannot be read. It is then no longer offered.
    pub fn import(
        &self,
        into: &storage::Group,
        voters: Option<&[NodeId]>,
    ) -> Result<(), Rejection> {
        let import = || {
            let (_, old) = self.best(into.id()).ok_or("the old store is gone")?;
            let from = old.store.group(into.id()).map_err(Rejection::of)?;
            import_replica(&from, into, self.witness.ctx.node(), voters).map_err(Rejection::of)
        };
        import().inspect_err(|_| {
            lock(&self.unreadable).insert(into.id());
        })
    }

    /// Returns the place of an old store that has applied writes which the recovered replica lacks.
    pub fn with_lost_writes(&self, group: GroupId) -> Option<PathBuf> {
        let (store, (_, old)) = (&self.witness.ctx.store, self.best(group)?);
        let applied = old.store.position(group).ok()?.applied?.index;
        let written = Stamp::last_batch(&old.store, group, applied).ok()??;
        let is_lost = match Stamp::read(store, group, written.index).ok()? {
            Some(kept) => kept.conflicts_with(written),
            None => store
                .position(group)
                .ok()?
                .last
                .is_none_or(|last| last.index < written.index),
        };
        is_lost.then_some(old.dir)
    }

    /// Returns the most advanced copy of a group from an earlier era.
    fn best(&self, group: GroupId) -> Option<(Rank, OldStore)> {
        let stores = lock(&self.open)
            .get_or_insert_with(|| self.open_all())
            .clone();
        let current = self.witness.era();
        let ranked = stores
            .into_iter()
            .filter(|old| old.era != current)
            .filter_map(|old| {
                let LogId { term, index } = old.store.position(group).ok()?.last?;
                Some((
                    Rank {
                        era: old.era,
                        term,
                        index,
                    },
                    old,
                ))
            });
        ranked.max_by_key(|(rank, _)| *rank)
    }

    fn open_all(&self) -> Vec<OldStore> {
        let options = &self.witness.ctx.options;
        let opened = self.listed.iter().cloned().filter_map(|(dir, era)| {
            let store = open(&dir, &options.cluster, options.node).inspect_err(|error| {
                tracing::warn!(dir = %dir.display(), %error, "the recovery cannot use this node's old store");
            });
            Some(OldStore { store: store.ok()?, dir, era })
        });
        opened.collect()
    }
}

/// Returns the meaning of a group id in a store's directory.
pub(super) fn subject_of(store: &Store, group: GroupId) -> Result<Option<Subject>, Rejection> {
    let rows = UnopenedRows::new(store.clone(), DIRECTORY);
    if group == DIRECTORY {
        let roster = directory::roster::of(&rows).map_err(Rejection::of)?;
        return Ok(Some(Subject::Directory {
            roster_revision: roster.map_or(0, |it| it.revision),
        }));
    }
    let channel = directory::channel_of_group(&rows, group.0).map_err(Rejection::of)?;
    Ok(channel.map(|it| Subject::Channel(it.id)))
}

/// Whether a log that ends at `end` belongs to the same history as the source's.
fn continues(
    store: &Store,
    group: GroupId,
    end: Rank,
    basis: Basis,
) -> Result<bool, storage::Error> {
    let conflicting = |theirs: Stamp| {
        let ours = Stamp::read(store, group, theirs.index)?;
        Ok::<_, storage::Error>(ours.filter(|ours| ours.conflicts_with(theirs)))
    };
    if let Some(applied) = basis.applied
        && (end.index < applied.index || conflicting(applied)?.is_some())
    {
        return Ok(false);
    }
    // Raft replaces an unapplied entry of another term, but would keep a different one of the same term.
    if let Some(last) = basis.last
        && conflicting(last)?.is_some_and(|ours| ours.term == last.term)
    {
        return Ok(false);
    }
    Ok(end.era == basis.era)
}

fn list(store: &Store) -> Result<Vec<(PathBuf, Era)>, storage::Error> {
    Ok(witness::fact(store, LIST_FACT)?.unwrap_or_default())
}

fn open(dir: &Path, cluster: &str, node: NodeId) -> Result<Store, Rejection> {
    crate::health::restore_marker::check_finished(dir).map_err(Rejection::of)?;
    if !storage::check_data_dir(dir, cluster, node).map_err(Rejection::of)? {
        return Err("the directory holds no store".into());
    }
    let options = storage::Options {
        block_cache_bytes: CACHE_BYTES,
        recent_bytes_max: CACHE_BYTES,
        ..storage::Options::for_inspection(dir, cluster, node)
    };
    Store::open(options).map_err(Rejection::of)
}
