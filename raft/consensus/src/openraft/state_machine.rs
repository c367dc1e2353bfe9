//! openraft's state machine: the [`Applier`], with the membership and snapshots.

use std::collections::VecDeque;
use std::io;

use accord_runtime::pause;
use futures_util::Stream;
use futures_util::StreamExt;
use openraft::EntryPayload;
use openraft::RaftSnapshotBuilder;
use openraft::storage::ApplyResponder;
use openraft::storage::EntryResponder;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::watch;

use super::membership;
use super::snapshot::SnapshotData;
use super::snapshot::stage;
use super::types;
use super::types::LogId;
use super::types::SnapshotMeta;
use super::types::StoredMembership;
use super::types::TypeConfig;
use crate::applier::Applier;
use crate::applier::STORE_POLL;
use crate::applier::WRITE_BYTES_MAX;
use crate::payload::ENTRIES_PER_WRITE_MAX;
use crate::proposal::Respond;
use crate::proposal::Responses;
use crate::store::completion;

pub struct StateMachine {
    applier: Applier,
    membership: StoredMembership,
    /// Never sends. See [`StateMachine::watch_drop`].
    alive: watch::Sender<()>,
}

impl StateMachine {
    /// # Errors
    /// If the membership cannot be read.
    pub(super) fn new(applier: Applier) -> io::Result<StateMachine> {
        Ok(StateMachine {
            membership: membership::load(applier.group())?,
            applier,
            alive: watch::Sender::new(()),
        })
    }

    /// Returns a receiver that closes when the state machine is dropped.
    pub(super) fn watch_drop(&self) -> watch::Receiver<()> {
        self.alive.subscribe()
    }

    async fn apply_some(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let stored = |(entry, responder): EntryResponder<TypeConfig>| {
            let membership = match &entry.payload {
                EntryPayload::Membership(membership) => Some(StoredMembership::new(
                    Some(entry.log_id),
                    membership.clone(),
                )),
                _ => None,
            };
            (types::stored_entry(entry), responder, membership)
        };
        let mut entries: VecDeque<_> = entries.into_iter().map(stored).collect();
        while let Some((_, _, membership)) = entries.front_mut() {
            // A membership is the first entry of its write, so that its row is stored with it wherever the write ends.
            let row = membership.take().map(|membership| {
                self.membership = membership;
                membership::row(&self.membership)
            });
            while self
                .applier
                .must_wait(entries.iter().map(|it| &it.0.payload))
            {
                pause(STORE_POLL).await;
            }
            let some = std::iter::from_fn(|| {
                entries.front().filter(|it| it.2.is_none())?;
                entries.pop_front().map(|it| (it.0, it.1))
            });
            let (done, written) = completion();
            self.applier.apply(some, row, WRITE_BYTES_MAX, done)?;
            // The machine reads rows from the store, so the next entries must find these there.
            written.wait().await?;
            self.applier.publish_progress();
        }
        Ok(())
    }

    fn view(&self) -> io::Result<Snapshot> {
        let view = self.applier.group().snapshot().map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: view.applied().map(types::log_id),
            last_membership: self.membership.clone(),
        };
        Ok(Snapshot {
            meta,
            snapshot: SnapshotData::View(view),
        })
    }
}

impl Respond for ApplyResponder<TypeConfig> {
    fn respond(self, responses: Responses) {
        self.send(responses);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((
            self.applier.group().applied().map(types::log_id),
            self.membership.clone(),
        ))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut ended = false;
        while !ended {
            let mut some = Vec::new();
            while !ended && some.len() < ENTRIES_PER_WRITE_MAX {
                let next = entries.next().await.transpose()?;
                ended = next.is_none();
                some.extend(next);
            }
            if !some.is_empty() {
                self.apply_some(some).await?;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(Some(self.view()))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let install = match snapshot {
            SnapshotData::Staged(install) => install,
            SnapshotData::View(view) => stage(self.applier.group(), view).await?,
        };
        let Some(last) = meta.last_log_id else {
            return Ok(());
        };
        self.membership = meta.last_membership.clone();
        self.applier
            .install(install, types::stored_log_id(&last))
            .await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // The applied rows are the snapshot, so one exists however far the log is purged.
        if self.applier.group().applied().is_none() {
            return Ok(None);
        }
        self.view().map(Some)
    }
}

/// Holds a view of the rows. The state machine's task takes it between two applies, so that the membership matches
/// the applied index.
pub struct Builder(Option<io::Result<Snapshot>>);

pub(super) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.0
            .take()
            .unwrap_or_else(|| Err(io::Error::other("a snapshot is built once")))
    }
}
