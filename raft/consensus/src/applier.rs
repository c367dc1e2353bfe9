//! Hands committed batches to the group's pure machine, writes the rows that come out, and answers the proposers.
//!
//! A batch's outcomes and messages go out as soon as they are computed, since the entry is
//! committed and nothing can change them any more. Its rows ride on the store's next batch; the
//! progress that reads wait for moves only once they can be seen.

use std::io;
use std::slice;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::AgendaSummary;
use accord_machine::Committed;
use accord_machine::Kind;
use accord_machine::Machine;
use accord_machine::Overlay;
use accord_machine::Pos;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::Write;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::sync::watch;
use tokio::task::yield_now;

use crate::payload::is_batch;
use crate::proposal::Respond;
use crate::proposal::Responses;
use crate::rows::GroupRows;
use crate::store::completion;
use crate::write_trace;
use crate::write_trace::Step;

/// The approximate disk space of a queued review and of the request ids in its entry.
const REVIEW_BYTES: u64 = 128;
/// The size of the rows after which a write takes no further entry. Small entries can produce large rows.
pub(crate) const WRITE_BYTES_MAX: usize = 4 << 20;
/// The delay before [`Applier::must_wait`] is checked again. The store needs about this long for a large batch.
pub(crate) const STORE_POLL: Duration = Duration::from_millis(5);

/// How far this replica has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Index of the last entry whose rows can be read, plus one; 0 before the first.
    pub applied_next: u64,
    /// The position of the last message or change whose row can be read.
    pub head: Pos,
}

/// A replica's progress, for other tasks on this node. It is separate from the state machine, which openraft
/// owns while it runs.
#[derive(Default)]
pub struct Published {
    progress: watch::Sender<Progress>,
    /// Entries below this index have been handed to [`Commits`]; their rows follow.
    computed_next: AtomicU64,
    agenda_summary: Mutex<AgendaSummary>,
    /// A write ends before the entry of this index, so that a snapshot can be taken there. It is 0 without a request.
    pause_before: AtomicU64,
    wanted: Mutex<Option<WantedSnapshot>>,
}

/// A request for a snapshot of the rows after one entry.
struct WantedSnapshot {
    index: u64,
    receivers: Vec<oneshot::Sender<storage::Snapshot>>,
}

impl Published {
    pub fn progress(&self) -> watch::Receiver<Progress> {
        let receiver = self.progress.subscribe();
        // Wait for a concurrent `publish`, which may not have seen this receiver and then notifies nobody.
        drop(receiver.borrow());
        receiver
    }

    /// Whether a read waits for the progress.
    pub(crate) fn is_awaited(&self) -> bool {
        self.progress.receiver_count() > 0
    }

    pub fn computed_next(&self) -> &AtomicU64 {
        &self.computed_next
    }

    /// Returns the summary of the agenda. Its rows are already readable.
    pub fn agenda_summary(&self) -> AgendaSummary {
        *lock(&self.agenda_summary)
    }

    /// Requests a snapshot of the rows after the entry `index`. It cancels any request for another entry.
    pub(crate) fn request_snapshot(&self, index: u64) -> oneshot::Receiver<storage::Snapshot> {
        let (sender, receiver) = oneshot::channel();
        let mut wanted = lock(&self.wanted);
        let mut receivers = wanted
            .take()
            .filter(|it| it.index == index)
            .map_or_else(Vec::new, |it| it.receivers);
        receivers.retain(|it| !it.is_closed());
        receivers.push(sender);
        *wanted = Some(WantedSnapshot { index, receivers });
        self.pause_before
            .store(index.saturating_add(1), Ordering::SeqCst);
        receiver
    }

    /// Answers the request for a snapshot, once the rows have reached its entry or passed it.
    pub(crate) fn offer_snapshot(&self, group: &storage::Group) {
        if self.pause_before.load(Ordering::SeqCst) == 0 {
            return;
        }
        let (mut wanted, applied) = (lock(&self.wanted), group.applied().map(|id| id.index));
        let Some(WantedSnapshot { index, receivers }) =
            wanted.take_if(|it| Some(it.index) <= applied)
        else {
            return;
        };
        self.pause_before.store(0, Ordering::SeqCst);
        let snapshot = group.snapshot().ok();
        if let Some(snapshot) =
            snapshot.filter(|it| it.applied().is_some_and(|id| id.index == index))
        {
            // A receiver may have timed out.
            receivers
                .into_iter()
                .for_each(|it| drop(it.send(snapshot.clone())));
        }
    }

    fn set_outlook(&self, agenda_summary: AgendaSummary) {
        *lock(&self.agenda_summary) = agenda_summary;
    }

    /// A state machine that is being replaced may publish late, so progress only rises.
    fn publish(&self, progress: Progress) {
        self.computed_next
            .fetch_max(progress.applied_next, Ordering::AcqRel);
        self.progress.send_if_modified(|current| {
            let rises = progress.applied_next > current.applied_next;
            if rises {
                *current = progress;
            }
            // A notification takes several locks, even without a receiver.
            rises && self.is_awaited()
        });
    }
}

