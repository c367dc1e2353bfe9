//! The task that carries all of this node's writes to one group: the commands of its own clients and, on the
//! leader, the parts that other nodes forward.
//!
//! The lane drains its queue and numbers its own commands into parts. A follower forwards the parts to the
//! leader over the peer link. The leader batches them with forwarded parts into one log entry, and may delay
//! that entry by a few milliseconds to make the batch larger (`gathering.rs`). Commands are sent in arrival
//! order, as fast as the leader's gate admits them (`admission.rs`).

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::task;
use std::task::Poll;
use std::time::Duration;

use accord_consensus::LeaderChanges;
use accord_consensus::Leadership;
use accord_consensus::Proposal;
use accord_consensus::ProposeError;
use accord_consensus::UnopenedRows;
use accord_consensus::write_trace;
use accord_consensus::write_trace::Step;
use accord_machine::BATCH_BYTES_MAX;
use accord_machine::BatchBuilder;
use accord_machine::COMMANDS_PER_BATCH_MAX;
use accord_machine::COMMANDS_PER_PART_MAX;
use accord_machine::DIRECTORY;
use accord_machine::EncodedCommand;
use accord_machine::PART_BYTES_MAX;
use accord_machine::PART_LENGTH_BYTES;
use accord_machine::PARTS_MAX;
use accord_machine::Part;
use accord_machine::SessionId;
use accord_machine::directory;
use accord_machine::directory::RESULTS_LEVEL;
use accord_runtime::vital;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::CallError;
use accord_transport::NodeId;
use accord_transport::Reply;
use accord_transport::ResponseFuture;
use accord_transport::Traffic;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::sync::oneshot;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Group;
use super::Replica;
use super::admission::Admission;
use super::admission::Gates;
use super::gate::Permit;
use super::gathering::GroupCommit;
use super::handle::GroupHandle;
use super::handle::WeakGroupHandle;
use super::outbox::AttemptId;
use super::outbox::CommandOutcome;
use super::outbox::Completions;
use super::outbox::Outbox;
use super::outbox::OutgoingPart;
use super::outbox::PARTS_IN_FLIGHT_MAX;
use super::outbox::PendingCommand;
use super::outbox::SendResult;
use super::submit::Submit;
use super::submit::Submitted;
use crate::api::memory::Memory;
use crate::budget::Budget;
use crate::budget::memory_of;
use crate::groups::disk_space;
use crate::groups::group::sequence::Sequences;
use crate::health::clocks::Clocks;
use crate::rpc::Request;

/// The maximum number of pending commands in one lane. Further commands are rejected immediately.
const COMMANDS_WAITING_MAX: usize = 65_536;
/// The maximum total size of the pending commands in one lane.
const BYTES_WAITING_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of entries per group that are proposed but not yet applied.
const PROPOSALS_MAX: usize = 4;
/// The maximum number of messages received from the queue at once.
const DRAIN_MAX: usize = 1_024;
/// The maximum time that a forwarded part stays queued. The sender then gets a rejection before its own
/// timeout.
const FORWARDED_WAIT_MAX: Duration = Duration::from_secs(3);
/// The timeout for the leader's response to a part, after which the part is resent.
const SUBMIT_DEADLINE: Duration = Duration::from_secs(5);
/// The bounds of the exponential backoff before a rejected part is resent.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(160);

/// The response channel of a command, and the capacity reserved for the command until it completes.
pub(crate) struct Submitter {
    verdict: oneshot::Sender<CommandOutcome>,
    /// Whether the command may be rejected under overload.
    is_post: bool,
    _reservation: Reservation,
}

enum Message {
    Command(PendingCommand<Submitter>),
    /// A part forwarded by a node that considers this node the leader.
    Part(ForwardedPart),
    /// A local proposal was applied or rejected.
    Proposed {
        own: Vec<(AttemptId, SendResult)>,
    },
    /// The replica has opened or the leader may have changed: retry without waiting for the backoff.
    CheckLeader,
    /// The channel was deleted.
    Deleted,
}

