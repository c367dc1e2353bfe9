//! The accounts and the queue of one shared resource. Pure.
//!
//! The *weight* of a request is what its server and its user would hold together if it were granted. A request fits
//! if its weight is at most [`WEIGHT_PER_FREE`] times the capacity that would remain. The lightest request is granted
//! first, and equal ones take turns. For that order, an amount counts only up to a small part of the pool. A large
//! request therefore gets ahead of any server that holds more than that part.
//!
//! So one user can take 4/5 of an idle pool, and one server 8/9. Each further busy server leaves a smaller reserve,
//! and only a share that holds little can use it. A queue alone would not be enough, because a holder can be slow.
//!
//! Invariants:
//! - An empty pool grants any request. A request is charged at most half of the capacity.
//! - Every operation takes logarithmic time in the number of shares and requests.
//! - A share that holds nothing and has no request uses no memory.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use super::Share;

/// A higher factor wastes less of a pool, and leaves less for a server that arrives late.
const WEIGHT_PER_FREE: usize = 8;
/// An amount adds at most this fraction of the capacity to the rank of its request.
const RANK_DIVISOR: usize = 16;

/// Returns the capacity of which a single user can take `amount` units.
#[must_use]
pub const fn capacity_for_one_user(amount: usize) -> usize {
    amount + 2 * amount / WEIGHT_PER_FREE
}

/// Divides `capacity` units among shares. `T` is the payload of a waiting request.
#[derive(Debug)]
pub struct Ledger<T> {
    capacity: usize,
    taken: usize,
    waiting: usize,
    servers: BTreeMap<u64, Server<T>>,
    /// The servers that have waiting requests.
    order: BTreeSet<Rank>,
    /// The source of tickets and turns.
    clock: u64,
}

/// Identifies a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    share: Share,
    number: u64,
}

#[derive(Debug)]
struct Server<T> {
    held: usize,
    waiting: usize,
    turn: u64,
    users: BTreeMap<u64, User<T>>,
    /// The users that have waiting requests.
    order: BTreeSet<Rank>,
}

#[derive(Debug)]
struct User<T> {
    held: usize,
    turn: u64,
    /// By ticket number.
    queue: BTreeMap<u64, Request<T>>,
}

#[derive(Debug)]
struct Request<T> {
    amount: usize,
    /// The amount's part of the rank.
    weight: usize,
    payload: T,
}

/// The place of a server or a user in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    weight: usize,
    /// The time of its arrival, or of the last change to what it holds.
    turn: u64,
    id: u64,
}

impl<T> Ledger<T> {
    #[must_use]
    pub fn new(capacity: usize) -> Ledger<T> {
        Ledger {
            capacity,
            taken: 0,
            waiting: 0,
            servers: BTreeMap::new(),
            order: BTreeSet::new(),
            clock: 0,
        }
    }

    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// Returns the number of waiting requests.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the numbers of waiting requests of a share's server and of its user.
    #[must_use]
    pub fn waiting_of(&self, share: Share) -> (usize, usize) {
        self.servers.get(&share.server).map_or((0, 0), |server| {
            let user = server.users.get(&share.user);
            (server.waiting, user.map_or(0, |user| user.queue.len()))
        })
    }

    /// Returns the number of servers that have waiting requests.
    #[must_use]
    pub fn waiting_servers(&self) -> usize {
        self.order.len()
    }

    /// Whether a share can go from holding `from` to holding `to` now: the difference fits, and no waiting request
    /// comes first.
    #[must_use]
    pub fn allows(&self, share: Share, from: usize, to: usize) -> bool {
        let more = self.charge(to).saturating_sub(self.charge(from));
        let held = self.held(share);
        let is_first = |rank: &Rank| held + self.rank_weight(more) < rank.weight;
        more == 0 || self.fits(held, more) && self.order.first().is_none_or(is_first)
    }

    /// Whether a share's limit leaves room for `amount` more, whatever requests wait.
    #[must_use]
    pub fn has_room(&self, share: Share, amount: usize) -> bool {
        self.fits(self.held(share), self.charge(amount))
    }

    /// Changes one of a share's holdings, even if the limit does not allow it. A new holding starts from zero.
    pub fn resize(&mut self, share: Share, from: usize, to: usize) {
        let (from, to) = (self.charge(from), self.charge(to));
        self.update(share, |user| user.held = user.held - from + to);
    }

    /// Adds a request to the queue. The requests of one user are granted in order.
    pub fn enqueue(&mut self, share: Share, amount: usize, payload: T) -> Ticket {
        // `update` advances the clock.
        let (number, amount) = (self.clock, self.charge(amount));
        let request = Request {
            amount,
            weight: self.rank_weight(amount),
            payload,
        };
        self.update(share, |user| user.queue.insert(number, request));
        Ticket { share, number }
    }

