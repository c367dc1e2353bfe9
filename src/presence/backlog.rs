//! The changes that wait for a peer. Servers take turns, so one server's reconnect storm delays no other.

use std::collections::HashMap;
use std::collections::VecDeque;

use super::ServerId;

/// A queue that is first in, first out within each server.
#[derive(Debug)]
pub struct Backlog<T> {
    by_server: HashMap<ServerId, VecDeque<T>>,
    /// The servers in `by_server`, in the order of their turns.
    turns: VecDeque<ServerId>,
    count: usize,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Backlog {
            by_server: HashMap::new(),
            turns: VecDeque::new(),
            count: 0,
        }
    }
}

impl<T> Backlog<T> {
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn push(&mut self, server: ServerId, item: T) {
        let items = self.by_server.entry(server).or_default();
        if items.is_empty() {
            self.turns.push_back(server);
        }
        items.push_back(item);
        self.count += 1;
    }

    pub fn pop(&mut self) -> Option<T> {
        let server = self.turns.pop_front()?;
        let items = self.by_server.get_mut(&server)?;
        let item = items.pop_front();
        match items.is_empty() {
            true => drop(self.by_server.remove(&server)),
            false => self.turns.push_back(server),
        }
        self.count -= 1;
        item
    }
}