/// The sending side of a lane.
#[derive(Clone)]
pub struct LaneHandle {
    messages: mpsc::UnboundedSender<Message>,
    waiting: Arc<LaneUsage>,
    request_timeout: Duration,
}

/// The resources that all lanes of a node share.
pub struct LaneResources {
    /// The source of sequence numbers for this node's sessions.
    sequences: Arc<Sequences>,
    /// The memory budget for pending commands of this node's clients. `parts` is the budget for forwarded
    /// parts.
    pub commands: Arc<Budget>,
    parts: Arc<Budget>,
    pub gates: Arc<Gates>,
    /// Whether a lane has seen that the cluster has reached [`RESULTS_LEVEL`].
    has_results_level: Arc<AtomicBool>,
}

impl LaneResources {
    pub fn new(memory: &Memory, sequences: Sequences) -> LaneResources {
        LaneResources {
            sequences: Arc::new(sequences),
            commands: Budget::new(memory.commands),
            parts: Budget::new(memory.parts),
            gates: Arc::default(),
            has_results_level: Arc::default(),
        }
    }
}

/// Counts a lane's commands and bytes, from admission until the response.
struct LaneUsage {
    commands: AtomicUsize,
    bytes: AtomicUsize,
    /// The node-wide budgets for local commands and forwarded parts.
    own: Arc<Budget>,
    others: Arc<Budget>,
}

/// The origin of a reservation, which selects its budget.
#[derive(Clone, Copy)]
enum Origin {
    /// This node's clients, whose requests were already admitted against the budget.
    Own,
    /// Another node, which keeps the commands and retries if they are rejected.
    Others,
}

/// The lane capacity reserved for one command or part. Released when dropped.
struct Reservation {
    waiting: Arc<LaneUsage>,
    origin: Origin,
    bytes: usize,
}

/// A forwarded part that is queued for the next entry.
struct ForwardedPart {
    part: Bytes,
    reply: Reply,
    since: Instant,
    place: Reservation,
}

impl LaneHandle {
    /// Enqueues a command, with the request timeout as its deadline. Commands are sent in call order. Returns
    /// `None` if the lane is full.
    pub fn submit(&self, command: EncodedCommand) -> Option<oneshot::Receiver<CommandOutcome>> {
        self.enqueue(command, false)
    }

    /// Like [`LaneHandle::submit`], but for a client's post, which is rejected early under overload.
    pub fn post(&self, command: EncodedCommand) -> Option<oneshot::Receiver<CommandOutcome>> {
        self.enqueue(command, true)
    }

    fn enqueue(
        &self,
        command: EncodedCommand,
        is_post: bool,
    ) -> Option<oneshot::Receiver<CommandOutcome>> {
        let place = Reservation::take(&self.waiting, Origin::Own, command.bytes_len())?;
        let (verdict, answer) = oneshot::channel();
        let reply = Submitter {
            verdict,
            is_post,
            _reservation: place,
        };
        // The caller holds a group handle, so the lane ends only at shutdown or with its channel. The dropped
        // sender then wakes the caller.
        let _ = self.messages.send(Message::Command(PendingCommand {
            command,
            deadline: Instant::now() + self.request_timeout,
            reply,
        }));
        Some(answer)
    }

    /// Enqueues a forwarded part.
    pub fn part(&self, part: Bytes, reply: Reply) {
        let Some(place) = Reservation::take(&self.waiting, Origin::Others, part.len()) else {
            reply.ok(Submitted::Busy.encode());
            return;
        };
        let since = Instant::now();
        let _ = self.messages.send(Message::Part(ForwardedPart {
            part,
            reply,
            since,
            place,
        }));
    }

    /// Whether the lane has no pending commands or parts.
    pub fn is_empty(&self) -> bool {
        self.waiting.commands.load(Ordering::Acquire) == 0
    }

    /// Makes the lane resolve the leader again and retry immediately.
    pub fn check_leader(&self) {
        let _ = self.messages.send(Message::CheckLeader);
    }

    /// Ends the lane, because the channel was deleted.
    pub(crate) fn end_deleted(&self) {
        let _ = self.messages.send(Message::Deleted);
    }
}

