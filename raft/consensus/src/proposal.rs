//! What becomes of a batch that a leader proposes.

use accord_machine::PartResponses;
use accord_machine::Response;
use accord_transport::NodeId;

/// What a proposed batch came to: one list of outcomes for each part.
pub type Proposal = Result<Vec<Vec<Response>>, ProposeError>;

/// Why a batch was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// Certainly not in the log: this replica does not lead.
    NotLeader { leader: Option<NodeId> },
    /// It may be in another leader's log, or not.
    Unknown,
}

/// What a batch's commands came to, in order, and which of them belong to which part.
#[derive(Debug, Clone, Default)]
pub struct Responses {
    pub responses: Vec<Response>,
    pub parts: Vec<PartResponses>,
}

impl Responses {
    /// One list of outcomes for each part.
    pub fn by_part(&self) -> Vec<Vec<Response>> {
        let slots = self.parts.iter().map(|part| part.slots.clone());
        slots.map(|slots| self.responses[slots].to_vec()).collect()
    }
}

/// The proposer of an entry, which waits for its outcomes.
pub(crate) trait Respond {
    fn respond(self, responses: Responses);
}

/// Calls back exactly once: with a result, or with "unknown" when dropped.
pub(crate) struct Responder(Option<Box<dyn FnOnce(Proposal) + Send>>);

impl Responder {
    pub(crate) fn new(done: impl FnOnce(Proposal) + Send + 'static) -> Self {
        Responder(Some(Box::new(done)))
    }

    pub(crate) fn give(mut self, proposal: Proposal) {
        if let Some(done) = self.0.take() {
            done(proposal);
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(ProposeError::Unknown));
        }
    }
}

impl Respond for Responder {
    fn respond(self, responses: Responses) {
        self.give(Ok(responses.by_part()));
    }
}
