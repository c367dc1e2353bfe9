//! Runs a model user on real connections, and records its results. All browsers of a process share one thread.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use accord_jepsen::Rng;
use futures_util::{SinkExt, StreamExt};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;

use super::model::{Action, Client, Output, User, kind_of};
use super::site::{Line, Person, Socket};
use super::tally::{Operation, Tally};
use super::text::now;
use super::{Error, pause};
use crate::tls::Trust;

/// At the end of a period, an operation that has waited this long counts with its age. Otherwise a stall would
/// improve the figures.
const OVERDUE: Duration = Duration::from_secs(1);
/// A connection that has lasted this long resets the client's back-off.
const STABLE: Duration = Duration::from_secs(5);

/// The state that all users of a process share.
#[derive(Debug)]
pub struct Shared {
    pub nodes: Vec<SocketAddr>,
    pub trust: Trust,
    pub tally: RefCell<Tally>,
    /// When each post of this period began, by channel and `seq`.
    pub posts: RefCell<HashMap<(String, u64), Duration>>,
}

impl Shared {
    /// Connects a person to their first node, or to the one that they try `shift` attempts later.
    pub fn line(&self, person: &Person, shift: usize) -> Line {
        let node = node_order(&self.nodes, person.number as usize)[shift % self.nodes.len()];
        Line::new(person, node, &self.trust)
    }
}

/// Returns the order in which a person tries the nodes. Each node is the first for equally many. The others are
/// shuffled, as in the JavaScript client, so that the users of a dead node spread over all of them.
fn node_order<T: Clone>(nodes: &[T], person: usize) -> Vec<T> {
    let mut others = nodes.to_vec();
    let mut order = vec![others.remove(person % nodes.len())];
    order.extend(Rng::new(person as u64).shuffled(&others));
    order
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    Offline,
    Online,
    /// Closes all connections, and connects to the next node.
    Reconnect,
}

#[derive(Debug)]
pub struct Browser {
    pub person: Person,
    shared: Rc<Shared>,
    user: RefCell<User>,
    wish: Cell<Wish>,
    /// `None` while the user is offline.
    line: RefCell<Option<Rc<Line>>>,
    /// Frames that the task has not written yet.
    frames: RefCell<Vec<String>>,
    gives_up: Cell<bool>,
    wake: Notify,
}

impl Browser {
    /// Starts the task of a user who is offline.
    pub fn start(person: Person, client: Client, rng: Rng, shared: &Rc<Shared>) -> Rc<Self> {
        let user = User::new(person.name.clone(), person.channels.clone(), client, rng);
        let browser = Rc::new(Self {
            person,
            shared: Rc::clone(shared),
            user: RefCell::new(user),
            wish: Cell::new(Wish::Offline),
            line: RefCell::default(),
            frames: RefCell::default(),
            gives_up: Cell::new(false),
            wake: Notify::new(),
        });
        spawn_local(Rc::clone(&browser).run());
        browser
    }

    pub fn set(&self, wish: Wish) {
        self.wish.set(wish);
        self.wake.notify_one();
    }

    pub fn act(self: &Rc<Self>, channel: usize, action: Action) {
        self.step(|user, now| user.act(now, channel, action));
        self.wake.notify_one();
    }

