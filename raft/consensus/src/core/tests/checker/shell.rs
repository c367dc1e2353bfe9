//! What `driver` and `engine` do in the product, on a [`Disk`] and a list of messages: one step of one node.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;
use bytes::Bytes;

use super::super::Given;
use super::disk::Completion;
use super::disk::Disk;
use super::instance::Instance;
use super::invariants::Invariant;
use super::message::Answer;
use super::message::Body;
use super::message::Call;
use super::message::Message;
use super::message::Rpc;
use super::node::Node;
use super::node::Program;
use super::node::Step;
use super::planted::Bug;
use super::textbook::Textbook;
use crate::core::Action;
use crate::core::Core;
use crate::core::Deferred;
use crate::core::Event;
use crate::core::FastAppend;
use crate::core::Knowledge;
use crate::core::LearnsOfCommits;
use crate::core::Missed;
use crate::core::Stored;
use crate::payload::is_plain;

/// The one node with listeners, so that a group has both kinds of followers.
const LISTENING: NodeId = 2;

pub struct Shell<'a> {
    pub node: Node,
    pub sent: Vec<Message>,
    pub broken: Option<Invariant>,
    instance: &'a Instance,
    facts: Given,
}

impl<'a> Shell<'a> {
    pub fn new(node: Node, instance: &'a Instance) -> Shell<'a> {
        let facts = Given {
            has_listeners: node.id == LISTENING,
            ..Given::default()
        };
        Shell {
            node,
            sent: Vec::new(),
            broken: None,
            instance,
            facts,
        }
    }

    pub fn bootstrap(id: NodeId, instance: &Instance) -> Node {
        let program = Program::FullRaft(Textbook::follower(id));
        let node = Node {
            id,
            program,
            knowledge: Knowledge::new(id, None, false),
            disk: Disk::new(instance.voters),
            deferred: Vec::new(),
            reads: Vec::new(),
            opening: 0,
            is_fresh: true,
        };
        let mut shell = Shell::new(node, instance);
        shell.open(true, None);
        shell.node
    }

    pub fn take(&mut self, step: Step) {
        match step {
            Step::Propose(number) => self.propose(Bytes::from(vec![1, number])),
            Step::ProposeWithout(number, node) => {
                self.facts.congested.push(node);
                self.propose(Bytes::from(vec![1, number]));
            }
            Step::Read { is_whole } => {
                let (node, after) = self.node.reads.remove(0);
                let all = self.node.disk.visible().from(after.index + 1).to_vec();
                let entries = if is_whole { &all } else { &all[..1] };
                self.handle(
                    Event::Read {
                        node,
                        after,
                        entries,
                    },
                    None,
                );
            }
            Step::Complete { is_locked } => {
                let completion = self.node.disk.complete_next().unwrap();
                self.complete(completion, is_locked);
            }
            Step::Run(work) => {
                let place = self.node.deferred.iter().position(|it| *it == work);
                self.node.deferred.remove(place.unwrap());
                self.handle(Event::Due(work), None);
            }
            Step::Campaign { down } => {
                self.facts.down.extend(down);
                let replaces = self.node.disk.visible().vote.node;
                self.handle(Event::Campaign { replaces }, None);
            }
            Step::Readmit { node, last } => {
                let entries = self.node.disk.visible().from(last.index).to_vec();
                let missed = &Missed {
                    after: last,
                    entries,
                    purged: None,
                };
                if !self.handle(Event::Readmit { node, missed }, None) {
                    self.fall_back();
                }
            }
            Step::FallBack => drop(self.fall_back()),
            Step::Return => self.return_to_fast_path(),
            Step::FullRaftCampaign { voters } => {
                self.node.knowledge.resumes = false;
                let (raft, disk) = self.fall_back();
                let rpc = raft.campaign(disk);
                for voter in voters.iter() {
                    self.send(voter, Body::FullRaft(rpc.clone()));
                }
            }
            Step::FullRaftReplicate { to, upto } => {
                let rpc = Textbook::replicate(upto, &self.node.disk);
                self.send(to, Body::FullRaft(rpc));
            }
            Step::ChangeMembership(next) => {
                let (raft, disk) = self.fall_back();
                raft.propose(next.encode(), disk);
            }
            Step::Hibernate { down } => {
                let led = self.node.leadership().is_this_node();
                self.end();
                self.open(led, down);
            }
            Step::Crash { version, down } => self.crash(version, down),
        }
        self.run_prompt_tasks();
    }

    pub fn receive(&mut self, message: &Message) {
        let by = message.from;
        match message.body {
            Body::Append(ref request, call) => self.append(request, call),
            Body::Vote(request, call) => {
                // The worst case: a voter that sees its leader alive only refuses, as a lost request does.
                let dead = Some(self.node.disk.visible().vote.node);
                if !self.handle(Event::VoteRequest { request, dead }, call) {
                    self.answer(call, Answer::Refused);
                }
            }
            Body::Answer(call, answer) => {
                self.facts
                    .down
                    .extend((answer == Answer::Lost).then_some(by));
                let event = match (call.sent, answer) {
                    (Some(sent), Answer::Taken(learns)) => Event::Answered { by, sent, learns },
                    (Some(sent), _) => Event::Failed { to: by, sent },
                    (None, _) => Event::Vote {
                        by,
                        is_granted: answer == Answer::Granted,
                    },
                };
                self.handle(event, None);
            }
            Body::FullRaft(ref rpc) => {
                let (raft, disk) = self.fall_back();
                if let Some(answer) = raft.handle(by, rpc, disk) {
                    // A leader that returns owes this follower the commit index.
                    let has_matched = matches!(answer, Rpc::Matched(_));
                    self.node.is_fresh &= !(has_matched && self.instance.budget.returns > 0);
                    self.send(by, Body::FullRaft(answer));
                }
            }
        }
        self.run_prompt_tasks();
    }

    fn propose(&mut self, batch: Bytes) {
        if !self.handle(Event::Propose(&batch), None) {
            let (raft, disk) = self.fall_back();
            raft.propose(batch, disk);
        }
    }

    fn append(&mut self, request: &FastAppend, call: Option<Call>) {
        // A catch-up can reach back to a membership entry. The product's decoder rejects such a request.
        let is_decodable = request.payloads.iter().all(|payload| is_plain(payload));
        if !is_decodable && !self.has(Bug::DecoderAcceptsMembership) {
            return self.answer(call, Answer::Refused);
        }
        if !self.handle(Event::Append(request), call) {
            let learns = match self.has(Bug::FullRaftClaimsToFindCommitsOut) {
                true => LearnsOfCommits::ByItself,
                false => LearnsOfCommits::Notified,
            };
            let entries: Vec<Entry> = request.entries().collect();
            let (raft, disk) = self.fall_back();
            let matched = raft.append(
                request.vote(),
                request.prev,
                &entries,
                request.commit.index,
                disk,
            );
            self.answer(
                call,
                matched.map_or(Answer::Refused, |_| Answer::Taken(learns)),
            );
        }
        self.node.is_fresh &= request.is_empty() || call.is_none();
    }

    /// Runs the real core. Returns whether it took the event.
    fn handle(&mut self, event: Event<'_>, call: Option<Call>) -> bool {
        let Program::FastPath(core) = &mut self.node.program else {
            return false;
        };
        let mut actions = Vec::new();
        let handled = match self.instance.bug {
            None => core.handle(event, &self.facts, &mut actions),
            Some(bug) => bug.handle(core, event, &self.facts, &mut actions),
        };
        assert!(handled.is_ok() || actions.is_empty());
        let (learns, voters) = (core.learns_of_commits(), core.voters().to_vec());
        for action in actions {
            self.act(action, call, learns, &voters);
        }
        handled.is_ok()
    }

    fn act(
        &mut self,
        action: Action,
        call: Option<Call>,
        learns: LearnsOfCommits,
        voters: &[NodeId],
    ) {
        let (caller, opening) = (self.node.id, self.node.opening);
        let new_call = |sent| {
            Some(Call {
                caller,
                opening,
                sent,
            })
        };
        match action {
            Action::Append(entry) => {
                self.node.is_fresh = false;
                let last = self.store_entries(vec![entry]);
                self.after_write(Completion::OwnEntry(last));
            }
            Action::AppendThenAnswer(entries) => {
                let last = self.store_entries(entries);
                self.after_write(Completion::Entries(last, learns, call));
            }
            Action::Answer => self.answer(call, Answer::Taken(self.when_answering(learns))),
            Action::Send { request, to, sent } => {
                let end = request.last().unwrap_or(request.prev).index;
                let is_decodable = request.commit.index.max(request.durable) <= end;
                assert!(is_decodable || self.instance.bug.is_some(), "{request:?}");
                for to in to.among(voters) {
                    self.send(to, Body::Append(request.clone(), new_call(Some(sent))));
                }
            }
            Action::Follow(vote) => self.vote_for_other(vote, None),
            Action::GrantThenAnswer(vote) => self.vote_for_other(vote, call),
            Action::VoteForSelf(vote) => self.store_vote(vote, Completion::OwnVote),
            Action::RequestVote { request, to } => {
                self.send(to, Body::Vote(request, new_call(None)))
            }
            Action::ConfirmVote => drop(self.node.disk.write(|it| it.vote.committed = true)),
            Action::Apply(entries) => self.apply(&entries),
            Action::Defer(work) => self.node.deferred.push(work),
            Action::FallBack => drop(self.fall_back()),
            Action::Lead { term } => self.lead(term),
            Action::Read { node, after } => self.node.reads.push((node, after)),
        }
    }

    fn store_entries(&mut self, entries: Vec<Entry>) -> LogId {
        let (before, first) = (self.node.disk.visible(), entries[0].log_id);
        let follows = first.index == before.last().index + 1 && first.term == before.vote.term;
        self.require(follows, Invariant::OrderlyStore);
        self.node.disk.write(|it| it.log.extend(entries));
        self.node.disk.visible().last()
    }

    fn lead(&mut self, term: u64) {
        let vote = self.node.disk.durable().vote;
        self.require(
            (vote.term, vote.node) == (term, self.node.id),
            Invariant::OrderlyStore,
        );
        self.node.knowledge.elected(term);
    }

    fn vote_for_other(&mut self, vote: Vote, call: Option<Call>) {
        self.node.knowledge.voted(vote);
        self.store_vote(vote, Completion::Vote(call));
    }

    fn store_vote(&mut self, vote: Vote, completion: Completion) {
        self.require(vote.term > self.node.term(), Invariant::OrderlyStore);
        self.node.disk.write(|it| it.vote = vote);
        self.after_write(completion);
    }

    fn apply(&mut self, entries: &[Entry]) {
        let (before, last) = (
            self.node.disk.visible(),
            entries.last().unwrap().log_id.index,
        );
        let are_next = before.from(before.applied + 1).starts_with(entries);
        self.require(
            are_next && last <= self.node.commit_index(),
            Invariant::StateMachineSafety,
        );
        self.node.disk.write(|it| it.applied = last);
        self.after_write(Completion::Rows);
    }

    fn after_write(&mut self, completion: Completion) {
        match self
            .instance
            .bug
            .is_some_and(|bug| bug.skips_fsync(completion))
        {
            true => self.complete(completion, true),
            false => self.node.disk.after_last_write(completion),
        }
    }

    fn complete(&mut self, completion: Completion, is_locked: bool) {
        match completion {
            Completion::OwnEntry(last) => self.durable(last, is_locked),
            Completion::Entries(last, learns, call) => {
                let learns = self.when_answering(learns);
                if learns == LearnsOfCommits::ByItself {
                    self.durable(last, is_locked);
                }
                self.answer(call, Answer::Taken(learns));
            }
            Completion::OwnVote => drop(self.handle(
                Event::Vote {
                    by: self.node.id,
                    is_granted: true,
                },
                None,
            )),
            Completion::Vote(call) => self.answer(call, Answer::Granted),
            Completion::Rows => drop(self.handle(Event::Applied, None)),
        }
    }

    fn durable(&mut self, last: LogId, is_locked: bool) {
        match is_locked {
            true => self.node.deferred.push(Deferred::Durable(last)),
            false => drop(self.handle(Event::Durable(last), None)),
        }
    }

    /// See [`Instance::has_late_tasks`].
    fn run_prompt_tasks(&mut self) {
        if self.instance.has_late_tasks {
            return;
        }
        self.node
            .deferred
            .retain(|work| *work != Deferred::NotifyListening);
        let is_prompt =
            |work: &&Deferred| work.delay().is_none() || !self.instance.has_late_answers;
        if let Some(work) = self.node.deferred.iter().find(is_prompt) {
            self.take(Step::Run(*work));
        } else if let Some((_, Completion::Rows)) = self.node.disk.completions.front() {
            self.take(Step::Complete { is_locked: false });
        }
    }

    fn fall_back(&mut self) -> (&mut Textbook, &mut Disk) {
        if self.node.core().is_some() {
            if self.has(Bug::FallBackSkipsTheDrain) {
                self.drop_completions();
            }
            self.end();
            self.start_full_raft();
        }
        let Program::FullRaft(raft) = &mut self.node.program else {
            unreachable!("it was just started");
        };
        (raft, &mut self.node.disk)
    }

    fn start_full_raft(&mut self) {
        let node = &mut self.node;
        node.knowledge.is_on_fast_path = false;
        let raft = Textbook::start(node.id, node.knowledge.resumes, &mut node.disk);
        node.program = Program::FullRaft(raft);
    }

    /// Ends the program, and waits for its writes.
    fn end(&mut self) {
        self.node.program = Program::FullRaft(Textbook::follower(self.node.id));
        self.node.deferred.clear();
        self.node.reads.clear();
        self.node.is_fresh = true;
        while let Some(completion) = self.node.disk.complete_next() {
            self.complete(completion, false);
        }
    }

    fn crash(&mut self, version: usize, down: Option<NodeId>) {
        self.drop_completions();
        self.end();
        if !self.has(Bug::RestartDoesNotSyncWhatItFinds) {
            self.node.disk = Disk::holding(self.node.disk.versions[version].clone());
        }
        self.open(self.has(Bug::LeaderResumesAfterCrash), down);
    }

    fn drop_completions(&mut self) {
        for (_, completion) in std::mem::take(&mut self.node.disk.completions) {
            if let Completion::Entries(.., call) | Completion::Vote(call) = completion {
                self.answer(call, Answer::Lost);
            }
        }
    }

    fn return_to_fast_path(&mut self) {
        let (view, is_fresh) = (self.node.full_raft_view().unwrap(), self.node.is_fresh);
        self.node.knowledge.begin_return(view);
        self.end();
        self.node.opening += 1;
        let (stored, leads) = (self.stored(), self.node.knowledge.resumes);
        let vote = Some(stored.vote);
        let core = Core::open(self.node.id, stored, leads, &self.facts);
        self.node.knowledge.end_return(vote, core.is_some());
        let Some(core) = core else {
            return self.start_full_raft();
        };
        self.node.program = Program::FastPath(Box::new(core));
        self.node.is_fresh = is_fresh && !leads;
        if leads && !self.has(Bug::ReturnSendsNoNotification) {
            self.handle(Event::Returned, None);
        }
    }

    fn stored(&self) -> Stored {
        let contents = self.node.disk.visible();
        let mut stored = Stored {
            membership: contents.applied_configuration().membership(),
            vote: contents.vote,
            applied: contents.id_at(contents.applied).unwrap(),
            last: contents.last(),
            unapplied: contents.from(contents.applied + 1).to_vec(),
        };
        if let Some(bug) = self.instance.bug {
            bug.alter(&mut stored);
        }
        stored
    }

    fn open(&mut self, may_resume: bool, down: Option<NodeId>) {
        self.facts.down.extend(down);
        self.node.opening += 1;
        let (id, stored) = (self.node.id, self.stored());
        self.node.knowledge = Knowledge::new(id, Some(stored.vote), may_resume);
        let Some(core) = Core::open(id, stored, may_resume, &self.facts) else {
            return self.start_full_raft();
        };
        self.node.knowledge.is_on_fast_path = true;
        self.node.program = Program::FastPath(Box::new(core));
        if self.node.core().is_some_and(Core::must_campaign) {
            let has_term = self.node.term() < self.instance.terms;
            if !has_term || !self.handle(Event::Campaign { replaces: id }, None) {
                self.fall_back();
            }
        }
    }

    fn when_answering(&self, learns: LearnsOfCommits) -> LearnsOfCommits {
        learns.when_answering(self.facts.has_listeners, self.node.core().is_some())
    }

    fn answer(&mut self, call: Option<Call>, answer: Answer) {
        self.sent
            .extend(call.map(|call| Message::answer(self.node.id, call, answer)));
    }

    fn send(&mut self, to: NodeId, body: Body) {
        self.sent.push(Message {
            from: self.node.id,
            to,
            body,
        });
    }

    fn require(&mut self, holds: bool, invariant: Invariant) {
        self.broken = self.broken.or((!holds).then_some(invariant));
    }

    fn has(&self, bug: Bug) -> bool {
        self.instance.bug == Some(bug)
    }
}
