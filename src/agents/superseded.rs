//! Decides which messages a later post has superseded (docs/internals/agent-jobs.md). No I/O.

use std::collections::HashMap;
use std::collections::HashSet;
use std::ops::Range;

use accord_raft::machine::Message;

type Id = [u8; 16];

/// The findings of a scan that goes from newer messages to older ones.
#[derive(Default)]
pub struct Superseded {
    /// The conversation's agent. Its imported messages and its outage notices have only its name.
    party: Option<String>,
    /// The author of each superseding post, and the seqs that it covers.
    ranges: Vec<(String, Range<u64>)>,
    scanned: HashSet<Id>,
    /// The seq of the first superseded reply to each message.
    replies: HashMap<Id, u64>,
    /// The seq of the last scanned message that is superseded and has no `reply_to`.
    unaddressed: Option<u64>,
    /// For each job, the seq of its superseded command or reply.
    cuts: HashMap<Id, u64>,
}

impl Superseded {
    pub fn new(party: Option<&str>) -> Superseded {
        Superseded {
            party: party.map(str::to_owned),
            ..Superseded::default()
        }
    }

    /// Takes the next older message, even a deleted one.
    pub fn observe(&mut self, message: &Message) {
        let (seq, turn) = (message.seq, message.turn());
        self.scanned.insert(message.id);
        if let Some(first) = turn.supersedes {
            self.ranges.push((message.username.to_string(), first..seq));
        }
        if let Some(origin) = turn.question {
            let next = self.unaddressed.filter(|it| *it == seq + 1);
            let reply = next.or_else(|| self.replies.get(&message.id).copied());
            self.cuts.extend(reply.map(|reply| (origin.job, reply)));
        } else if !self.is_of_agent(message) && self.contains(message) == Some(true) {
            self.cuts.insert(message.id, seq);
            self.replies.extend(message.reply_to.map(|id| (id, seq)));
            self.unaddressed = message.reply_to.is_none().then_some(seq);
        }
    }

    /// Returns `None` if the result depends on a command that the scan has not reached.
    pub fn contains(&self, message: &Message) -> Option<bool> {
        let mut ranges = self
            .ranges
            .iter()
            .filter(|(_, seqs)| seqs.contains(&message.seq));
        if !self.is_of_agent(message) {
            return Some(ranges.any(|(user, _)| user == message.username.as_str()));
        }
        let job = message
            .turn()
            .question
            .map(|it| it.job)
            .or(message.reply_to);
        match (ranges.next(), job) {
            (None, _) => Some(false),
            (Some(_), Some(job)) if !self.cuts_off(&job, message.seq) => {
                self.scanned.contains(&job).then_some(false)
            }
            (Some(_), _) => Some(true),
        }
    }

    /// Returns whether the text that a job wrote while `head` was the newest message is superseded.
    pub fn cuts_off(&self, job: &Id, head: u64) -> bool {
        self.cuts.get(job).is_some_and(|cut| *cut <= head)
    }

    fn is_of_agent(&self, message: &Message) -> bool {
        message.agent.is_some() || self.party.as_deref() == Some(message.username.as_str())
    }
}
