//! The transactions of each workload.

use serde_json::{Value, json};

use super::Session;
use crate::agents::tally::{AGENT, GUARD};
use crate::history::state::{ACCOUNTS, Body, Kind, Outcome, Post, State, Versions};
use crate::rng::Rng;

/// The key in which the `tally` workload counts its commands.
pub const COMMAND_COUNT: &str = "commands";

const REGISTERS: &str = "register/";
const COUNTERS: &str = "counter/";
/// Holds a string, so every addition to it is rejected.
const LABEL: &str = "label";
/// Few registers, counters and accounts, so that writers conflict.
const KEYS: u64 = 4;
const BALANCE: i64 = 100;
/// A transaction holds 128 keys: a new batch, the previous one and a receipt.
const BATCH_KEYS: u64 = 63;
const WRITERS: u32 = 3;
/// One step in this many repeats an earlier transaction.
const REPEAT_EVERY: u64 = 8;
/// One transaction in this many has no idempotency key.
const UNKEYED_EVERY: u64 = 3;

/// One writer.
pub(super) struct Program {
    session: Session,
    rng: Rng,
    /// The last version of each register that this writer has seen.
    versions: Versions,
    /// Makes values and messages unique.
    written: u64,
    /// The number of the next batch of the `churn` workload.
    batch: u64,
}

/// Returns the number of writers and the steps per second of each, for a run of this rate.
pub(super) fn load(kind: Kind, rate: f64) -> (u32, f64) {
    match kind {
        Kind::Register | Kind::Counter | Kind::Bank => (WRITERS, (rate / 30.0).max(1.0)),
        // At the highest rate, a channel remembers the deletions of about two seconds.
        Kind::Churn => (1, (rate / 20.0).clamp(1.0, 10.0)),
        // A serial agent must keep up with them.
        Kind::Tally => (WRITERS, 1.5),
    }
}

/// Returns the transaction that precedes all others.
pub(super) fn setup(kind: Kind) -> Option<Body> {
    let account = |number| (format!("{ACCOUNTS}{number}"), json!(BALANCE));
    let set = match kind {
        Kind::Counter => [(LABEL.to_owned(), json!("text"))].into(),
        Kind::Bank => (0..KEYS).map(account).collect(),
        Kind::Register | Kind::Churn | Kind::Tally => return None,
    };
    Some(Body {
        set,
        ..Body::default()
    })
}

impl Program {
    pub(super) fn new(session: Session, rng: Rng) -> Self {
        Self {
            session,
            rng,
            versions: Versions::new(),
            written: 0,
            batch: 1,
        }
    }

    pub(super) async fn step(&mut self) {
        if self.rng.below(REPEAT_EVERY) == 0 {
            return self.session.repeat().await;
        }
        match self.session.target.kind {
            Kind::Register => self.register().await,
            Kind::Counter => self.counter().await,
            Kind::Bank => _ = self.transfer().await,
            Kind::Churn => self.churn().await,
            Kind::Tally => self.command().await,
        }
    }

    /// Half of the conditions follow a read. The others use older versions, and often fail.
    async fn register(&mut self) {
        if self.rng.below(2) == 0
            && let Some(state) = self.read(REGISTERS).await
        {
            let values = state.values.into_iter();
            self.versions = values.map(|(key, it)| (key, Some(it.version))).collect();
        }
        let (key, other) = self.two_keys(REGISTERS);
        let known = |key: &String| (key.clone(), self.versions.get(key).copied().flatten());
        let (own, other) = (known(&key), known(&other));
        let exists = own.1.is_some();
        let mut body = Body::default();
        let draw = self.rng.below(8);
        match draw {
            0 => {}
            1 | 2 => body.conditions.extend([own, other]),
            _ => body.conditions.extend([own]),
        }
        match draw {
            1 => {}
            3 if exists => body.delete.push(key),
            _ => _ = body.set.insert(key, self.value()),
        }
        match self.transact(body.clone()).await {
            Outcome::Committed(ack) => {
                let set = body.set.into_keys().map(|key| (key, Some(ack.pos)));
                let deleted = body.delete.into_iter().map(|key| (key, None));
                self.versions.extend(set.chain(deleted));
            }
            Outcome::Mismatch(versions) => self.versions.extend(versions),
            Outcome::NotAnInteger | Outcome::Fail | Outcome::Info => {}
        }
    }

