//! The one watch on the directory that wakes the controllers.
//!
//! The directory can apply thousands of read marks a second. Only this controller wakes for those. It publishes the
//! revisions of the rows that the others follow, and each of them wakes when its own revision changes.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::Progress;
use accord_machine::MachineError;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::deletion;
use accord_machine::directory::moves;
use accord_machine::directory::roster;
use accord_machine::directory::subscriptions;
use accord_machine::directory::user_deletions;
use tokio::sync::watch;

use super::runner::Controller;
use super::runner::Next;
use super::runner::Runner;
use super::runner::changed;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::group::Replica;

/// A number for each subject, which changes whenever its rows do.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revisions {
    pub(crate) bans: u64,
    pub(crate) deletions: u64,
    pub(crate) placements: u64,
    pub(crate) quotas: u64,
    pub(crate) removals: u64,
    pub(crate) roster: u64,
    pub(crate) level: u64,
    /// Also follows the creation and deletion of channels, once the cluster has had a subscription.
    pub(crate) subscriptions: u64,
    pub(crate) user_deletions: u64,
}

impl Revisions {
    fn of(rows: &dyn View) -> Result<Revisions, MachineError> {
        Ok(Revisions {
            bans: directory::ban_copies::revision(rows)?,
            deletions: deletion::count(rows)?,
            placements: moves::revision(rows)?,
            quotas: directory::quotas::revision(rows)?,
            removals: directory::server_members::Removals::of(rows)?.last,
            roster: roster::of(rows)?.map_or(0, |roster| roster.revision),
            level: directory::level(rows)?.into(),
            subscriptions: match subscriptions::revision(rows)? {
                0 => 0,
                _ => subscriptions::version(rows)?.iter().sum(),
            },
            user_deletions: user_deletions::Counts::of(rows)
                .map(|it| it.requested + it.finished)?,
        })
    }
}

/// The source of [`Watched`] directories.
#[derive(Clone)]
pub(crate) struct DirectoryWatch {
    groups: Arc<Groups>,
    revisions: watch::Sender<Revisions>,
}

impl DirectoryWatch {
    /// Spawns the controller that publishes the revisions.
    pub(crate) fn spawn(runner: &Runner, groups: &Arc<Groups>) -> DirectoryWatch {
        let watch = DirectoryWatch {
            groups: Arc::clone(groups),
            revisions: watch::Sender::default(),
        };
        let DirectoryWatch { groups, revisions } = watch.clone();
        runner.spawn_when(async move {
            let directory = groups.opened_directory().await;
            Publisher {
                progress: directory.consensus.progress(),
                directory,
                revisions,
            }
        });
        watch
    }

    /// Waits until the directory's replica is open, and then watches one revision.
    pub(crate) async fn of(self, revision: fn(&Revisions) -> u64) -> Watched {
        let replica = self.groups.opened_directory().await;
        let seen = revision(&self.revisions.borrow());
        Watched {
            groups: self.groups,
            replica,
            revisions: self.revisions.subscribe(),
            revision,
            seen,
        }
    }
}

/// The open directory, as one controller follows it.
pub(crate) struct Watched {
    pub(crate) groups: Arc<Groups>,
    pub(crate) replica: Arc<Replica>,
    revisions: watch::Receiver<Revisions>,
    revision: fn(&Revisions) -> u64,
    seen: u64,
}

impl Watched {
    /// Waits until the revision differs from that of the last call. The rows are at least as new by then.
    pub(crate) async fn changed(&mut self) {
        while (self.revision)(&self.revisions.borrow_and_update()) == self.seen {
            changed(&mut self.revisions).await;
        }
        self.seen = (self.revision)(&self.revisions.borrow());
    }
}

struct Publisher {
    directory: Arc<Replica>,
    progress: watch::Receiver<Progress>,
    revisions: watch::Sender<Revisions>,
}

impl Controller for Publisher {
    const NAME: &'static str = "directory-watch";
    const PAUSE: Duration = Duration::from_millis(5);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let latest = Revisions::of(&self.directory.rows).map_err(storage_error)?;
        self.revisions
            .send_if_modified(|known| std::mem::replace(known, latest) != latest);
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        changed(&mut self.progress).await;
    }
}