    pub fn user(&self) -> std::cell::Ref<'_, User> {
        self.user.borrow()
    }

    pub fn is_ready(&self) -> bool {
        self.wish.get() == Wish::Online && self.user().is_ready()
    }

    pub fn record_overdue(&self) {
        let (user, posts, now) = (self.user(), self.shared.posts.borrow(), now());
        let deliveries = user.expected().filter_map(|(index, seq)| {
            let since = posts.get(&(self.person.channels[index].channel.clone(), seq))?;
            Some((Operation::Delivery, *since))
        });
        for (operation, since) in user.unfinished().chain(deliveries) {
            if now >= since + OVERDUE {
                self.shared
                    .tally
                    .borrow_mut()
                    .record(operation, now - since);
            }
        }
    }

    async fn run(self: Rc<Self>) {
        let (mut shift, mut failures) = (0, 0);
        loop {
            while self.wish.get() == Wish::Offline {
                self.wake.notified().await;
            }
            self.wish.set(Wish::Online);
            let line = Rc::new(self.shared.line(&self.person, shift));
            self.line.replace(Some(Rc::clone(&line)));
            let began = Instant::now();
            let cause = self
                .connect(&line)
                .await
                .err()
                .map(|error| error.to_string());
            let has_failed = cause.is_some();
            self.step(|user, _| user.on_close(cause));
            drop((line, self.line.take(), self.frames.take()));
            self.gives_up.set(false);
            shift += 1;
            if !has_failed || began.elapsed() > STABLE {
                failures = 0;
            }
            if has_failed {
                let rounds = u32::try_from(failures / self.shared.nodes.len()).unwrap_or(u32::MAX);
                let delay = self.user.borrow_mut().backoff(rounds);
                failures += 1;
                pause(delay).await;
            }
        }
    }

    /// Serves one socket until it fails, or the user closes it.
    async fn connect(self: &Rc<Self>, line: &Line) -> Result<(), Error> {
        let target = self.step(|user, now| user.dial(now));
        let mut opening = Box::pin(line.open(&target));
        let mut timer = pin!(sleep_until(Instant::now()));
        let mut armed = Duration::ZERO;
        let mut socket = None;
        while self.wish.get() == Wish::Online {
            if self.gives_up.get() {
                return Err("the node does not respond".into());
            }
            if let Some(socket) = &mut socket {
                self.write(socket).await?;
            }
            // Each frame postpones the ping. An early wake-up is cheaper than moving the timer each time.
            let due = self.user().wake_at().unwrap_or(Duration::MAX);
            if due < armed {
                armed = due;
                timer
                    .as_mut()
                    .reset(Instant::now() + due.saturating_sub(now()));
            }
            let input = async {
                match &mut socket {
                    Some(socket) => self.read(socket).await.map(|()| None),
                    None => opening.as_mut().await.map(Some),
                }
            };
            tokio::select! {
                biased;
                opened = input => socket = opened?.or(socket),
                () = self.wake.notified() => {}
                () = &mut timer, if armed != Duration::MAX => {
                    armed = Duration::MAX;
                    self.step(User::on_time);
                }
            }
        }
        Ok(())
    }

    async fn write(&self, socket: &mut Socket) -> Result<(), Error> {
        let frames = self.frames.take();
        if frames.is_empty() {
            return Ok(());
        }
        for frame in frames {
            socket.feed(Message::text(frame)).await?;
        }
        Ok(socket.flush().await?)
    }

    async fn read(self: &Rc<Self>, socket: &mut Socket) -> Result<(), Error> {
        match socket.next().await.ok_or("closed")?? {
            Message::Text(text) => {
                self.shared
                    .tally
                    .borrow_mut()
                    .count_frame(kind_of(&text), text.len());
                self.step(|user, now| user.on_frame(now, &text));
            }
            Message::Close(Some(close)) => return Err(format!("closed with {}", close.code).into()),
            _ => {}
        }
        Ok(())
    }

    /// Gives the model an input, and performs its outputs.
    fn step<T>(self: &Rc<Self>, input: impl FnOnce(&mut User, Duration) -> T) -> T {
        let (mut user, now) = (self.user.borrow_mut(), now());
        let result = input(&mut user, now);
        for output in user.outputs() {
            self.perform(now, output);
        }
        result
    }

    fn perform(self: &Rc<Self>, now: Duration, output: Output) {
        let mut tally = self.shared.tally.borrow_mut();
        match output {
            Output::Frame(frame) => self.frames.borrow_mut().push(frame),
            Output::Request(id, request) => {
                tally.count_request();
                let (browser, line) = (Rc::clone(self), self.line.borrow().clone());
                let line = line.unwrap_or_else(|| Rc::new(self.shared.line(&self.person, 0)));
                spawn_local(async move {
                    let result = line.request(&request).await;
                    browser.step(|user, now| user.on_response(now, id, result));
                    browser.wake.notify_one();
                });
            }
            Output::Done(operation, since) => tally.record(operation, now.saturating_sub(since)),
            Output::Failed(operation, cause) => tally.count_error(operation, &cause),
            Output::LostSubscription => tally.count_lost_subscription(),
            Output::Posted(index, seq, since) => {
                let channel = self.person.channels[index].channel.clone();
                self.shared.posts.borrow_mut().insert((channel, seq), since);
            }
            Output::GiveUp => self.gives_up.set(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_of_a_dead_node_spread_over_all_others() {
        let mut arrivals = [0; 5];
        for person in (0..10_000).step_by(5) {
            let mut order = node_order(&[0, 1, 2, 3, 4], person);
            assert_eq!(order[0], 0);
            arrivals[order[1]] += 1;
            order.sort_unstable();
            assert_eq!(order, [0, 1, 2, 3, 4]);
        }
        assert!(arrivals[1..].iter().all(|it| *it > 400), "{arrivals:?}");
    }
}