impl Reservation {
    /// Returns `None` if the lane is full, or if the node's budget for forwarded parts is exhausted.
    fn take(waiting: &Arc<LaneUsage>, origin: Origin, bytes: usize) -> Option<Reservation> {
        match origin {
            Origin::Own => waiting.own.take(memory_of(bytes)),
            Origin::Others if waiting.others.try_take(memory_of(bytes)) => {}
            Origin::Others => return None,
        }
        let commands = waiting.commands.fetch_add(1, Ordering::AcqRel);
        let before = waiting.bytes.fetch_add(bytes, Ordering::Relaxed);
        // Construct the reservation even when over the limit: dropping it undoes the counts.
        let place = Reservation {
            waiting: Arc::clone(waiting),
            origin,
            bytes,
        };
        (commands < COMMANDS_WAITING_MAX && before < BYTES_WAITING_MAX).then_some(place)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.waiting.commands.fetch_sub(1, Ordering::Release);
        self.waiting.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        let budget = match self.origin {
            Origin::Own => &self.waiting.own,
            Origin::Others => &self.waiting.others,
        };
        budget.release_bytes(memory_of(self.bytes));
    }
}

/// Spawns the lane of `group`. The task ends when the last handle is dropped or the node stops.
#[expect(
    clippy::disallowed_methods,
    reason = "reservations bound the queued messages"
)]
pub fn start(group: &GroupHandle, lane_resources: &LaneResources) -> LaneHandle {
    let ctx = &group.ctx;
    let session = SessionId {
        node: ctx.node(),
        sequence: lane_resources.sequences.above(0),
    };
    let (sender, receiver) = mpsc::unbounded_channel();
    let handle = LaneHandle {
        messages: sender.clone(),
        waiting: Arc::new(LaneUsage {
            commands: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            own: Arc::clone(&lane_resources.commands),
            others: Arc::clone(&lane_resources.parts),
        }),
        request_timeout: ctx.options.timing.request_timeout,
    };
    let lane = Lane {
        id: group.id,
        group: group.downgrade(),
        messages: receiver,
        to_self: sender.downgrade(),
        outbox: Outbox::new(session, group.id != accord_machine::DIRECTORY),
        admission: Admission::new(&lane_resources.gates),
        request_timeout: ctx.options.timing.request_timeout,
        parts: VecDeque::new(),
        calls: FuturesUnordered::new(),
        proposals: 0,
        gathering: GroupCommit::default(),
        replica: None,
        leader_changes: None,
        unwatched: None,
        hint: None,
        turn: 0,
        store: ctx.store.clone(),
        sequences: Arc::clone(&lane_resources.sequences),
        has_results_level: Arc::clone(&lane_resources.has_results_level),
        clocks: Arc::clone(&ctx.clocks),
        is_throttled: false,
        is_deleted: false,
        sent_to: None,
        backoff: BACKOFF_MIN,
        resume_at: None,
    };
    let running = lane.run(ctx.stopping.subscribe());
    tokio::spawn(vital::task("lane", running));
    handle
}

struct Lane {
    id: GroupId,
    group: WeakGroupHandle,
    messages: mpsc::UnboundedReceiver<Message>,
    to_self: mpsc::WeakUnboundedSender<Message>,
    outbox: Outbox<Submitter>,
    admission: Admission,
    request_timeout: Duration,
    /// Forwarded parts queued for the next entry.
    parts: VecDeque<ForwardedPart>,
    /// Requests in flight to the leader.
    calls: FuturesUnordered<ForwardRequest>,
    /// The number of entries proposed here and not yet applied.
    proposals: usize,
    /// Decides when the next entry is proposed.
    gathering: GroupCommit,
    replica: Option<Arc<Replica>>,
    /// Reports the replica's leadership.
    leader_changes: Option<LeaderChanges>,
    /// The changes of a new replica, until the loop waits for them.
    unwatched: Option<LeaderChanges>,
    /// The leader named in the last redirect. Cleared when a request fails.
    hint: Option<NodeId>,
    /// The round-robin position among the replicas, used while the leader is unknown.
    turn: usize,
    store: Store,
    sequences: Arc<Sequences>,
    has_results_level: Arc<AtomicBool>,
    clocks: Arc<Clocks>,
    /// Whether proposals are paused by back pressure from the local store.
    is_throttled: bool,
    is_deleted: bool,
    /// The node to which the parts in flight were sent.
    sent_to: Option<NodeId>,
    backoff: Duration,
    resume_at: Option<Instant>,
}

