//! Delivers one node's commands to one group, in order and exactly once.
//!
//! Commands are numbered within a session and sent in parts, several in flight at a time. The group's state
//! machine applies each number once and in order, so a part with an unknown result is simply resent to the
//! current leader. (For sessions, see the Raft dissertation, section 6.3. For the window of numbered parts,
//! see Kafka's idempotent producer.) Each part names the earlier parts whose results are still awaited, and the
//! group stores those, so a resent part gets its original results.
//!
//! The group stores only the newest session of each node and rejects older ones. That happens to a node that
//! has lost its session counter ([`crate::groups::group::sequence`]). The outbox then starts a new session above the stored
//! one. Commands that may have been applied in the old session complete as unknown and are not resent. All
//! other commands move to the new session.
//!
//! Invariants:
//! - Each command gets exactly one result. It is "no leader" only if no leader can have appended the command.
//! - The numbers of a session have no gaps. Numbers are reused only for a suffix that certainly never reached
//!   a log.
//! - The outbox is pure. Callers pass in the time, and a function `above` that returns a session sequence
//!   greater than its argument.

use std::collections::VecDeque;
use std::time::Duration;

use accord_machine::BatchError;
use accord_machine::COMMANDS_PER_PART_MAX;
use accord_machine::EncodedCommand;
use accord_machine::EncodedResult;
use accord_machine::KEPT_PARTS_MAX;
use accord_machine::PART_BYTES_MAX;
use accord_machine::PART_HEADER_BYTES;
use accord_machine::PartBuilder;
use accord_machine::Response;
use accord_machine::SessionId;
use accord_machine::channel;
use bytes::Bytes;
use tokio::time::Instant;

use super::gate::Demand;

/// The maximum number of parts from the oldest unanswered one to the newest. The group must be able to store all
/// their results. It is enough to cover the round trip to the leader and a commit, and low enough that queued
/// commands form large parts.
pub(crate) const PARTS_IN_FLIGHT_MAX: usize = KEPT_PARTS_MAX as usize;
/// The time for which a part with an unknown result is retried before its session is abandoned.
pub(crate) const ABANDON_AFTER: Duration = Duration::from_secs(30);
/// The maximum number of commands in flight that may rewrite a stream. Each is small, but can write a megabyte, and
/// every replica applies a whole entry in memory.
const REWRITES_MAX: usize = 8;

/// A pending command and its response channel.
#[derive(Debug)]
pub(crate) struct PendingCommand<R> {
    pub(crate) command: EncodedCommand,
    /// The time at which the command times out.
    pub(crate) deadline: Instant,
    pub(crate) reply: R,
}

/// The final result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    Applied(EncodedResult),
    /// Not applied: the group could not decode the command, or it exceeds a limit.
    Malformed,
    /// An earlier attempt applied this command, and the group has not stored its result.
    Repeated(EncodedCommand),
    /// Not applied: no leader accepted the command in time.
    NoLeader,
    /// Not applied: the leader's disk is nearly full.
    NoDiskSpace,
    /// Not applied: clients offer more than the cluster can commit.
    Overloaded,
    /// Not applied: the channel was deleted.
    Deleted,
    Unknown,
}

/// The result of one attempt to send a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SendResult {
    Responses(Vec<Response>),
    /// This attempt certainly did not append the part to a log.
    Rejected,
    /// Like `Rejected`, because a disk is full.
    NoDiskSpace,
    Unknown,
}

/// A part that is ready to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutgoingPart {
    pub(crate) ticket: AttemptId,
    pub(crate) part: Bytes,
}

/// Identifies one attempt to send one part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptId {
    session: SessionId,
    first: u64,
    epoch: u64,
}

#[derive(Debug)]
struct InFlightPart<R> {
    /// The number of parts that the outbox built before this one, and did not take back.
    ordinal: u64,
    first: u64,
    part: Bytes,
    /// The part's commands. A command that has timed out is `None`.
    drafts: Vec<Option<PendingCommand<R>>>,
    /// Whether an earlier attempt may have appended the part to a log.
    may_be_logged: bool,
    /// The epoch of the attempt in flight, if there is one.
    in_flight_epoch: Option<u64>,
    /// The number of its commands that may rewrite a stream.
    rewrites: usize,
    since: Instant,
}

#[derive(Debug)]
pub struct Outbox<R> {
    session: SessionId,
    next_number: u64,
    next_ordinal: u64,
    /// Whether new parts ask the group to store their results.
    keeps_results: bool,
    is_channel: bool,
    /// Incremented whenever all parts are resent. A late response from an older epoch still counts as a
    /// result, but triggers no retry.
    epoch: u64,
    stalled: bool,
    waiting: VecDeque<PendingCommand<R>>,
    flights: VecDeque<InFlightPart<R>>,
}