    async fn counter(&mut self) {
        let (key, other) = self.two_keys(COUNTERS);
        let mut body = Body::default();
        body.add.insert(key, self.amount());
        match self.rng.below(8) {
            0 => _ = body.add.insert(LABEL.to_owned(), 1),
            1 | 2 => _ = body.add.insert(other, -self.amount()),
            3 => _ = self.read(COUNTERS).await,
            _ => {}
        }
        if self.rng.below(3) == 0 {
            body.message = Some(self.post("count"));
        }
        self.transact(body).await;
    }

    /// Moves money by compare-and-set after a read, or by two additions. Balances may be negative.
    async fn transfer(&mut self) -> Option<Outcome> {
        let ((from, to), amount) = (self.two_keys(ACCOUNTS), self.amount());
        let changes = [(from, -amount), (to, amount)];
        let mut body = Body {
            message: Some(self.post("transfer")),
            ..Body::default()
        };
        if self.rng.below(3) == 0 {
            body.add.extend(changes);
        } else {
            let state = self.read(ACCOUNTS).await?;
            for (key, change) in changes {
                let account = state.values.get(&key)?;
                body.conditions.insert(key.clone(), Some(account.version));
                let balance = account.value.as_i64()? + change;
                body.set.insert(key, json!(balance));
            }
        }
        Some(self.transact(body).await)
    }

    /// Replaces one batch of keys by the next.
    async fn churn(&mut self) {
        let keys = |batch| (0..BATCH_KEYS).map(move |number| format!("{batch}/{number}"));
        self.written += 1;
        let body = Body {
            set: keys(self.batch)
                .map(|key| (key, json!(self.written)))
                .collect(),
            delete: keys(self.batch - 1).collect(),
            ..Body::default()
        };
        if let Outcome::Committed(_) = self.transact(body).await {
            let deleted = (self.batch - 1) * BATCH_KEYS;
            self.session.target.deletions.send_replace(deleted);
            self.batch += 1;
        }
    }

    /// Sends a command. Some also change the key on which the agent's transactions depend.
    async fn command(&mut self) {
        let mut body = Body {
            add: [(COMMAND_COUNT.to_owned(), 1)].into(),
            message: Some(self.post(&format!("/{AGENT}"))),
            ..Body::default()
        };
        if self.rng.below(3) == 0 {
            body.set.insert(GUARD.to_owned(), self.value());
        }
        self.transact(body).await;
    }

    async fn transact(&mut self, body: Body) -> Outcome {
        match self.rng.below(UNKEYED_EVERY) {
            0 => self.session.transact_without_key(body).await,
            _ => self.session.transact_with_key(body).await,
        }
    }

    async fn read(&mut self, prefix: &str) -> Option<State> {
        let node = self.session.context.pick_node(&mut self.rng);
        self.session.read(node, prefix).await
    }

    fn two_keys(&mut self, prefix: &str) -> (String, String) {
        let first = self.rng.below(KEYS);
        let second = (first + 1 + self.rng.below(KEYS - 1)) % KEYS;
        (format!("{prefix}{first}"), format!("{prefix}{second}"))
    }

    fn amount(&mut self) -> i64 {
        *self.rng.pick(&[1, 2, 3, 5, 8, 13])
    }

    fn value(&mut self) -> Value {
        self.written += 1;
        match self.rng.below(8) {
            0 => Value::Null,
            _ => json!({"by": self.session.user, "number": self.written}),
        }
    }

    fn post(&mut self, word: &str) -> Post {
        self.written += 1;
        let message = format!("{word} {} of {}", self.written, self.session.user);
        Post { message }
    }
}