impl Lane {
    async fn run(mut self, stopping: watch::Receiver<bool>) {
        let mut drained = Vec::new();
        // These waits outlive an iteration, so that each entry need not register them again. The set has one future,
        // and polls it only after it has been woken.
        let mut interruptions = FuturesUnordered::new();
        interruptions.push(next_interruption(stopping.clone(), None));
        let mut timer = pin!(tokio::time::sleep_until(Instant::now()));
        loop {
            if let Some(changes) = self.unwatched.take() {
                interruptions.clear();
                interruptions.push(next_interruption(stopping.clone(), Some(changes)));
            }
            let wake_at = self.wake_at();
            if let Some(at) = wake_at.filter(|at| *at != timer.deadline()) {
                timer.as_mut().reset(at);
            }
            // Poll new messages last. Otherwise a steady stream of them would starve the other branches.
            tokio::select! {
                biased;
                Some(interruption) = interruptions.next() => match interruption {
                    Interruption::Stopping => break,
                    Interruption::Leadership(changes) => {
                        if changes.is_none() {
                            self.leader_changes = None;
                        }
                        interruptions.push(next_interruption(stopping.clone(), changes));
                    }
                },
                Some((ticket, permit, answer)) = self.calls.next(), if !self.calls.is_empty() => {
                    self.answered(ticket, permit, answer);
                }
                () = &mut timer, if wake_at.is_some() => self.wake(Instant::now()),
                () = self.admission.granted() => {}
                () = self.store.ready(), if self.is_throttled => self.is_throttled = false,
                count = self.messages.recv_many(&mut drained, DRAIN_MAX) => {
                    if count == 0 {
                        break;
                    }
                    let refuses_posts = self.overload_until(4).is_some();
                    for message in drained.drain(..) {
                        self.take(message, refuses_posts);
                    }
                }
            }
            if self.is_deleted {
                break;
            }
            // Once the group is dropped, the queue yields its last messages and then closes.
            if let Some(group) = self.group.upgrade() {
                self.dispatch(&group).await;
            }
        }
        let mut answers = self.outbox.close();
        for (_, outcome) in &mut answers {
            if self.is_deleted && *outcome == CommandOutcome::NoLeader {
                *outcome = CommandOutcome::Deleted;
            }
        }
        self.answer(answers);
        self.reject_forwarded(None);
    }

    /// Returns the latest deadline among commands that have been queued for `1 / divisor` of the request
    /// timeout, or less on a slow path. Returns `None` unless there is such a command and the lane has been
    /// overloaded for that long.
    fn overload_until(&self, divisor: u32) -> Option<Instant> {
        let oldest = self.outbox.waiting().next()?;
        let now = Instant::now();
        let overloaded_for = self.admission.overloaded_for(now);
        if overloaded_for.is_zero() {
            return None;
        }
        let wait =
            (self.request_timeout / divisor).min(self.admission.wait_max(self.request_timeout));
        let until = now + (self.request_timeout - wait);
        (oldest.deadline <= until && overloaded_for >= wait).then_some(until)
    }

    fn refuse(&self, answers: Completions<Submitter>) {
        self.admission.count_refused(answers.len());
        self.answer(answers);
    }