/// Completed commands: each response channel with its result.
pub(crate) type Completions<R> = Vec<(R, CommandOutcome)>;

impl<R> Outbox<R> {
    pub(crate) fn new(session: SessionId, is_channel: bool) -> Self {
        Outbox {
            session,
            next_number: 1,
            next_ordinal: 0,
            keeps_results: false,
            is_channel,
            epoch: 0,
            stalled: false,
            waiting: VecDeque::new(),
            flights: VecDeque::new(),
        }
    }

    /// Sets whether new parts ask the group to store their results, which every replica must support.
    pub(crate) fn set_keeps_results(&mut self, keeps_results: bool) {
        self.keeps_results = keeps_results;
    }

    pub(crate) fn push(&mut self, draft: PendingCommand<R>) {
        self.waiting.push_back(draft);
    }

    /// Whether an attempt failed. The outbox sends nothing until [`Outbox::resume`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Resends all parts with an unknown result. Trailing parts that certainly reached no log return to the
    /// queue, where their commands can be batched again or rejected in time.
    pub(crate) fn resume(&mut self) {
        self.epoch += 1;
        self.stalled = false;
        for flight in &mut self.flights {
            flight.may_be_logged |= flight.in_flight_epoch.take().is_some();
        }
        while let Some(flight) = self.flights.pop_back() {
            if flight.may_be_logged {
                self.flights.push_back(flight);
                break;
            }
            (self.next_number, self.next_ordinal) = (flight.first, flight.ordinal);
            for draft in flight.drafts.into_iter().rev().flatten() {
                self.waiting.push_front(draft);
            }
        }
    }

    /// Whether [`Outbox::next`] would build a new part.
    pub(crate) fn has_new_part(&self) -> bool {
        !self.stalled
            && self.may_take_first()
            && self.kept_parts().is_some()
            && self
                .flights
                .iter()
                .all(|flight| flight.in_flight_epoch.is_some())
    }

    /// Returns the sizes from which the gate computes the limit for a new part.
    pub(crate) fn demand(&self) -> Demand {
        let next = self.waiting.iter().take(COMMANDS_PER_PART_MAX);
        let mut sizes = next.map(|draft| draft.command.bytes_len());
        let first = PART_HEADER_BYTES + sizes.next().unwrap_or(0);
        Demand {
            first,
            waiting: (first + sizes.sum::<usize>()).min(PART_BYTES_MAX),
            in_flight: self.flights.iter().map(|flight| flight.part.len()).sum(),
        }
    }

