//! The read marks that wait for the next commit, merged by channel and user. Pure.
//!
//! Invariants:
//! - A mark has at most one waiter for each socket.
//! - Servers and users share the memory by the rule of every pool.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Ledger;
use accord_raft::Share;
use accord_raft::names::Username;

use super::inbox::Inbox;
use crate::access::rights::Id;

/// The limit of the queue's memory. It holds about 25,000 marks, half a node's sockets, and a round in progress
/// holds as many again.
const BYTES_MAX: usize = 8 << 20;
/// The maximum number of one user's waiters in a server: all channels of one socket.
const USER_WAITERS_MAX: usize = 1_000;
/// The memory of a mark, without its strings.
const MARK_BYTES: usize = 300;

/// A socket's highest mark in a channel.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) inbox: Arc<Inbox>,
    pub(super) nonce: Option<String>,
    pub(super) seq: u64,
    pub(super) era: ChannelEra,
}

#[derive(Debug)]
pub(super) struct Mark {
    pub(super) channel: Arc<Channel>,
    pub(super) waiters: Vec<Waiter>,
}

#[derive(Debug)]
pub(super) struct Queue {
    servers: BTreeMap<Id, Server>,
    /// Nothing is released, because a round takes the whole queue.
    memory: Ledger<()>,
}

impl Default for Queue {
    fn default() -> Queue {
        Queue {
            servers: BTreeMap::new(),
            memory: Ledger::new(BYTES_MAX),
        }
    }
}

#[derive(Debug, Default)]
struct Server {
    /// By channel and user.
    marks: BTreeMap<(Id, Username), Mark>,
    waiters_by_user: HashMap<Username, usize>,
}

impl Queue {
    /// Adds a waiter, or merges it with that of the same socket. Returns false if there is no room.
    pub(super) fn push(&mut self, channel: &Arc<Channel>, user: &Username, new: Waiter) -> bool {
        let server = self.servers.entry(channel.server).or_default();
        let key = (channel.id, user.clone());
        if let Some(mark) = server.marks.get_mut(&key)
            && let Some(old) = mark.waiter_of(&new.inbox)
        {
            if new.seq >= old.seq || new.era != old.era {
                *old = new;
            }
            return true;
        }
        let strings = 2 * user.as_str().len() + new.nonce.as_ref().map_or(0, String::len);
        let bytes = MARK_BYTES + strings;
        let waiters = server.waiters_by_user.get(user).copied().unwrap_or(0);
        let share = Share::of_server(Some(&channel.server)).with_user(user.as_str());
        if waiters >= USER_WAITERS_MAX || !self.memory.allows(share, 0, bytes) {
            if server.marks.is_empty() {
                self.servers.remove(&channel.server);
            }
            return false;
        }
        server.waiters_by_user.insert(user.clone(), waiters + 1);
        self.memory.resize(share, 0, bytes);
        let mark = server.marks.entry(key).or_insert_with(|| Mark {
            channel: Arc::clone(channel),
            waiters: Vec::with_capacity(1),
        });
        mark.waiters.push(new);
        true
    }

    /// Returns the marks grouped by channel. Servers with fewer marks come first, so that they never wait for a flood.
    pub(super) fn into_marks(self) -> Vec<(Username, Mark)> {
        let mut servers: Vec<_> = self.servers.into_values().map(|it| it.marks).collect();
        servers.sort_by_key(BTreeMap::len);
        let marks = servers.into_iter().flatten();
        marks.map(|((_, user), mark)| (user, mark)).collect()
    }
}

impl Mark {
    /// Returns the highest `seq` of the waiters, or 0 without any.
    pub(super) fn seq(&self) -> u64 {
        self.waiters.iter().map(|it| it.seq).max().unwrap_or(0)
    }

    fn waiter_of(&mut self, inbox: &Arc<Inbox>) -> Option<&mut Waiter> {
        let mut waiters = self.waiters.iter_mut();
        waiters.find(|it| Arc::ptr_eq(&it.inbox, inbox))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue, inbox: &Arc<Inbox>, at: (u8, usize), user: &str, seq: u64) -> bool {
        let channel = Arc::new(Channel {
            id: (at.1 as u128).to_be_bytes(),
            server: [at.0; 16],
            name: String::new(),
            group: 1,
            replicas: Vec::new(),
            created_ms: 0,
        });
        let waiter = Waiter {
            inbox: Arc::clone(inbox),
            nonce: Some(seq.to_string()),
            seq,
            era: ChannelEra::default(),
        };
        queue.push(&channel, &Username::parse(user).unwrap(), waiter)
    }

    #[test]
    fn marks_merge_by_user_and_channel_with_one_waiter_per_socket() {
        let (mut queue, [phone, laptop]) = (Queue::default(), [None, None].map(Inbox::new));
        for (inbox, seq) in [(&phone, 3), (&phone, 5), (&phone, 4), (&laptop, 2)] {
            assert!(push(&mut queue, inbox, (1, 1), "ada", seq));
        }
        let marks = queue.into_marks();
        let [(_, mark)] = &marks[..] else {
            panic!("{marks:?}");
        };
        let nonces: Vec<_> = mark.waiters.iter().map(|it| it.nonce.as_deref()).collect();
        assert_eq!((mark.seq(), nonces), (5, vec![Some("5"), Some("2")]));
    }

    #[test]
    fn floods_leave_room_for_another_server_and_commit_after_it() {
        let (mut queue, inbox) = (Queue::default(), Inbox::new(None));
        for server in 1..=3 {
            let fits = |user: &usize| push(&mut queue, &inbox, (server, 1), &user.to_string(), 1);
            let accepted = (0..100_000).take_while(fits).count();
            assert!((100..BYTES_MAX / MARK_BYTES).contains(&accepted));
        }
        assert!(queue.memory.taken() < BYTES_MAX);
        assert!(push(&mut queue, &inbox, (1, 1), "0", 2), "merging is free");
        assert!(push(&mut queue, &inbox, (4, 1), "ada", 1));
        assert_eq!(queue.into_marks()[0].0.as_str(), "ada");
    }

    #[test]
    fn a_user_leaves_room_for_the_others_in_a_server() {
        let (mut queue, inbox) = (Queue::default(), Inbox::new(None));
        let fits = |channel: &usize| push(&mut queue, &inbox, (1, *channel), "eve", 1);
        assert_eq!((0..100_000).take_while(fits).count(), USER_WAITERS_MAX);
        assert!(push(&mut queue, &inbox, (1, 1), "ada", 1));
    }
}