    /// Removes a request from the queue. Returns `None` if it has been granted.
    pub fn cancel(&mut self, ticket: Ticket) -> Option<T> {
        let removed = self.update(ticket.share, |user| user.queue.remove(&ticket.number));
        removed.map(|request| request.payload)
    }

    /// Returns the first share in the queue of each server, lightest first.
    pub fn first_shares(&self) -> impl Iterator<Item = Share> {
        self.order.iter().filter_map(|rank| {
            let user = self.servers.get(&rank.id)?.order.first()?.id;
            Some(Share {
                server: rank.id,
                user,
            })
        })
    }

    /// Returns the share whose request [`Ledger::grant`] would grant.
    fn next_share(&self) -> Option<Share> {
        let rank = self.order.first()?;
        let server = self.servers.get(&rank.id)?;
        let id = server.order.first()?.id;
        let user = server.users.get(&id)?;
        let (_, request) = user.queue.first_key_value()?;
        self.fits(server.held + user.held, request.amount)
            .then_some(Share {
                server: rank.id,
                user: id,
            })
    }

    /// Grants the lightest request if it fits, and returns its payload. Heavier requests wait behind it, or a stream
    /// of small ones could starve it.
    pub fn grant(&mut self) -> Option<T> {
        self.grant_to(self.next_share()?)
    }

    /// Grants a share's oldest request, even if the limit does not allow it, and returns its payload.
    pub fn grant_to(&mut self, share: Share) -> Option<T> {
        self.update(share, |user| {
            let (_, request) = user.queue.pop_first()?;
            user.held += request.amount;
            Some(request.payload)
        })
    }

    /// Returns the sum of what a share's server and its user hold.
    fn held(&self, share: Share) -> usize {
        self.servers.get(&share.server).map_or(0, |server| {
            server.held + server.users.get(&share.user).map_or(0, |user| user.held)
        })
    }

    /// Two requests that are charged the maximum never fit together, so only one exceeds its charge at a time.
    fn charge(&self, amount: usize) -> usize {
        amount.min(self.capacity.div_ceil(2))
    }

    /// `held` is the sum for the server and the user, and the amount counts for both. The added unit lets a pool of a
    /// few units fill completely.
    fn fits(&self, held: usize, amount: usize) -> bool {
        let left = self.capacity.checked_sub(self.taken + amount);
        left.is_some_and(|left| held + 2 * amount <= WEIGHT_PER_FREE.saturating_mul(left + 1))
    }

    fn rank_weight(&self, amount: usize) -> usize {
        (2 * amount).min(self.capacity.div_ceil(RANK_DIVISOR))
    }

    /// Changes a user's account, and updates the totals and the ranks that depend on it.
    fn update<R>(&mut self, share: Share, change: impl FnOnce(&mut User<T>) -> R) -> R {
        self.clock += 1;
        let now = self.clock;
        let server = self.servers.entry(share.server);
        let server = server.or_insert_with(|| Server::new(now));
        if let Some(rank) = server.rank(share.server) {
            self.order.remove(&rank);
        }
        self.taken -= server.held;
        self.waiting -= server.waiting;
        let result = server.update(share.user, now, change);
        self.taken += server.held;
        self.waiting += server.waiting;
        self.order.extend(server.rank(share.server));
        if server.users.is_empty() {
            self.servers.remove(&share.server);
        }
        result
    }
}

impl<T> Server<T> {
    fn new(turn: u64) -> Server<T> {
        Server {
            held: 0,
            waiting: 0,
            turn,
            users: BTreeMap::new(),
            order: BTreeSet::new(),
        }
    }

    fn rank(&self, id: u64) -> Option<Rank> {
        Some(Rank {
            weight: self.held + self.order.first()?.weight,
            turn: self.turn,
            id,
        })
    }

    fn update<R>(&mut self, id: u64, now: u64, change: impl FnOnce(&mut User<T>) -> R) -> R {
        let user = self.users.entry(id).or_insert_with(|| User {
            held: 0,
            turn: now,
            queue: BTreeMap::new(),
        });
        if let Some(rank) = user.rank(id) {
            self.order.remove(&rank);
        }
        let (held, waiting) = (user.held, user.queue.len());
        let result = change(user);
        if user.held != held {
            (user.turn, self.turn) = (now, now);
        }
        self.held = self.held - held + user.held;
        self.waiting = self.waiting - waiting + user.queue.len();
        self.order.extend(user.rank(id));
        if user.queue.is_empty() {
            // An emptied `BTreeMap` keeps its root node.
            user.queue.clear();
            if user.held == 0 {
                self.users.remove(&id);
            }
        }
        result
    }
}