/// Where committed messages go.
pub trait Commits: Send + Sync + 'static {
    /// In commit order, without gaps. Must be quick.
    fn committed(&self, batch: &Arc<Committed>);
    /// Listeners may be woken: senders' answers are on their way.
    fn announce(&self);
    /// A snapshot brought the channel to `head`: what lies between was not handed over.
    fn skipped(&self, head: Pos);
    /// Called when a change to the agenda is readable, and when a group with a non-empty agenda opens.
    fn agenda_summary(&self, agenda_summary: &AgendaSummary);
    /// Called with the ids of cancelled jobs.
    fn cancelled(&self, jobs: &[[u8; 16]]);
    /// Called with the cursors that a batch has moved, after its events and before its proposers are answered.
    fn acknowledged(&self, _cursors: &[channel::Acknowledged]) {}
    /// Whether a socket or a feed waits for messages.
    fn has_listeners(&self) -> bool;
}

/// For a replica that serves nobody.
pub(crate) struct NoListeners;

impl Commits for NoListeners {
    fn committed(&self, _: &Arc<Committed>) {}
    fn announce(&self) {}
    fn skipped(&self, _: Pos) {}
    fn agenda_summary(&self, _: &AgendaSummary) {}
    fn cancelled(&self, _: &[[u8; 16]]) {}
    fn has_listeners(&self) -> bool {
        false
    }
}

/// One group's machine with its rows.
pub struct Applier {
    kind: Kind,
    group: storage::Group,
    rows: GroupRows,
    machine: Machine,
    /// The memory of the rows that the machine has cached.
    cache: storage::CacheReservation,
    /// By the rows that were handed to the store last.
    agenda_summary: AgendaSummary,
    /// The revision of the last published agenda summary.
    published_revision: u64,
    /// True for the directory, until its feature level has raised the disk format.
    may_raise_format: bool,
    commits: Arc<dyn Commits>,
    published: Arc<Published>,
}

impl Applier {
    /// # Errors
    /// If the group's rows cannot be read.
    pub fn load(
        kind: Kind,
        group: storage::Group,
        commits: Arc<dyn Commits>,
        published: Arc<Published>,
    ) -> io::Result<Self> {
        let rows = GroupRows::new(group.clone());
        let machine = Machine::load(kind, &rows).map_err(io::Error::other)?;
        let agenda_summary = machine.agenda_summary();
        published.publish(progress_of(&group, &machine));
        published.set_outlook(agenda_summary);
        if agenda_summary.due_ms.is_some() {
            commits.agenda_summary(&agenda_summary);
        }
        let may_raise_format = kind == Kind::Directory && !raise_format_if_due(&group, &rows)?;
        Ok(Applier {
            may_raise_format,
            kind,
            rows,
            machine,
            cache: group.cache_reservation(),
            agenda_summary,
            published_revision: agenda_summary.revision,
            commits,
            published,
            group,
        })
    }

    pub(crate) fn group(&self) -> &storage::Group {
        &self.group
    }

