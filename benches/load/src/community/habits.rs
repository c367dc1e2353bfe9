//! The activities of the community's users, and how often each occurs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use accord_jepsen::Rng;
use tokio::task::spawn_local;

use super::browser::{Browser, Wish};
use super::crowd::Crowd;
use super::layout::{CONVERSATION, GENERAL, LOBBY, TEAM_CHANNEL};
use super::model::{Action, TYPING_EVERY};
use super::pause;
use super::text::{self, COMMAND, WORDS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    Post,
    PostAndEdit,
    /// Puts another channel on the screen.
    Switch,
    ScrollUp,
    Search,
    /// Joins or leaves the members of the lobby.
    ToggleMembership,
    AskAgent,
    Reconnect,
}

/// The number of each activity per 10 posts.
const HABITS: [(Habit, usize); 8] = [
    (Habit::Post, 9),
    (Habit::PostAndEdit, 1),
    (Habit::Switch, 5),
    (Habit::ScrollUp, 2),
    (Habit::Search, 1),
    (Habit::ToggleMembership, 1),
    (Habit::AskAgent, 1),
    (Habit::Reconnect, 1),
];
const POSTS_PER_ROUND: f64 = 10.0;
/// The channel on the screen, for every 10 users.
const SCREENS: [(usize, usize); 3] = [(GENERAL, 2), (TEAM_CHANNEL, 5), (CONVERSATION, 3)];
/// The time from the second typing frame to the post, and from the post to its edit.
const THINKING: Duration = Duration::from_secs(1);

/// Subscribes to the public and the private channel. A conversation is open only while it is on the screen.
pub fn open_channels(browser: &Rc<Browser>, rng: &mut Rng) {
    browser.act(*rng.pick(&repeated(&SCREENS)), Action::Show);
    browser.act(GENERAL, Action::Open);
    browser.act(TEAM_CHANNEL, Action::Open);
}

/// Starts activities at a fixed rate forever. The seed alone decides the order of the activities, and their users.
pub async fn run(crowd: &Crowd, posts_per_second: f64, mut rng: Rng) {
    let round = repeated(&HABITS);
    let users = crowd
        .browsers
        .iter()
        .map(|browser| (Rc::clone(browser), Rc::new(Cell::new(false))));
    let (users, mut next) = (rng.shuffled(&users.collect::<Vec<_>>()), Vec::new());
    let mut users = users.into_iter().cycle();
    let start = || {
        if next.is_empty() {
            next = rng.shuffled(&round);
        }
        let rng = Rng::new(rng.next_u64());
        // In a small community, a user's turn can come before the previous activity has ended.
        if let Some((habit, (browser, is_busy))) = next.pop().zip(users.next())
            && !is_busy.replace(true)
        {
            spawn_local(async move {
                perform(&browser, habit, rng).await;
                is_busy.set(false);
            });
        }
    };
    crowd
        .at_rate(
            posts_per_second / POSTS_PER_ROUND * round.len() as f64,
            start,
        )
        .await;
}

async fn perform(browser: &Rc<Browser>, habit: Habit, mut rng: Rng) {
    let shown = browser.user().shown().unwrap_or(GENERAL);
    match habit {
        Habit::Post | Habit::PostAndEdit => {
            for delay in [TYPING_EVERY, THINKING] {
                browser.act(shown, Action::Type);
                pause(delay).await;
            }
            browser.act(shown, Action::Post(text::stamped(text::now(), &mut rng)));
            if habit == Habit::PostAndEdit {
                pause(THINKING).await;
                browser.act(shown, Action::Edit(text::sentence(&mut rng)));
            }
        }
        Habit::Switch => {
            let next = *rng.pick(&repeated(&SCREENS));
            if shown == CONVERSATION && next != shown {
                browser.act(shown, Action::Leave);
            }
            browser.act(next, Action::Show);
        }
        // Conversations are too short for that.
        Habit::ScrollUp => browser.act(TEAM_CHANNEL, Action::LoadOlder),
        Habit::Search => browser.act(shown, Action::Search((*rng.pick(&WORDS)).to_owned())),
        Habit::ToggleMembership => {
            let is_member = browser.user().is_member(LOBBY);
            browser.act(LOBBY, Action::SetMember(!is_member));
        }
        Habit::AskAgent => {
            let command = format!("{COMMAND}{}", text::stamped(text::now(), &mut rng));
            browser.act(TEAM_CHANNEL, Action::Post(command));
        }
        Habit::Reconnect => browser.set(Wish::Reconnect),
    }
}

fn repeated<T: Copy>(counts: &[(T, usize)]) -> Vec<T> {
    counts
        .iter()
        .flat_map(|(item, count)| std::iter::repeat_n(*item, *count))
        .collect()
}