    /// Returns the queued commands that are not in a part yet, oldest first.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &PendingCommand<R>> {
        self.waiting.iter()
    }

    /// Rejects the queued commands whose deadline is at or before `until` and for which `may_refuse` returns
    /// true.
    pub(crate) fn shed(
        &mut self,
        until: Instant,
        may_refuse: impl Fn(&R) -> bool,
    ) -> Completions<R> {
        let old = self
            .waiting
            .partition_point(|draft| draft.deadline <= until);
        let old = self.waiting.drain(..old);
        let (refused, kept): (Vec<_>, Vec<_>) = old.partition(|draft| may_refuse(&draft.reply));
        for draft in kept.into_iter().rev() {
            self.waiting.push_front(draft);
        }
        let refused = refused.into_iter();
        refused
            .map(|draft| (draft.reply, CommandOutcome::Overloaded))
            .collect()
    }

    /// Returns the next part to send, in order. Returns `None` if the outbox is empty, stalled or at its
    /// in-flight limit. A new part holds at most `bytes_max` bytes, but at least one command.
    pub(crate) fn next(&mut self, now: Instant, bytes_max: usize) -> Option<OutgoingPart> {
        if self.stalled {
            return None;
        }
        let again = self
            .flights
            .iter()
            .position(|flight| flight.in_flight_epoch.is_none());
        let position = match again {
            Some(position) => position,
            None => self.build_part(now, bytes_max)?,
        };
        let flight = &mut self.flights[position];
        flight.in_flight_epoch = Some(self.epoch);
        Some(OutgoingPart {
            ticket: AttemptId {
                session: self.session,
                first: flight.first,
                epoch: self.epoch,
            },
            part: flight.part.clone(),
        })
    }

    /// Whether any command still has to be sent or resent.
    pub(crate) fn has_more(&self) -> bool {
        let waits = |flight: &InFlightPart<R>| flight.in_flight_epoch.is_none();
        !self.waiting.is_empty() || self.flights.iter().any(waits)
    }

    /// Returns the encoded part of an attempt, unless the part is already complete.
    pub(crate) fn part(&self, ticket: AttemptId) -> Option<&Bytes> {
        let flight = &self.flights[self.position(ticket)?];
        Some(&flight.part)
    }

    /// Records the result of an attempt, and returns the commands that it completes.
    pub(crate) fn complete_attempt(
        &mut self,
        ticket: AttemptId,
        send_result: SendResult,
        above: impl FnOnce(u128) -> u128,
    ) -> Completions<R> {
        let Some(position) = self.position(ticket) else {
            return Vec::new();
        };
        let flight = &mut self.flights[position];
        if flight.in_flight_epoch == Some(ticket.epoch) {
            flight.in_flight_epoch = None;
        }
        match send_result {
            SendResult::Responses(responses) => self.responses(position, ticket, responses, above),
            SendResult::Rejected => {
                self.stall(ticket);
                Vec::new()
            }
            SendResult::NoDiskSpace => {
                self.stall(ticket);
                self.reject_unsent()
            }
            SendResult::Unknown => {
                self.flights[position].may_be_logged = true;
                self.stall(ticket);
                Vec::new()
            }
        }
    }

    /// Completes the commands that have timed out, and abandons the session if a part is too old.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        above: impl FnOnce(u128) -> u128,
    ) -> Completions<R> {
        let mut answers = Completions::new();
        // Commands are queued in arrival order and share one timeout, so their deadlines are sorted.
        while self
            .waiting
            .front()
            .is_some_and(|draft| draft.deadline <= now)
        {
            let draft = self.waiting.pop_front().expect("the queue is not empty");
            answers.push((draft.reply, CommandOutcome::NoLeader));
        }
        for flight in &mut self.flights {
            for slot in &mut flight.drafts {
                if let Some(draft) = slot.take_if(|draft| draft.deadline <= now) {
                    answers.push((draft.reply, CommandOutcome::Unknown));
                }
            }
        }
        let oldest = self.flights.front().map(|flight| flight.since);
        if oldest.is_some_and(|since| since + ABANDON_AFTER <= now) {
            answers.extend(self.new_session(above(0)));
        }
        answers
    }

    /// Returns the next time at which [`Outbox::expire`] must be called.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.front().map(|draft| draft.deadline);
        let flying = self.flights.iter().flat_map(|flight| {
            // The deadlines within a part are sorted too.
            let first = flight
                .drafts
                .iter()
                .flatten()
                .next()
                .map(|draft| draft.deadline);
            first.into_iter().chain([flight.since + ABANDON_AFTER])
        });
        waiting.into_iter().chain(flying).min()
    }

    /// Completes all pending commands at shutdown.
    pub(crate) fn close(&mut self) -> Completions<R> {
        let waiting = self
            .waiting
            .drain(..)
            .map(|draft| (draft.reply, CommandOutcome::NoLeader));
        let mut answers: Completions<R> = waiting.collect();
        for flight in self.flights.drain(..) {
            let verdict = if flight.may_be_logged || flight.in_flight_epoch.is_some() {
                CommandOutcome::Unknown
            } else {
                CommandOutcome::NoLeader
            };
            answers.extend(
                flight
                    .drafts
                    .into_iter()
                    .flatten()
                    .map(|draft| (draft.reply, verdict.clone())),
            );
        }
        answers
    }

    fn position(&self, ticket: AttemptId) -> Option<usize> {
        let mut flights = self.flights.iter();
        let found = flights.position(|flight| flight.first == ticket.first);
        found.filter(|_| ticket.session == self.session)
    }

    /// Whether a command is waiting, and the limit on rewrites lets it go into a part.
    fn may_take_first(&self) -> bool {
        let first = self.waiting.front();
        first.is_some_and(|draft| !self.is_rewrite(draft) || self.rewrites_left() > 0)
    }

    fn is_rewrite(&self, draft: &PendingCommand<R>) -> bool {
        self.is_channel && channel::may_rewrite_stream(&draft.command)
    }

    fn rewrites_left(&self) -> usize {
        REWRITES_MAX - self.flights.iter().map(|it| it.rewrites).sum::<usize>()
    }

    /// Counts the parts from the oldest unanswered one through a new one. Returns `None` if they are too many.
    fn kept_parts(&self) -> Option<u8> {
        let oldest = self
            .flights
            .front()
            .map_or(self.next_ordinal, |it| it.ordinal);
        let parts = u8::try_from(self.next_ordinal - oldest + 1).ok();
        parts.filter(|parts| *parts <= KEPT_PARTS_MAX)
    }

    fn build_part(&mut self, now: Instant, bytes_max: usize) -> Option<usize> {
        let kept_parts = self.kept_parts().filter(|_| self.may_take_first())?;
        let first = self.next_number;
        let (mut count, mut bytes) = (0, 0);
        let (mut rewrites, rewrites_max) = (0, self.rewrites_left());
        for draft in self.waiting.iter().take(COMMANDS_PER_PART_MAX) {
            if count > 0 && PART_HEADER_BYTES + bytes + draft.command.bytes_len() > bytes_max {
                break;
            }
            if self.is_rewrite(draft) {
                if rewrites == rewrites_max {
                    break;
                }
                rewrites += 1;
            }
            (count, bytes) = (count + 1, bytes + draft.command.bytes_len());
        }
        let mut drafts = Vec::with_capacity(count);
        let mut builder = PartBuilder::with_capacity(self.session, first, bytes);
        if self.keeps_results {
            builder = builder.keeping(kept_parts);
        }
        while let Some(draft) = self.waiting.front().filter(|_| drafts.len() < count) {
            match builder.push(&draft.command) {
                Ok(()) => {}
                // The remaining commands go into the next part. A single command always fits, because the
                // limits on names and bodies are far below the size of a part.
                Err(
                    BatchError::Full
                    | BatchError::TooLarge
                    | BatchError::Empty
                    | BatchError::Malformed,
                ) => break,
            }
            let draft = self.waiting.pop_front().expect("the queue is not empty");
            drafts.push(Some(draft));
        }
        let count = builder.len() as u64;
        let part = builder.finish().ok()?;
        share_part_bytes(&part, &mut drafts);
        self.next_number = first + count;
        self.flights.push_back(InFlightPart {
            ordinal: self.next_ordinal,
            first,
            part,
            drafts,
            may_be_logged: false,
            in_flight_epoch: None,
            rewrites,
            since: now,
        });
        self.next_ordinal += 1;
        Some(self.flights.len() - 1)
    }

    fn responses(
        &mut self,
        position: usize,
        ticket: AttemptId,
        responses: Vec<Response>,
        above: impl FnOnce(u128) -> u128,
    ) -> Completions<R> {
        let flight = &self.flights[position];
        if responses
            .iter()
            .any(|outcome| matches!(outcome, Response::OutOfTurn { .. }))
        {
            // The group is missing an earlier part. If the outbox no longer has that part to resend, the
            // session cannot continue.
            if position == 0 && !self.flights.iter().any(|flight| flight.may_be_logged) {
                return self.new_session(above(0));
            }
            self.stall(ticket);
            return Vec::new();
        }
        let newest = responses.iter().find_map(|outcome| match outcome {
            Response::SessionUnknown { newest } => Some(*newest),
            _ => None,
        });
        if let Some(newest) = newest {
            return self.refused(position, ticket, newest, above);
        }
        if responses.len() != flight.drafts.len() {
            // The group could not decode the part, so a retry would fail too.
            let flight = self
                .flights
                .remove(position)
                .expect("the position is in range");
            return complete_all(flight, &CommandOutcome::Unknown);
        }
        let flight = self
            .flights
            .remove(position)
            .expect("the position is in range");
        #[cfg(feature = "sim")]
        assert!(
            accord_machine::Part::peek(&flight.part).is_ok_and(|part| part.kept_parts == 0)
                || !responses.contains(&Response::Repeated),
            "the group has lost the results of an unconfirmed part"
        );
        let mut answers = Completions::with_capacity(responses.len());
        let drafts = flight.drafts.into_iter().zip(responses);
        answers.extend(drafts.filter_map(|(draft, outcome)| {
            let draft = draft?;
            let verdict = match outcome {
                Response::Repeated => CommandOutcome::Repeated(draft.command),
                Response::Applied(result) => CommandOutcome::Applied(result),
                Response::Malformed => CommandOutcome::Malformed,
                Response::OutOfTurn { .. } | Response::SessionUnknown { .. } => {
                    CommandOutcome::Unknown
                }
            };
            Some((draft.reply, verdict))
        }));
        answers
    }

    /// Handles a part rejected for an unknown session. `newest` is the newest session that the group has
    /// stored for this node.
    fn refused(
        &mut self,
        position: usize,
        ticket: AttemptId,
        newest: u128,
        above: impl FnOnce(u128) -> u128,
    ) -> Completions<R> {
        let is_over = newest > self.session.sequence;
        let opening = self.flights.front().filter(|flight| flight.first == 1);
        if !is_over && opening.is_some() && position > 0 {
            // The first part of the session may still be in flight, or may have to be resent.
            self.stall(ticket);
            return Vec::new();
        }
        // The group accepts no part of a superseded session. It accepted none earlier either if it rejected
        // the only attempt at the session's first part.
        let never_opened = position == 0 && opening.is_some_and(|flight| !flight.may_be_logged);
        if is_over && never_opened {
            for flight in &mut self.flights {
                flight.may_be_logged = false;
                flight.in_flight_epoch = None;
            }
        }
        let answers = self.new_session(above(newest));
        // Back off: the new session may be rejected too, and each rejection costs the group a log entry.
        self.stalled = true;
        answers
    }

    /// Stalls the outbox, unless the failure belongs to an earlier epoch.
    fn stall(&mut self, ticket: AttemptId) {
        self.stalled |= ticket.epoch == self.epoch;
    }

    /// Starts a new session. Commands that may be in a log complete as unknown, and the rest are queued
    /// again.
    fn new_session(&mut self, sequence: u128) -> Completions<R> {
        let mut answers = Completions::new();
        let mut again = VecDeque::new();
        for flight in self.flights.drain(..) {
            if flight.may_be_logged || flight.in_flight_epoch.is_some() {
                answers.extend(complete_all(flight, &CommandOutcome::Unknown));
            } else {
                again.extend(flight.drafts.into_iter().flatten());
            }
        }
        again.append(&mut self.waiting);
        self.waiting = again;
        self.session.sequence = sequence;
        self.next_number = 1;
        self.epoch += 1;
        self.stalled = false;
        answers
    }

    fn reject_unsent(&mut self) -> Completions<R> {
        let mut answers = Completions::new();
        while let Some(flight) = self.flights.pop_back() {
            if flight.may_be_logged || flight.in_flight_epoch.is_some() {
                self.flights.push_back(flight);
                break;
            }
            (self.next_number, self.next_ordinal) = (flight.first, flight.ordinal);
            answers.extend(complete_all(flight, &CommandOutcome::NoDiskSpace));
        }
        answers.extend(
            self.waiting
                .drain(..)
                .map(|draft| (draft.reply, CommandOutcome::NoDiskSpace)),
        );
        answers
    }
}