impl<T> User<T> {
    fn rank(&self, id: u64) -> Option<Rank> {
        let (_, request) = self.queue.first_key_value()?;
        Some(Rank {
            weight: self.held + request.weight,
            turn: self.turn,
            id,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn share(server: u64, user: u64) -> Share {
        Share { server, user }
    }

    /// Takes one `amount` after another for as long as that is allowed. Returns the total.
    fn fill<T>(ledger: &mut Ledger<T>, amount: usize, share: impl Fn(u64) -> Share) -> usize {
        let before = ledger.taken();
        for share in (0..).map(share) {
            if !ledger.allows(share, 0, amount) {
                break;
            }
            ledger.resize(share, 0, amount);
        }
        ledger.taken() - before
    }

    #[test]
    fn a_user_leaves_room_for_its_server_and_a_server_for_other_servers() {
        let mut ledger = Ledger::<()>::new(9_000);
        assert_eq!(fill(&mut ledger, 1, |_| share(1, 0)), 7_200);
        assert_eq!(fill(&mut ledger, 1, |user| share(1, user + 1)), 800);
        assert_eq!(fill(&mut ledger, 1, |user| share(2, user)), 889);
        assert_eq!(fill(&mut ledger, 1, |user| share(3, user)), 99);
    }

    #[test]
    fn a_pool_can_be_sized_for_one_user() {
        for amount in [64, 256, 2_048, 4_096] {
            let mut ledger = Ledger::<()>::new(capacity_for_one_user(amount));
            assert_eq!(fill(&mut ledger, 1, |_| share(1, 1)), amount);
        }
    }

    #[test]
    fn requests_beyond_the_capacity_are_granted_one_at_a_time() {
        let mut ledger = Ledger::new(1_000);
        ledger.enqueue(share(1, 1), 5_000, 'a');
        ledger.enqueue(share(2, 1), 5_000, 'b');
        assert_eq!((ledger.grant(), ledger.grant()), (Some('a'), None));
        assert!(ledger.allows(share(3, 1), 0, 10), "a small one passes");
        ledger.resize(share(1, 1), 5_000, 0);
        assert_eq!(ledger.grant(), Some('b'));
    }

    #[test]
    fn small_requests_of_a_heavy_share_do_not_starve_a_large_one_of_a_light_share() {
        for large in [200, 500, 5_000] {
            let mut ledger = Ledger::new(1_000);
            let users = fill(&mut ledger, 10, |user| share(1, user)) as u64 / 10;
            ledger.enqueue(share(2, 1), large, ());
            let is_granted = (0..users).any(|user| {
                assert!(!ledger.allows(share(1, users), 0, 10));
                assert!(ledger.allows(share(3, 1), 0, 10), "a light share passes");
                ledger.resize(share(1, user), 10, 0);
                ledger.grant().is_some()
            });
            assert!(is_granted, "{large}");
        }
    }

    #[test]
    fn servers_take_turns_and_then_users() {
        let mut ledger = Ledger::new(1);
        for share in [(1, 1), (1, 1), (1, 1), (1, 2), (2, 1), (2, 1)] {
            ledger.enqueue(self::share(share.0, share.1), 1, share);
        }
        let order = std::iter::from_fn(|| {
            let granted = ledger.grant()?;
            assert_eq!(ledger.grant(), None);
            ledger.resize(share(granted.0, granted.1), 1, 0);
            Some(granted)
        });
        let order: Vec<_> = order.collect();
        assert_eq!(order, [(1, 1), (2, 1), (1, 2), (2, 1), (1, 1), (1, 1)]);
    }

    proptest! {
        #[test]
        fn the_capacity_holds_and_every_request_is_granted_in_the_end(
            capacity in 1..200_usize,
            steps in prop::collection::vec((0..4_u8, 0..3_u64, 0..3_u64, 1..150_usize), 0..200),
        ) {
            let mut ledger = Ledger::new(capacity);
            let (mut held, mut tickets) = (Vec::new(), Vec::new());
            for (step, server, user, amount) in steps {
                let share = share(server, user);
                match step {
                    0 if ledger.allows(share, 0, amount) => {
                        ledger.resize(share, 0, amount);
                        held.push((share, amount));
                    }
                    1 => tickets.push(ledger.enqueue(share, amount, (share, amount))),
                    2 if !held.is_empty() => {
                        let (share, amount) = held.swap_remove(amount % held.len());
                        ledger.resize(share, amount, 0);
                    }
                    3 if !tickets.is_empty() => {
                        ledger.cancel(tickets.swap_remove(amount % tickets.len()));
                    }
                    _ => {}
                }
                held.extend(std::iter::from_fn(|| ledger.grant()));
                let charged: usize = held.iter().map(|(_, amount)| ledger.charge(*amount)).sum();
                prop_assert_eq!(ledger.taken(), charged);
                prop_assert!(charged <= capacity);
            }
            while let Some((share, amount)) = held.pop() {
                ledger.resize(share, amount, 0);
                held.extend(std::iter::from_fn(|| ledger.grant()));
            }
            prop_assert_eq!((ledger.taken(), ledger.waiting()), (0, 0));
            prop_assert!(ledger.servers.is_empty() && ledger.order.is_empty());
        }
    }
}
