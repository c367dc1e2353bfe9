//! A hash of a channel's content that does not depend on its Raft log.
//!
//! The hash covers the head's `seq`, the messages, and all state rows except bookkeeping: today the
//! idempotency keys, scheduled messages, jobs, bans and message rows. New kinds of row are covered automatically. It ignores
//! terms, log indexes, batch boundaries, sessions, membership, rejected and duplicate commands, and the node
//! that runs a job. A moved or restored replica therefore has the same hash as the original.
//!
//! Any batch can delete expired idempotency keys and ended jobs, even if all its commands are rejected. Such
//! a deletion changes the hash.

use sha2::{Digest as _, Sha256};

use super::{Message, agenda, decode_head, keys};
use crate::{MachineError, Pos, codec};

/// Computes the hash. Add all state rows in key order, then the retained messages up to
/// [`head`](Self::head), in order of `seq` and in their current form.
#[derive(Debug, Default)]
pub struct LogicalHash {
    hash: Sha256,
    head: u64,
}

impl LogicalHash {
    /// Adds a row of `Table::State`.
    ///
    /// # Errors
    /// If the row is damaged.
    pub fn add_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), MachineError> {
        if key == keys::head() {
            let head = decode_head(Some(value))?;
            self.head = head.seq;
            if head.extent().changed_at != Pos::default() {
                self.add(EXTENT, &head.extent());
            }
        } else if keys::parse_job(key).is_some() {
            let job = agenda::without_claimant(value).ok_or(MachineError::Row("job"))?;
            self.add(ROW, &(key, job));
        } else if !keys::is_bookkeeping(key) {
            self.add(ROW, &(key, value));
        }
        Ok(())
    }

    /// Returns the `seq` of the channel's last message, according to the rows added so far.
    #[must_use]
    pub fn head(&self) -> u64 {
        self.head
    }

    pub fn add_message(&mut self, message: &Message) {
        let Message {
            seq,
            id,
            timestamp_ms,
            username,
            body,
            reply_to,
            agent,
            details,
        } = message;
        let texts = (username.as_str(), body.as_str(), agent.as_deref());
        self.add(MESSAGE, &(seq, id, timestamp_ms, texts, reply_to));
        if let Some(details) = details {
            self.add(DETAILS, details);
        }
    }

    /// Returns the SHA-256 hash.
    #[must_use]
    pub fn finish(mut self) -> [u8; 32] {
        self.add(HEAD, &{ self.head });
        self.hash.finalize().into()
    }

    /// The encoding includes lengths, so different items never produce the same bytes.
    fn add(&mut self, kind: u8, item: &impl bincode::Encode) {
        self.hash.update(codec::encode_record(kind, item));
    }
}

const ROW: u8 = 0;
const MESSAGE: u8 = 1;
const HEAD: u8 = 2;
const DETAILS: u8 = 3;
const EXTENT: u8 = 4;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::channel::{AgentCall, Ban, Claim, Command, Post, PostCall, Schedule};
    use crate::directory::tasks::Fence;
    use crate::testing::Replicas;
    use crate::{Batch, Kind, SessionId, digest, encode_part};

    const NOW_MS: u64 = 1_000;

    fn post(id: u8, body: &str) -> Post<'_> {
        Post {
            id: [id; 16],
            username: "ada",
            body,
            key: None,
            expected_head: None,
            reply_to: None,
        }
    }

    fn commands(term: u64, node: u64) -> Vec<Command<'static>> {
        let call = AgentCall {
            agent: "ask",
            attempts_max: 3,
            is_external: false,
            fence: Fence::NONE,
        };
        vec![
            Command::Post(Post {
                key: Some("key"),
                ..post(1, "one")
            }),
            Command::AgentCall(PostCall {
                post: post(2, "/ask why"),
                call,
            }),
            Command::Claim(Claim {
                job: [2; 16],
                attempt: 1,
                term,
                node,
            }),
            Command::Schedule(Schedule {
                post: post(3, "later"),
                due_ms: 9_000,
                call: None,
                fence: Fence::NONE,
            }),
            Command::Ban(Ban {
                user: "eve",
                is_banned: true,
            }),
            Command::Post(post(4, "last")),
        ]
    }

    /// Applies each batch twice, from a session of `node`. Returns the logical hash and the hash of all rows.
    fn hashes<'a>(
        node: u64,
        batches: impl Iterator<Item = &'a [Command<'a>]>,
    ) -> ([u8; 32], [u8; 32]) {
        let (mut replicas, mut messages, mut counter) =
            (Replicas::new(Kind::Channel), Vec::new(), 1);
        for batch in batches {
            let part = encode_part(SessionId { node, sequence: 1 }, counter, batch).unwrap();
            counter += batch.len() as u64;
            let payload = Batch::concat(NOW_MS, &[part]).unwrap();
            for applied in [replicas.apply(&payload), replicas.apply(&payload)] {
                messages.extend(
                    applied
                        .committed
                        .into_iter()
                        .flat_map(|batch| batch.messages),
                );
            }
        }
        let mut hash = LogicalHash::default();
        hash.add_row(&[0], &node.to_be_bytes()).unwrap();
        for (key, value) in &replicas.rows().state {
            hash.add_row(key, value).unwrap();
        }
        assert_eq!(hash.head(), messages.len() as u64);
        messages
            .iter()
            .for_each(|message| hash.add_message(message));
        (hash.finish(), digest(replicas.rows()).unwrap())
    }

    #[test]
    fn ignores_terms_sessions_membership_batching_and_rejected_commands() {
        let one = hashes(1, commands(1, 1).chunks(100));
        let mut other = commands(7, 3);
        other.insert(
            1,
            Command::Post(Post {
                expected_head: Some(9),
                ..post(9, "rejected")
            }),
        );
        let other = hashes(2, other.chunks(1));
        assert_eq!(one.0, other.0);
        assert_ne!(one.1, other.1);
    }

    #[test]
    fn changes_with_every_kind_of_content() {
        let all = commands(1, 1);
        let mut variants = vec![all.clone()];
        for index in 0..all.len() {
            variants.push([&all[..index], &all[index + 1..]].concat());
        }
        for first in [
            post(1, "one"),
            post(1, "two"),
            post(5, "one"),
            Post {
                username: "bo",
                ..post(1, "one")
            },
        ] {
            variants.push([&[Command::Post(first)], &all[1..]].concat());
        }
        let distinct: BTreeSet<_> = variants
            .iter()
            .map(|variant| hashes(1, variant.chunks(100)).0)
            .collect();
        assert_eq!(distinct.len(), variants.len());
    }
}