/// Points each command at its bytes within the part, so that they are in memory only once.
fn share_part_bytes<R>(part: &Bytes, drafts: &mut [Option<PendingCommand<R>>]) {
    let mut begin = PART_HEADER_BYTES;
    for draft in drafts.iter_mut().flatten() {
        let end = begin + draft.command.bytes_len();
        draft.command = EncodedCommand::within(part, begin..end);
        begin = end;
    }
}

fn complete_all<R>(flight: InFlightPart<R>, verdict: &CommandOutcome) -> Completions<R> {
    let drafts = flight.drafts.into_iter().flatten();
    drafts.map(|draft| (draft.reply, verdict.clone())).collect()
}

#[cfg(test)]
mod tests {
    use accord_machine::Batch;
    use accord_machine::Kind;
    use accord_machine::Machine;
    use accord_machine::Overlay;
    use accord_machine::Part;
    use accord_machine::channel::Command;
    use accord_machine::channel::Post;
    use accord_machine::testing::Rows;
    use proptest::prelude::*;

    use super::*;
    use crate::groups::group::sequence::Sequences;

    const WAIT: Duration = Duration::from_secs(5);
    const NODE: u64 = 1;

    fn command(number: u64) -> EncodedCommand {
        EncodedCommand::new(&Command::Post(Post {
            id: u128::from(number).to_be_bytes(),
            username: "ann",
            body: "hello",
            key: None,
            expected_head: None,
            reply_to: None,
        }))
    }

