//! A process that runs up to a few thousand users on one thread: `accord-load crowd`.
//!
//! It reads a [`Setup`] and then [`Command`]s from its standard input, one JSON value per line. It responds to each
//! command with the tally since the previous one, and ends when its input does.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, BufRead as _, Write as _};
use std::rc::Rc;
use std::time::Duration;

use accord_jepsen::Rng;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep_until};

use super::browser::{Browser, Shared, Wish};
use super::model::{Action, Client};
use super::neighbor::{self, Neighbor};
use super::site::{Person, Site};
use super::tally::Tally;
use super::{Error, habits, pause, visitors};
use crate::tls::Trust;

/// The users who connect at a time, outside a storm.
const CONNECTING_MAX: usize = 100;
/// The clients of a failed node reconnect within this time.
const STORM_SPREAD: Duration = Duration::from_millis(250);
/// The time that one command waits for its users.
const READY_MAX: Duration = Duration::from_secs(300);
const READY_POLL: Duration = Duration::from_millis(10);
const NEWCOMERS_PER_SECOND: f64 = 10.0;

/// The behaviour of a group of users.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Role {
    /// Each user has the habits of the community, and posts this often per second.
    Community(f64),
    /// Each user subscribes to all of their channels, and does nothing else.
    Idle,
    /// Each user in turn closes all connections, and connects again.
    Newcomers,
    /// Each user in turn enters a server, and leaves it again.
    Visitors,
    Neighbor(Neighbor),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Setup {
    pub site: Site,
    pub people: Vec<Person>,
    pub role: Role,
    pub client: Client,
    pub seed: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Command {
    /// Connects the users a few at a time, and waits until all are ready.
    Connect,
    /// Like `Connect`, and then waits until each user has the messages that any other has.
    CatchUp,
    Disconnect,
    /// Connects all users at once, and waits until all are ready.
    Storm,
    /// Starts the activity of the role, which continues until the process ends.
    Begin,
    Report,
}

#[derive(Debug)]
pub struct Crowd {
    pub shared: Rc<Shared>,
    pub browsers: Vec<Rc<Browser>>,
    role: Role,
    seed: u64,
}

pub fn serve() -> Result<(), Error> {
    accord_os::process::raise_open_files();
    let mut setup = String::new();
    io::stdin().read_line(&mut setup)?;
    let setup: Setup = serde_json::from_str(&setup)?;
    let (sender, mut commands) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut lines = io::stdin().lock().lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.blocking_send(line))
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, async {
        let crowd = Rc::new(Crowd::new(setup)?);
        while let Some(line) = commands.recv().await {
            crowd.perform(serde_json::from_str(&line)?).await?;
            let response = serde_json::to_string(&crowd.take_tally())?;
            writeln!(io::stdout(), "{response}")?;
        }
        Ok(())
    })
}

impl Crowd {
    fn new(setup: Setup) -> Result<Self, Error> {
        let shared = Rc::new(Shared {
            nodes: setup.site.nodes,
            trust: Trust::read(&setup.site.ca_file)?,
            tally: RefCell::default(),
            posts: RefCell::default(),
        });
        let mut rng = Rng::new(setup.seed);
        let start = |person| {
            let browser = Browser::start(person, setup.client, Rng::new(rng.next_u64()), &shared);
            match setup.role {
                Role::Community(_) => habits::open_channels(&browser, &mut rng),
                Role::Visitors => browser.act(0, Action::Show),
                _ => (0..browser.person.channels.len())
                    .for_each(|index| browser.act(index, Action::Open)),
            }
            browser
        };
        Ok(Self {
            browsers: setup.people.into_iter().map(start).collect(),
            shared,
            role: setup.role,
            seed: rng.next_u64(),
        })
    }

    async fn perform(self: &Rc<Self>, command: Command) -> Result<(), Error> {
        let deadline = Instant::now() + READY_MAX;
        match command {
            Command::Connect => self.connect(deadline).await?,
            Command::CatchUp => self.catch_up(deadline).await?,
            Command::Disconnect => self.disconnect(),
            Command::Storm => self.storm().await?,
            Command::Begin => drop(spawn_local(Rc::clone(self).act())),
            Command::Report => {}
        }
        Ok(())
    }

