//! Checks a post that supersedes its author's last turns, and finds the jobs that it cancels.
//!
//! The superseded messages do not change, so their number costs nothing. Readers find them from the post.

use bincode::{Decode, Encode};

use super::change::or_reject;
use super::{ExtrasRejection, State};
use crate::MachineError;
use crate::channel::agenda::JobRow;

/// The maximum number of started jobs that one post cancels. Ending each may rewrite a whole streamed reply.
pub const SUPERSEDED_JOBS_MAX: usize = 32;

/// An optional `seq` that fits the padding of [`Extras`](super::Extras). A `u64` would enlarge every decoded command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct PackedSeq([u8; 7]);

impl PackedSeq {
    /// Limits `seq` to 56 bits, which no channel reaches.
    #[must_use]
    pub fn new(seq: Option<u64>) -> PackedSeq {
        let [low @ .., _] = seq.unwrap_or(0).min(u64::MAX >> 8).to_le_bytes();
        PackedSeq(low)
    }

    #[must_use]
    pub fn get(self) -> Option<u64> {
        let mut bytes = [0; 8];
        bytes[..7].copy_from_slice(&self.0);
        Some(u64::from_le_bytes(bytes)).filter(|seq| *seq > 0)
    }
}

impl State<'_, '_> {
    /// Cancels the user's jobs that have a command or a reply from the message `first` on. A rejection changes nothing.
    pub(super) fn supersede(
        &mut self,
        username: &str,
        first: u64,
    ) -> Result<Result<(), ExtrasRejection>, MachineError> {
        let target = self.target_of(first, Some(username))?;
        or_reject!(target.map_err(ExtrasRejection::Supersedes));
        let is_superseded = |(seq, row): &(u64, &JobRow)| {
            let work = row.work.as_ref();
            let reply = work.and_then(|it| it.input.or(it.fields.last_reply));
            row.username == username && reply.unwrap_or(*seq) >= first
        };
        let jobs = self.agenda.jobs.unfinished().filter(is_superseded);
        let jobs: Vec<_> = jobs.map(|(_, row)| (row.id, row.work.is_some())).collect();
        if jobs.iter().filter(|(_, has_started)| *has_started).count() > SUPERSEDED_JOBS_MAX {
            return Ok(Err(ExtrasRejection::TooManySuperseded));
        }
        for (job, _) in jobs {
            self.cancel_job(&job)?;
        }
        Ok(Ok(()))
    }
}