    fn session(sequence: u128) -> SessionId {
        SessionId {
            node: NODE,
            sequence,
        }
    }

    fn draft(number: u64, deadline: Instant) -> PendingCommand<u64> {
        PendingCommand {
            command: command(number),
            deadline,
            reply: number,
        }
    }

    fn outbox(drafts: u64) -> (Outbox<u64>, Instant) {
        let now = Instant::now();
        let mut outbox = Outbox::new(session(1), true);
        for number in 0..drafts {
            outbox.push(draft(number, now + WAIT));
        }
        (outbox, now)
    }

    /// What gives sequences in tests that need one more at most.
    fn above(newest: u128) -> u128 {
        newest.max(1) + 8
    }

    fn unknown(newest: u128) -> SendResult {
        SendResult::Responses(vec![Response::SessionUnknown { newest }])
    }

    fn is_posted(verdict: &CommandOutcome) -> bool {
        matches!(verdict.result::<Post<'_>>(), Some(Ok(_)))
    }

    fn done(count: usize) -> SendResult {
        SendResult::Responses(vec![
            Response::of::<accord_machine::channel::Ban<'_>>(
                &Ok(())
            );
            count
        ])
    }

    #[test]
    fn what_waits_leaves_as_one_part() {
        let (mut outbox, now) = outbox(3);
        let sending = outbox.next(now, usize::MAX).unwrap();
        assert_eq!(Part::peek(&sending.part).unwrap().count, 3);
        assert_eq!(outbox.next(now, usize::MAX), None);
        let answers = outbox.complete_attempt(sending.ticket, done(3), above);
        assert_eq!(answers.len(), 3);
        assert_eq!(outbox.next_deadline(), None);
    }