    fn take(&mut self, message: Message, refuses_posts: bool) {
        match message {
            Message::Command(draft) if refuses_posts && draft.reply.is_post => {
                self.refuse(vec![(draft.reply, CommandOutcome::Overloaded)]);
            }
            Message::Command(draft) => {
                self.gathering.add(1);
                self.outbox.push(draft);
            }
            Message::Part(forwarded) => {
                // A malformed part is rejected later, when the entry is built.
                let commands = Part::peek(&forwarded.part).map_or(0, |part| part.count);
                self.gathering.add(commands.into());
                self.parts.push_back(forwarded);
            }
            Message::Proposed { own } => {
                for (ticket, send_result) in own {
                    self.complete_attempt(ticket, send_result);
                }
                self.proposals -= 1;
                if self.proposals == 0 {
                    self.gathering.record_applied(Instant::now());
                }
            }
            Message::CheckLeader => self.resume_at = self.resume_at.map(|_| Instant::now()),
            Message::Deleted => self.is_deleted = true,
        }
    }

    /// Proposes or forwards all commands that can be sent now.
    async fn dispatch(&mut self, group: &GroupHandle) {
        if self
            .replica
            .as_ref()
            .is_none_or(|replica| replica.is_released())
        {
            self.replica = group.open_replica();
            let changes = || Some(self.replica.as_ref()?.consensus.leader_changes());
            (self.leader_changes, self.unwatched) = (changes(), changes());
        }
        let this_node = group.ctx.node();
        let destination = self.destination(group);
        match destination {
            Destination::Leader(other) if other != this_node => self.reject_forwarded(Some(other)),
            Destination::Guess(other) if other != this_node => self.reject_forwarded(None),
            Destination::Leader(_) | Destination::Guess(_) | Destination::NoLeader => {}
        }
        if let Destination::Leader(leader) | Destination::Guess(leader) = destination
            && self.sent_to != Some(leader)
        {
            // The previous leader may never respond to the parts in flight, and resending them is safe. A
            // guessed leader is tried only after the backoff. Otherwise the lane would spin through replicas
            // that all respond "not leader".
            let is_known = matches!(destination, Destination::Leader(_));
            if self.sent_to.is_some() && (is_known || !self.outbox.is_stalled()) {
                self.outbox.resume();
            }
            self.sent_to = Some(leader);
            self.admission.set_leader(leader);
        }
        if let Some(until) = self.overload_until(2) {
            let answers = self.outbox.shed(until, |submitter| submitter.is_post);
            self.refuse(answers);
        }
        match destination {
            Destination::Leader(leader) if leader == this_node => {
                match disk_space::accepts_entries(&group.ctx, group.id) || group.may_use_reserve() {
                    true => self.propose().await,
                    false => self.wait_for_successor(),
                }
            }
            Destination::Leader(other) => self.send(group, other),
            Destination::Guess(other) if other != this_node => self.send(group, other),
            // This node will campaign or learn of a leader. Either changes the leadership, which wakes the
            // lane.
            Destination::Guess(_) | Destination::NoLeader => {}
        }
        if self.outbox.is_stalled() || !self.outbox.has_more() {
            self.admission.leave();
        }
        if self.outbox.is_stalled() && self.resume_at.is_none() {
            self.resume_at = Some(Instant::now() + self.backoff);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn destination(&self, group: &Group) -> Destination {
        if self.replica.is_none() && group.can_serve_locally() {
            // The local replica is opening, and will soon know more than a guess.
            return Destination::NoLeader;
        }
        let up = |node: &NodeId| group.may_lead(*node);
        let leadership = self
            .leader_changes
            .as_ref()
            .map_or(Leadership::Unknown { term: 0 }, LeaderChanges::leadership);
        if let Some(leader) = leadership.confirmed().filter(|it| !group.has_lost(*it)) {
            return Destination::Leader(leader);
        }
        // A voter learns of a new leader through Raft. Only other nodes follow redirects.
        let hint = self
            .hint
            .filter(up)
            .filter(|_| self.replica.is_none() || !group.has_local_replica());
        let remembered = leadership.likely().filter(up).filter(|_| self.turn == 0);
        match hint.or(remembered).or_else(|| group.up(self.turn)) {
            Some(node) => Destination::Guess(node),
            None => Destination::NoLeader,
        }
    }

    async fn propose(&mut self) {
        let Some(replica) = self.replica.clone() else {
            return;
        };
        while self.proposals < PROPOSALS_MAX && self.gathering.is_over(Instant::now()) {
            self.is_throttled = self.store.should_throttle();
            if self.is_throttled {
                return;
            }
            let mut batch = BatchBuilder::new();
            let mut sources = Vec::new();
            // Add one local part first, so that a stream of forwarded parts cannot starve local clients.
            self.add_local_parts(&mut batch, &mut sources, 1);
            while fits_another_part(&batch)
                && let Some(forwarded) = self.parts.pop_front()
            {
                match batch.push(forwarded.part) {
                    Ok(()) => sources.push(Source::Other {
                        reply: forwarded.reply,
                        _reservation: forwarded.place,
                    }),
                    Err(error) => forwarded.reply.refuse(&error.to_string()),
                }
            }
            self.add_local_parts(&mut batch, &mut sources, PARTS_IN_FLIGHT_MAX);
            let (commands, is_full) = (batch.commands(), !fits_another_part(&batch));
            // `finish` fails on an empty batch, which means that the queues are empty.
            let Ok(payload) = batch.finish(self.clocks.now_ms()) else {
                return;
            };
            if write_trace::is_enabled() {
                write_trace::batch(self.id, self.term(), None, &payload, Step::Proposed);
            }
            self.proposals += 1;
            self.gathering.leave(commands, is_full, Instant::now());
            let to_self = self.to_self.clone();
            let done = move |proposal| {
                let own = complete_proposal(proposal, sources);
                if let Some(to_self) = to_self.upgrade() {
                    // The lane ends only when the node stops or the group closes, and a group with pending
                    // commands does not close.
                    let _ = to_self.send(Message::Proposed { own });
                }
            };
            replica.consensus.propose(payload, done).await;
        }
    }

    /// Rejects forwarded parts and backs off: this leader's disk is full, so another node is about to take
    /// over.
    fn wait_for_successor(&mut self) {
        self.reject_forwarded(None);
        if self.outbox.has_more() && self.resume_at.is_none() {
            self.resume_at = Some(Instant::now() + BACKOFF_MAX);
        }
    }

    fn add_local_parts(
        &mut self,
        batch: &mut BatchBuilder,
        sources: &mut Vec<Source>,
        parts_max: usize,
    ) {
        for _ in 0..parts_max {
            if !fits_another_part(batch) {
                return;
            }
            let Some((sending, permit)) = self.next_part() else {
                return;
            };
            batch
                .push(sending.part)
                .expect("an outbox makes parts that fit into a batch that is not full");
            sources.push(Source::Own(sending.ticket, permit));
        }
    }

    /// Returns the next part to send. A new part needs a permit from the gate, and a resent part does not.
    fn next_part(&mut self) -> Option<(OutgoingPart, Option<Permit>)> {
        let now = Instant::now();
        if !self.outbox.has_new_part() {
            return Some((self.outbox.next(now, 0)?, None));
        }
        let mut permit = self.admission.admit(|| self.outbox.demand(), now)?;
        self.outbox.set_keeps_results(self.has_results_level());
        let sending = self.outbox.next(now, permit.bytes)?;
        permit.sent(sending.part.len(), now);
        self.trace(&sending.part, Step::Accepted);
        Some((sending, Some(permit)))
    }

    /// Returns whether all replicas can store results. The level never falls, so this usually needs no read.
    fn has_results_level(&self) -> bool {
        if self.has_results_level.load(Ordering::Relaxed) {
            return true;
        }
        let level = directory::level(&UnopenedRows::new(self.store.clone(), DIRECTORY));
        let has_level = level.is_ok_and(|level| level >= RESULTS_LEVEL);
        self.has_results_level
            .fetch_or(has_level, Ordering::Relaxed);
        has_level
    }

    /// Responds "not leader" to all queued forwarded parts.
    fn reject_forwarded(&mut self, leader: Option<NodeId>) {
        for forwarded in self.parts.drain(..) {
            forwarded.reply.ok(Submitted::NotLeader(leader).encode());
        }
    }

    fn send(&mut self, group: &Group, leader: NodeId) {
        let Some(peer) = group.ctx.peer(leader) else {
            return;
        };
        while let Some((sending, permit)) = self.next_part() {
            self.trace(&sending.part, Step::Forwarded { to: leader });
            let header = Bytes::copy_from_slice(&group.id.0.to_le_bytes());
            let call = peer.call_parts(
                Traffic::Live(group.id.0),
                Submit::KIND,
                &[header, sending.part],
                SUBMIT_DEADLINE,
            );
            self.calls.push(ForwardRequest {
                call,
                ticket: sending.ticket,
                permit,
            });
        }
    }

    /// Handles the leader's response to a forwarded part.
    fn answered(
        &mut self,
        ticket: AttemptId,
        permit: Option<Permit>,
        answer: Result<Bytes, CallError>,
    ) {
        let mut may_lead = false;
        let send_result = match answer {
            Ok(body) => {
                let answer = Submitted::decode(&body).unwrap_or(Submitted::Unknown);
                // A busy response does not suggest that another node leads.
                may_lead = answer == Submitted::Busy;
                if let Submitted::NotLeader(leader) = answer {
                    self.hint = leader;
                }
                send_result(answer)
            }
            Err(CallError::Down | CallError::Full) => {
                self.hint = None;
                SendResult::Rejected
            }
            Err(CallError::Lost | CallError::TimedOut | CallError::Refused(_)) => {
                self.hint = None;
                SendResult::Unknown
            }
        };
        release(permit, &send_result);
        let is_refusal = !may_lead && !matches!(send_result, SendResult::Responses(_));
        let was_stalled = self.outbox.is_stalled();
        self.complete_attempt(ticket, send_result);
        // Move to the next replica once per stall, and not for late responses to earlier attempts.
        if is_refusal && !was_stalled && self.outbox.is_stalled() {
            self.turn += 1;
            self.report_rejection();
        }
    }

    /// Reports that the presumed leader rejected a part. A fast-path follower has no election timer, so only
    /// a rejection reveals a deposed leader.
    fn report_rejection(&self) {
        if let Some(group) = self.group.upgrade() {
            group.doubt_leader();
        }
    }

    fn complete_attempt(&mut self, ticket: AttemptId, send_result: SendResult) {
        let has_responses = matches!(send_result, SendResult::Responses(_));
        if has_responses {
            self.backoff = BACKOFF_MIN;
        }
        let above = |newest| self.sequences.above(newest);
        let traced = write_trace::is_enabled().then(|| self.outbox.part(ticket).cloned());
        let answers = self.outbox.complete_attempt(ticket, send_result, above);
        match traced.flatten() {
            Some(part) if !has_responses || answers.is_empty() => self.trace(&part, Step::Failed),
            Some(part) => self.trace(&part, Step::Answered),
            None => {}
        }
        self.answer(answers);
    }

    fn trace(&self, part: &Bytes, step: Step) {
        if write_trace::is_enabled() {
            write_trace::part(self.id, self.term(), part, step);
        }
    }

    fn term(&self) -> Option<u64> {
        Some(self.replica.as_ref()?.consensus.term())
    }

    fn wake_at(&self) -> Option<Instant> {
        let forwarded_deadline = self
            .parts
            .front()
            .map(|forwarded| forwarded.since + FORWARDED_WAIT_MAX);
        // Timers have a cost, so set none for the batching delay while the queues are empty.
        let is_empty = self.parts.is_empty() && !self.outbox.has_more();
        let gathered_at = self.gathering.ends_at().filter(|_| !is_empty);
        let due = [
            self.resume_at,
            gathered_at,
            self.admission.check_at(),
            self.outbox.next_deadline(),
            forwarded_deadline,
        ];
        due.into_iter().flatten().min()
    }

    fn wake(&mut self, now: Instant) {
        if self.resume_at.is_some_and(|at| at <= now) {
            self.resume_at = None;
            if self.outbox.is_stalled() {
                self.outbox.resume();
            }
        }
        self.admission.check(now);
        // Clear an expired batching deadline even if this node no longer leads. Otherwise the timer would
        // fire forever.
        self.gathering.is_over(now);
        while self
            .parts
            .front()
            .is_some_and(|forwarded| forwarded.since + FORWARDED_WAIT_MAX <= now)
        {
            let forwarded = self.parts.pop_front().expect("there is a front");
            forwarded.reply.ok(Submitted::NotLeader(None).encode());
        }
        let above = |newest| self.sequences.above(newest);
        let answers = self.outbox.expire(now, above);
        self.answer(answers);
    }

    fn answer(&self, answers: Completions<Submitter>) {
        for (reply, verdict) in answers {
            // The caller may have been cancelled.
            let _ = reply.verdict.send(verdict);
        }
    }
}

/// The current destination of commands.
#[derive(Clone, Copy)]
enum Destination {
    /// The leader that the local replica has confirmed.
    Leader(NodeId),
    /// The node most likely to be the leader or to know the leader.
    Guess(NodeId),
    NoLeader,
}

/// Whether the batch has room for a part of the maximum size.
fn fits_another_part(batch: &BatchBuilder) -> bool {
    batch.bytes_len() + PART_LENGTH_BYTES + PART_BYTES_MAX <= BATCH_BYTES_MAX
        && batch.commands() + COMMANDS_PER_PART_MAX <= COMMANDS_PER_BATCH_MAX
        && batch.len() < PARTS_MAX
}

/// The origin of one part of an entry.
enum Source {
    Own(AttemptId, Option<Permit>),
    Other {
        reply: Reply,
        _reservation: Reservation,
    },
}

/// Responds to the forwarded parts of an entry, and returns the results of the local parts.
fn complete_proposal(proposal: Proposal, sources: Vec<Source>) -> Vec<(AttemptId, SendResult)> {
    let (mut responses, otherwise) = match proposal {
        Ok(parts) => (parts.into_iter(), Submitted::Unknown),
        Err(ProposeError::NotLeader { leader }) => {
            (Vec::new().into_iter(), Submitted::NotLeader(leader))
        }
        Err(ProposeError::Unknown) => (Vec::new().into_iter(), Submitted::Unknown),
    };
    let mut own = Vec::new();
    for source in sources {
        let answer = responses
            .next()
            .map_or_else(|| otherwise.clone(), Submitted::Responses);
        match source {
            Source::Own(ticket, permit) => {
                let send_result = send_result(answer);
                release(permit, &send_result);
                own.push((ticket, send_result));
            }
            Source::Other { reply, .. } => reply.ok(answer.encode()),
        }
    }
    own
}

fn release(permit: Option<Permit>, send_result: &SendResult) {
    if let (Some(permit), SendResult::Responses(_)) = (permit, send_result) {
        permit.acknowledged();
    }
}

fn send_result(answer: Submitted) -> SendResult {
    match answer {
        Submitted::Responses(responses) => SendResult::Responses(responses),
        Submitted::NotLeader(_) | Submitted::Busy => SendResult::Rejected,
        Submitted::NoDiskSpace => SendResult::NoDiskSpace,
        Submitted::Unknown => SendResult::Unknown,
    }
}

/// A request that forwards a part to the leader.
struct ForwardRequest {
    call: ResponseFuture,
    ticket: AttemptId,
    permit: Option<Permit>,
}

impl Future for ForwardRequest {
    type Output = (AttemptId, Option<Permit>, Result<Bytes, CallError>);

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        let answer = task::ready!(Pin::new(&mut self.call).poll(context));
        Poll::Ready((self.ticket, self.permit.take(), answer))
    }
}

/// A rare event that concerns a lane.
enum Interruption {
    Stopping,
    /// The leadership may have changed. `None` once the replica has stopped for good.
    Leadership(Option<LeaderChanges>),
}

async fn next_interruption(
    mut stopping: watch::Receiver<bool>,
    changes: Option<LeaderChanges>,
) -> Interruption {
    let changed = async {
        match changes {
            Some(mut changes) => changes.changed().await.then_some(changes),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = stopping.wait_for(|stopping| *stopping).map(drop) => Interruption::Stopping,
        changes = changed => Interruption::Leadership(changes),
    }
}