    async fn act(self: Rc<Self>) {
        let rng = Rng::new(self.seed);
        match self.role {
            Role::Community(rate) => {
                habits::run(&self, rate * self.browsers.len() as f64, rng).await
            }
            Role::Idle => {}
            Role::Visitors => visitors::run(&self).await,
            Role::Newcomers => {
                let reconnect = |browser: &Rc<Browser>| {
                    if browser.is_ready() {
                        browser.set(Wish::Reconnect);
                    }
                };
                self.in_turn(NEWCOMERS_PER_SECOND, reconnect).await;
            }
            Role::Neighbor(kind) => neighbor::run(&self, kind, rng).await,
        }
    }

    /// Calls `action` at a fixed rate forever, however long the nodes take.
    pub async fn at_rate(&self, per_second: f64, mut action: impl FnMut()) {
        let (mut due, interval) = (Instant::now(), Duration::from_secs_f64(1.0 / per_second));
        loop {
            sleep_until(due).await;
            self.shared.tally.borrow_mut().record_lag(due.elapsed());
            action();
            due += interval;
        }
    }

    /// Calls `action` at a fixed rate forever, each time with the next browser.
    pub async fn in_turn(&self, per_second: f64, mut action: impl FnMut(&Rc<Browser>)) {
        let mut browsers = self.browsers.iter().cycle();
        self.at_rate(per_second, || browsers.next().map_or((), &mut action))
            .await;
    }

    async fn connect(&self, deadline: Instant) -> Result<(), Error> {
        for (index, browser) in self.browsers.iter().enumerate() {
            if let Some(earlier) = index.checked_sub(CONNECTING_MAX) {
                let earlier = &self.browsers[earlier..=earlier];
                self.wait(earlier, deadline, Browser::is_ready).await?;
            }
            browser.set(Wish::Online);
        }
        self.wait(&self.browsers, deadline, Browser::is_ready).await
    }

    /// Fails if a subscription has stopped without an error, which leaves no gap.
    async fn catch_up(&self, deadline: Instant) -> Result<(), Error> {
        self.connect(deadline).await?;
        let mut furthest = HashMap::<&str, u64>::new();
        for browser in &self.browsers {
            for (index, next) in browser.user().expected() {
                let known = furthest.entry(&browser.person.channels[index].channel);
                let known = known.or_default();
                *known = next.max(*known);
            }
        }
        let has_all = |browser: &Browser| {
            let is_current = |(index, next): (usize, u64)| {
                furthest.get(browser.person.channels[index].channel.as_str()) <= Some(&next)
            };
            browser.is_ready() && browser.user().expected().all(is_current)
        };
        self.wait(&self.browsers, deadline, has_all).await
    }

    pub fn disconnect(&self) {
        for browser in &self.browsers {
            browser.set(Wish::Offline);
        }
    }

    pub async fn storm(&self) -> Result<(), Error> {
        let began = Instant::now();
        for (index, browser) in self.browsers.iter().enumerate() {
            sleep_until(began + STORM_SPREAD.mul_f64(index as f64 / self.browsers.len() as f64))
                .await;
            browser.set(Wish::Online);
        }
        self.wait(&self.browsers, began + READY_MAX, Browser::is_ready)
            .await
    }

    async fn wait(
        &self,
        browsers: &[Rc<Browser>],
        deadline: Instant,
        is_done: impl Fn(&Browser) -> bool,
    ) -> Result<(), Error> {
        for browser in browsers {
            while !is_done(browser) {
                if Instant::now() > deadline {
                    let (name, errors) =
                        (&browser.person.name, self.take_tally().summarize().errors);
                    return Err(format!(
                        "{name} has not caught up after {READY_MAX:?}; errors: {errors:?}"
                    )
                    .into());
                }
                pause(READY_POLL).await;
            }
        }
        Ok(())
    }

    fn take_tally(&self) -> Tally {
        for browser in &self.browsers {
            browser.record_overdue();
        }
        self.shared.posts.take();
        self.shared.tally.take()
    }
}