    #[test]
    fn few_rewrites_of_streams_are_in_flight_and_the_order_holds() {
        let (mut outbox, now) = outbox(1);
        for seq in 1..=10 {
            outbox.push(PendingCommand {
                command: EncodedCommand::new(&Command::ExpireStream(channel::ExpireStream { seq })),
                ..draft(seq, now + WAIT)
            });
        }
        outbox.push(draft(11, now + WAIT));
        let first = outbox.next(now, usize::MAX).unwrap();
        assert_eq!(
            usize::from(Part::peek(&first.part).unwrap().count),
            1 + REWRITES_MAX
        );
        assert!(!outbox.has_new_part() && outbox.next(now, usize::MAX).is_none());
        outbox.complete_attempt(first.ticket, done(1 + REWRITES_MAX), above);
        let second = outbox.next(now, usize::MAX).unwrap();
        let answers = outbox.complete_attempt(second.ticket, done(3), above);
        assert_eq!(
            answers.iter().map(|it| it.0).collect::<Vec<_>>(),
            [9, 10, 11]
        );
    }

    #[test]
    fn a_lost_part_is_sent_again_with_the_same_numbers() {
        let (mut outbox, now) = outbox(2);
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(2, now + WAIT));
        let second = outbox.next(now, usize::MAX).unwrap();
        assert!(
            outbox
                .complete_attempt(first.ticket, SendResult::Unknown, above)
                .is_empty()
        );
        assert!(outbox.is_stalled());
        assert_eq!(
            outbox.next(now, usize::MAX),
            None,
            "nothing overtakes what is lost"
        );
        outbox.resume();
        assert_eq!(outbox.next(now, usize::MAX).unwrap().part, first.part);
        assert_eq!(outbox.next(now, usize::MAX).unwrap().part, second.part);
        let late = outbox.complete_attempt(first.ticket, done(2), above);
        assert_eq!(late.len(), 2, "a late answer is an answer");
    }

    #[test]
    fn a_part_keeps_the_results_since_the_oldest_unanswered_one() {
        let (mut outbox, now) = outbox(20);
        outbox.set_keeps_results(true);
        let kept_parts = |sending: &OutgoingPart| Part::peek(&sending.part).unwrap().kept_parts;
        let oldest = outbox.next(now, 0).unwrap();
        assert_eq!(kept_parts(&oldest), 1);
        for expected in 2..=KEPT_PARTS_MAX {
            let sending = outbox.next(now, 0).unwrap();
            assert_eq!(kept_parts(&sending), expected);
            outbox.complete_attempt(sending.ticket, done(1), above);
        }
        assert!(!outbox.has_new_part());
        assert_eq!(outbox.next(now, 0), None);
        outbox.complete_attempt(oldest.ticket, done(1), above);
        assert_eq!(kept_parts(&outbox.next(now, 0).unwrap()), 1);
    }

    #[test]
    fn what_reached_no_log_is_refused_in_time_with_certainty() {
        let (mut outbox, now) = outbox(2);
        let sending = outbox.next(now, usize::MAX).unwrap();
        outbox.complete_attempt(sending.ticket, SendResult::Rejected, above);
        outbox.resume();
        let answers = outbox.expire(now + WAIT, above);
        assert_eq!(
            answers,
            [(0, CommandOutcome::NoLeader), (1, CommandOutcome::NoLeader)]
        );
        outbox.push(draft(2, now + WAIT * 2));
        let sending = outbox.next(now + WAIT, usize::MAX).unwrap();
        assert_eq!(
            Part::peek(&sending.part).unwrap().first,
            1,
            "the numbers were taken back"
        );
    }

    #[test]
    fn what_may_be_in_a_log_is_not_called_refused() {
        let (mut outbox, now) = outbox(1);
        let sending = outbox.next(now, usize::MAX).unwrap();
        outbox.complete_attempt(sending.ticket, SendResult::Unknown, above);
        outbox.resume();
        let again = outbox.next(now, usize::MAX).unwrap();
        outbox.complete_attempt(again.ticket, SendResult::Rejected, above);
        assert_eq!(
            outbox.expire(now + WAIT, above),
            [(0, CommandOutcome::Unknown)]
        );
    }

    #[test]
    fn a_lost_session_leaves_only_what_may_be_in_a_log_unknown() {
        let (mut outbox, now) = outbox(1);
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(1, now + WAIT));
        let second = outbox.next(now, usize::MAX).unwrap();
        outbox.complete_attempt(second.ticket, SendResult::Rejected, above);
        let answers = outbox.complete_attempt(first.ticket, unknown(0), above);
        assert!(answers.is_empty(), "{answers:?}");
        assert!(outbox.is_stalled(), "the next try waits");
        outbox.resume();
        let header = Part::peek(&outbox.next(now, usize::MAX).unwrap().part).unwrap();
        assert_eq!(
            (header.session, header.first, header.count),
            (session(9), 1, 2)
        );
    }

    #[test]
    fn a_session_that_is_not_known_yet_is_not_given_up() {
        let (mut outbox, now) = outbox(1);
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(1, now + WAIT));
        let second = outbox.next(now, usize::MAX).unwrap();
        assert!(
            outbox
                .complete_attempt(second.ticket, unknown(0), above)
                .is_empty()
        );
        assert!(outbox.is_stalled());
        outbox.resume();
        assert_eq!(outbox.next(now, usize::MAX).unwrap().part, first.part);
    }

    #[test]
    fn a_session_that_is_too_old_to_be_opened_loses_nothing() {
        let (mut outbox, now) = outbox(2);
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(2, now + WAIT));
        let second = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(3, now + WAIT));
        // Nothing can have been taken, whatever becomes of the second part.
        let refused = SendResult::Responses(vec![Response::SessionUnknown { newest: 40 }; 2]);
        assert_eq!(outbox.complete_attempt(first.ticket, refused, above), []);
        assert_eq!(
            outbox.complete_attempt(second.ticket, unknown(40), above),
            []
        );
        outbox.resume();
        let again = outbox.next(now, usize::MAX).unwrap();
        let header = Part::peek(&again.part).unwrap();
        assert_eq!(
            (header.session, header.first, header.count),
            (session(48), 1, 4)
        );
        let answers = outbox.complete_attempt(again.ticket, done(4), above);
        let numbers: Vec<_> = answers.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [0, 1, 2, 3]);
    }

    #[test]
    fn what_an_old_session_may_have_done_is_unknown_and_not_sent_again() {
        let (mut outbox, now) = outbox(1);
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.complete_attempt(first.ticket, SendResult::Unknown, above);
        outbox.resume();
        let first = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(1, now + WAIT));
        let second = outbox.next(now, usize::MAX).unwrap();
        outbox.push(draft(2, now + WAIT));
        let answers = outbox.complete_attempt(first.ticket, unknown(40), above);
        assert_eq!(
            answers,
            [(0, CommandOutcome::Unknown), (1, CommandOutcome::Unknown)]
        );
        assert_eq!(
            outbox.complete_attempt(second.ticket, unknown(40), above),
            []
        );
        outbox.resume();
        let header = Part::peek(&outbox.next(now, usize::MAX).unwrap().part).unwrap();
        assert_eq!(
            (header.session, header.first, header.count),
            (session(48), 1, 1)
        );
    }

    /// What a group knows of a node outlives the node's disk, and the node's clock may stand before
    /// the time when it knew how far its sessions were.
    #[test]
    fn a_node_that_lost_its_disk_and_its_time_writes_again_at_once() {
        let (start, now) = (1_767_225_600_000, Instant::now());
        let mut groups = [Group::new(), Group::new(), Group::new()];
        let before = Sequences::from_start(start);
        for (group, wakings) in groups.iter_mut().zip([3, 1, 9]) {
            for waking in 0..wakings {
                let mut outbox = Outbox::new(session(before.above(0)), true);
                outbox.push(draft(waking, now + WAIT));
                let sending = outbox.next(now, usize::MAX).unwrap();
                group.take(&sending.part);
            }
            assert_eq!(group.posted.len() as u64, wakings);
        }
        let after = Sequences::from_start(start - 60_000);
        for group in &mut groups {
            let mut outbox = Outbox::new(session(after.above(0)), true);
            let mut answers = Vec::new();
            for number in 100..103 {
                outbox.push(draft(number, now + WAIT));
                outbox.resume();
                let sending = outbox.next(now, usize::MAX).unwrap();
                let responses = SendResult::Responses(group.take(&sending.part));
                answers.extend(
                    outbox
                        .complete_attempt(sending.ticket, responses, |newest| after.above(newest)),
                );
            }
            let taken = |verdict: &CommandOutcome| is_posted(verdict);
            assert!(
                answers.iter().all(|(_, verdict)| taken(verdict)),
                "{answers:?}"
            );
            assert_eq!(answers.len(), 3);
            assert!(group.posted.ends_with(&[100, 101, 102]));
        }
    }

    /// What can happen to a try.
    #[derive(Debug, Clone, Copy)]
    enum Fate {
        Applied,
        AppliedAnswerLost,
        Rejected,
        Lost,
        /// It stays on its way until a later step.
        Delayed,
    }

    fn fate() -> impl Strategy<Value = Fate> {
        prop_oneof![
            4 => Just(Fate::Applied),
            1 => Just(Fate::AppliedAnswerLost),
            1 => Just(Fate::Rejected),
            1 => Just(Fate::Lost),
            1 => Just(Fate::Delayed),
        ]
    }

    /// A channel: its machine, and the numbers of the messages in it.
    struct Group {
        machine: Machine,
        rows: Rows,
        applied: u64,
        posted: Vec<u64>,
    }

    impl Group {
        fn new() -> Group {
            let rows = Rows::default();
            Group {
                machine: Machine::load(Kind::Channel, &rows).unwrap(),
                rows,
                applied: 0,
                posted: Vec::new(),
            }
        }

        fn take(&mut self, part: &Bytes) -> Vec<Response> {
            self.applied += 1;
            let batch = Batch::concat(1, std::slice::from_ref(part)).unwrap();
            let mut overlay = Overlay::new(&self.rows);
            let applied = self
                .machine
                .apply(&mut overlay, self.applied, &batch)
                .unwrap();
            let writes = overlay.into_writes();
            self.rows.apply(writes);
            let messages = applied.committed.into_iter().flat_map(|it| it.messages);
            let number = |id| u64::try_from(u128::from_be_bytes(id)).unwrap();
            self.posted
                .extend(messages.map(|message| number(message.id)));
            applied.responses
        }

        /// Another life of the node opens a session, which takes the place of all before it, unless it
        /// is older.
        fn open_elsewhere(&mut self, sequence: u128) {
            let other = Command::Post(Post {
                id: u128::from(u64::MAX).to_be_bytes(),
                username: "ann",
                body: "from another life",
                key: None,
                expected_head: None,
                reply_to: None,
            });
            let part = accord_machine::encode_part(session(sequence), 1, &[other]).unwrap();
            self.take(&part);
            self.posted.retain(|number| *number != u64::MAX);
        }
    }

    proptest! {
        /// Whatever is lost, delayed, refused or answered late, and whatever other lives of the node
        /// have opened sessions above this one: each command is answered once, is taken once at most
        /// and in order, and was taken if that is what was answered. With stored results, the answer has the
        /// command's own position.
        #[test]
        fn commands_are_taken_once_and_in_order(
            steps in proptest::collection::vec(
                (0u64..4, fate(), any::<bool>(), proptest::option::weighted(0.04, 1..20_u128)), 1..80),
            keeps_results: bool,
        ) {
            let now = Instant::now();
            let mut outbox: Outbox<u64> = Outbox::new(session(1), true);
            outbox.set_keeps_results(keeps_results);
            let mut group = Group::new();
            let mut delayed: Vec<OutgoingPart> = Vec::new();
            let mut answered = std::collections::BTreeMap::new();
            let (mut pushed, mut sequence, mut others) = (0, 1, false);
            let mut note = |answers: Completions<u64>| {
                for (number, verdict) in answers {
                    assert!(answered.insert(number, verdict).is_none(), "answered twice");
                }
            };
            let mut above = |newest: u128| {
                sequence = sequence.max(newest) + 1;
                sequence
            };
            for (drafts, fate, release, other) in steps {
                for _ in 0..drafts {
                    outbox.push(draft(pushed, now + WAIT));
                    pushed += 1;
                }
                if let Some(ahead) = other {
                    others = true;
                    group.open_elsewhere(outbox.session.sequence + ahead);
                }
                if release {
                    for sending in delayed.drain(..) {
                        let responses = group.take(&sending.part);
                        note(outbox.complete_attempt(sending.ticket, SendResult::Responses(responses), &mut above));
                    }
                }
                if outbox.is_stalled() {
                    outbox.resume();
                }
                if let Some(sending) = outbox.next(now, usize::MAX) {
                    let send_result = match fate {
                        Fate::Applied => SendResult::Responses(group.take(&sending.part)),
                        Fate::AppliedAnswerLost => {
                            group.take(&sending.part);
                            SendResult::Unknown
                        }
                        Fate::Rejected => SendResult::Rejected,
                        Fate::Lost => SendResult::Unknown,
                        Fate::Delayed => {
                            delayed.push(sending);
                            continue;
                        }
                    };
                    note(outbox.complete_attempt(sending.ticket, send_result, &mut above));
                }
            }
            for _ in 0..1_000 {
                outbox.resume();
                while let Some(sending) = outbox.next(now, usize::MAX) {
                    let responses = group.take(&sending.part);
                    note(outbox.complete_attempt(sending.ticket, SendResult::Responses(responses), &mut above));
                }
            }
            // What was on its way all the time comes last, and does nothing any more.
            let done = group.posted.len();
            for sending in delayed {
                group.take(&sending.part);
            }
            prop_assert_eq!(group.posted.len(), done);
            prop_assert_eq!(answered.len() as u64, pushed, "all are answered");
            prop_assert!(group.posted.is_sorted_by(|one, next| one < next), "once, and in order");
            for (number, verdict) in &answered {
                let taken = group.posted.binary_search(number).is_ok();
                match verdict {
                    CommandOutcome::Repeated(_) => prop_assert!(taken && !keeps_results),
                    CommandOutcome::Applied(_) => {
                        let posted = verdict.result::<Post<'_>>().unwrap().unwrap();
                        prop_assert!(taken && posted.id == u128::from(*number).to_be_bytes());
                        prop_assert!(others || posted.seq == number + 1);
                    }
                    // With one session, all are taken in the end.
                    CommandOutcome::Unknown => prop_assert!(taken || others),
                    verdict => prop_assert!(false, "{:?}", verdict),
                }
            }
        }
    }
}