    /// Whether these entries may produce large rows while the store's queue is full. Many channels could otherwise
    /// add theirs at once. Other entries never wait, because their rows are no larger than they are.
    pub(crate) fn must_wait<'a>(&self, mut payloads: impl Iterator<Item = &'a Bytes>) -> bool {
        self.kind == Kind::Channel
            && self.group.is_store_over_hard_limit()
            && payloads.any(|payload| is_batch(payload) && channel::has_stream_rewrites(payload))
    }

    /// Applies entries, at least one, until their rows reach `bytes_max`. The others stay in the iterator. Hands the
    /// rows to the store, with the row of a `membership` in the first entry.
    /// The next entries must wait for `done`, when these rows can be read, and for [`Applier::publish_progress`].
    pub(crate) fn apply<R: Respond>(
        &mut self,
        entries: impl IntoIterator<Item = (storage::Entry, Option<R>)>,
        membership: Option<Write>,
        bytes_max: usize,
        done: storage::Done,
    ) -> io::Result<()> {
        let rows = self.rows.clone();
        let mut overlay = Overlay::new(&rows);
        let mut last = None;
        for (entry, responder) in entries {
            let index = entry.log_id.index;
            write_trace::entries(self.group.id(), slice::from_ref(&entry), Step::Committed);
            // Before a client can know of the entry: a read that begins then waits for its rows.
            self.published
                .computed_next
                .store(index + 1, Ordering::Release);
            let responses = match is_batch(&entry.payload) {
                true => self.apply_batch(&mut overlay, index, &entry.payload)?,
                false => Responses::default(),
            };
            let head = head_of(&self.machine).seq;
            write_trace::entries(
                self.group.id(),
                slice::from_ref(&entry),
                Step::Applied { head },
            );
            if let Some(responder) = responder {
                responder.respond(responses);
            }
            last = Some(entry.log_id);
            if overlay.bytes() >= bytes_max
                || index + 1 == self.published.pause_before.load(Ordering::Relaxed)
            {
                break;
            }
        }
        self.commits.announce();
        self.limit_cache();
        self.may_raise_format =
            self.may_raise_format && !raise_format_if_due(&self.group, &overlay)?;
        let mut writes = overlay.into_writes();
        writes.extend(membership);
        let due = storage::DueChange {
            was: self.agenda_summary.due_ms,
            is: self.machine.agenda_summary().due_ms,
        };
        self.agenda_summary = self.machine.agenda_summary();
        let last = last.expect("callers bring at least one entry");
        if let Some(wake_up) = self.group.apply(last, writes, due, done) {
            // Rows are less urgent than answers: the writer would have the processor before
            // a message is acknowledged and delivered.
            spawn_deferred(move || drop(wake_up));
        }
        Ok(())
    }

    fn apply_batch(
        &mut self,
        overlay: &mut Overlay<'_>,
        index: u64,
        batch: &Bytes,
    ) -> io::Result<Responses> {
        let head_before = head_of(&self.machine);
        let applied = self
            .machine
            .apply(overlay, index, batch)
            .map_err(io::Error::other)?;
        // Before a client can know of the entry, so that an erasure that it then requests includes it.
        if self.machine.leaves_text(batch, &applied) {
            let wake_up = self.group.queue_review(&storage::LogSpan {
                first: index,
                last: index,
                index_hint: Some(channel::index_key(head_before)),
            });
            spawn_deferred(move || drop(wake_up));
        }
        if applied.transaction_bytes > 0 {
            let bytes = applied.transaction_bytes as u64 + REVIEW_BYTES;
            self.group.add_garbage_bytes(bytes);
        }
        if let Some(committed) = applied.committed {
            self.commits.committed(&Arc::new(committed));
        }
        if !applied.cancelled.is_empty() {
            self.commits.cancelled(&applied.cancelled);
        }
        if !applied.acknowledged.is_empty() {
            self.commits.acknowledged(&applied.acknowledged);
        }
        Ok(Responses {
            responses: applied.responses,
            parts: applied.parts,
        })
    }

    /// Drops the machine's cache if the node has no memory for it.
    fn limit_cache(&mut self) {
        if let Machine::Channel(channel) = &mut self.machine
            && !self.cache.resize(channel.cached_bytes())
        {
            channel.drop_cache();
        }
    }

    pub(crate) fn publish_progress(&mut self) {
        self.published.offer_snapshot(&self.group);
        self.published
            .publish(progress_of(&self.group, &self.machine));
        if self.published_revision != self.agenda_summary.revision {
            self.published_revision = self.agenda_summary.revision;
            self.published.set_outlook(self.agenda_summary);
            self.commits.agenda_summary(&self.agenda_summary);
        }
    }

    /// Switches the staged rows of a snapshot in, which ends at `last`.
    pub(crate) async fn install(
        &mut self,
        install: storage::Install,
        last: storage::LogId,
    ) -> io::Result<()> {
        let (done, written) = completion();
        install.finish(last, self.agenda_summary.due_ms, done);
        written.wait().await?;
        self.machine = Machine::load(self.kind, &self.rows).map_err(io::Error::other)?;
        self.limit_cache();
        self.agenda_summary = self.machine.agenda_summary();
        // Another machine counts from elsewhere, so its outlook is published in any case.
        self.published_revision = self.agenda_summary.revision.wrapping_add(1);
        // Before the progress: a read that waited for the progress takes the head next.
        self.commits
            .skipped(progress_of(&self.group, &self.machine).head);
        self.publish_progress();
        Ok(())
    }
}

/// Does what can wait once all tasks have run that were woken before.
///
/// tokio runs first what was woken last, and the others in order. Here that is the new task, which does nothing yet:
/// so a sender who listens too is answered before it is sent its message, and both leave in one write.
pub(crate) fn spawn_deferred(work: impl FnOnce() + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(accord_runtime::boxed(async move {
            yield_now().await;
            work();
        }));
    }
}

/// Keeps programs that do not check the feature level away from data above theirs. Returns whether it was due.
fn raise_format_if_due(group: &storage::Group, rows: &dyn View) -> io::Result<bool> {
    let is_due = directory::level(rows).map_err(io::Error::other)? > directory::UNCHECKED_LEVEL_MAX;
    if is_due {
        group.raise_format();
    }
    Ok(is_due)
}

fn progress_of(group: &storage::Group, machine: &Machine) -> Progress {
    Progress {
        applied_next: group.applied().map_or(0, |id| id.index + 1),
        head: head_of(machine),
    }
}

fn head_of(machine: &Machine) -> Pos {
    match machine {
        Machine::Directory(_) => Pos::default(),
        Machine::Channel(channel) => channel.head().pos(),
    }
}
