//! How fast, and how much at once, one user and one address may ask of this node. Time is an argument.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::Mutex;

use accord_raft::lock;
use accord_raft::names::Username;
use tokio::time::Instant;

use crate::config::access::RatesSection;

/// What is allowed in so many seconds may come at once.
const BURST_SECONDS: u32 = 3;
/// Buckets of one limit in one generation, a megabyte or two. A bucket is forgotten, and so full again, only after
/// as many others were used since its last use.
const GENERATION_MAX: usize = 14_000;
/// Joins that are allowed for each new connection: by default a user may fill one socket at once.
const JOINS_PER_CONNECTION: u32 = 20;

/// What is counted.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    Message,
    /// As often as messages, beside them: each goes to all nodes.
    Typing,
    Request,
    /// A socket or an event stream is opened.
    Connection,
    /// Of TLS. It comes before any request, and costs more than most.
    Handshake,
    /// A socket of many channels asks for one.
    Join,
}

/// For whom.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Party {
    User(Username),
    Address(IpAddr),
}

impl Party {
    pub fn kind(&self) -> &'static str {
        match self {
            Party::User(_) => "user",
            Party::Address(_) => "address",
        }
    }

    /// A machine on IPv6 has a whole /64 to choose from.
    pub fn at(address: IpAddr) -> Party {
        Party::Address(match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        })
    }
}

/// See the module.
pub struct Rates {
    limits: RatesSection,
    /// By [`Act`].
    buckets: [Mutex<Buckets>; 6],
    /// Sockets and event streams.
    streams: Counts,
    /// Connections that are no sockets: of an address those that are open, of a user those with a request.
    connections: Counts,
}

/// Has an entry only for what is open, so the bounds on connections bound it.
type Counts = Arc<Mutex<HashMap<Party, u32>>>;

#[derive(Default)]
struct Buckets {
    young: HashMap<Party, Bucket>,
    old: HashMap<Party, Bucket>,
}

/// One of what a party has open, until it is dropped.
pub struct Counted(Counts, Party);

impl Rates {
    pub fn new(limits: RatesSection) -> Rates {
        Rates {
            limits,
            buckets: Default::default(),
            streams: Counts::default(),
            connections: Counts::default(),
        }
    }

    /// Counts an act, unless it is one too many: the error is the rate a second.
    pub fn take(&self, act: Act, party: Party, now: Instant) -> Result<(), u32> {
        let limits = &self.limits;
        let rate = match (&party, act) {
            (Party::User(_), Act::Message | Act::Typing) => limits.user_messages_per_second,
            (Party::User(_), Act::Request | Act::Handshake) => limits.user_requests_per_second,
            (Party::User(_), Act::Connection) => limits.user_connections_per_second,
            (Party::Address(_), Act::Message | Act::Typing) => limits.address_messages_per_second,
            (Party::Address(_), Act::Request) => limits.address_requests_per_second,
            // More than requests, so that a client which is a little too fast is told so.
            (Party::Address(_), Act::Handshake) => {
                limits.address_requests_per_second.saturating_mul(2)
            }
            (Party::Address(_), Act::Connection) => limits.address_connections_per_second,
            (Party::User(_), Act::Join) => limits
                .user_connections_per_second
                .saturating_mul(JOINS_PER_CONNECTION),
            (Party::Address(_), Act::Join) => limits
                .address_connections_per_second
                .saturating_mul(JOINS_PER_CONNECTION),
        };
        if rate == 0 {
            return Ok(());
        }
        let Buckets { young, old } = &mut *lock(&self.buckets[act as usize]);
        if young.len() >= GENERATION_MAX {
            *old = std::mem::take(young);
        }
        let full = Bucket::new(rate, rate.saturating_mul(BURST_SECONDS), now);
        let bucket = young
            .entry(party)
            .or_insert_with_key(|party| old.remove(party).unwrap_or(full));
        bucket.allows(now).then_some(()).ok_or(rate)
    }

    /// Takes back what [`Rates::take`] has just counted.
    pub fn refund(&self, act: Act, party: &Party) {
        if let Some(bucket) = lock(&self.buckets[act as usize]).young.get_mut(party) {
            bucket.tokens += 1.0;
        }
    }

    /// Counts a socket or an event stream, unless it is one too many: the error is the bound.
    pub fn open_stream(&self, party: Party) -> Result<Counted, u32> {
        self.open(&self.streams, party)
    }

    /// The same for a connection that is no socket.
    pub fn open_connection(&self, party: Party) -> Result<Counted, u32> {
        self.open(&self.connections, party)
    }

    fn open(&self, counts: &Counts, party: Party) -> Result<Counted, u32> {
        let most = match party {
            Party::User(_) => self.limits.user_connections_max,
            Party::Address(_) => self.limits.address_connections_max,
        };
        let mut all = lock(counts);
        let count = all.entry(party.clone()).or_default();
        if most > 0 && *count >= most {
            return Err(most);
        }
        *count += 1;
        Ok(Counted(Arc::clone(counts), party))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.0).entry(self.1.clone()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// A token bucket: it fills with time.
#[derive(Debug)]
pub struct Bucket {
    per_second: u32,
    burst: u32,
    tokens: f64,
    filled_at: Instant,
}

impl Bucket {
    pub fn new(per_second: u32, burst: u32, now: Instant) -> Bucket {
        Bucket {
            per_second,
            burst,
            tokens: burst.into(),
            filled_at: now,
        }
    }

    pub fn allows(&mut self, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.filled_at);
        self.filled_at += waited;
        let filled = self.tokens + waited.as_secs_f64() * f64::from(self.per_second);
        self.tokens = filled.min(self.burst.into());
        if self.tokens < 1.0 {
            return false;
        }
        self.tokens -= 1.0;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn user(name: impl ToString) -> Party {
        Party::User(Username::parse(name.to_string()).unwrap())
    }

    #[test]
    fn a_bucket_fills_with_time() {
        let start = Instant::now();
        let mut limit = Bucket::new(2, 2, start);
        let at = |ms| start + Duration::from_millis(ms);
        assert!(limit.allows(at(0)) && limit.allows(at(0)));
        assert!(!limit.allows(at(100)));
        assert!(limit.allows(at(600)));
        assert!(!limit.allows(at(600)));
        assert!(limit.allows(at(60_000)) && limit.allows(at(60_000)));
        assert!(!limit.allows(at(60_000)));
    }

    #[test]
    fn a_crowd_takes_bounded_memory_and_frees_nobody_who_goes_on() {
        let (rates, now) = (Rates::new(RatesSection::default()), Instant::now());
        let take = |party| rates.take(Act::Message, party, now);
        assert_eq!((0..100).filter(|_| take(user("loud")).is_ok()).count(), 30);
        for number in 0..10 * GENERATION_MAX {
            assert_eq!((take(user(number)), take(user("loud"))), (Ok(()), Err(10)));
        }
        let buckets = lock(&rates.buckets[Act::Message as usize]);
        assert!(buckets.young.len() + buckets.old.len() <= 2 * GENERATION_MAX);
    }

    #[test]
    fn a_network_of_ipv6_is_one_address_and_leaves_nothing_behind() {
        let rates = Rates::new(RatesSection::default());
        let open =
            |host| rates.open_stream(Party::at(format!("2001:db8::{host}").parse().unwrap()));
        let held: Vec<_> = (0..2_000).flat_map(open).collect();
        assert_eq!(held.len(), 1_000);
        drop(held);
        assert!(lock(&rates.streams).is_empty());
    }
}
