//! Clients of private channels: a manager who adds and removes members, and the users' devices and sockets.
//!
//! Users act the same whether or not they are members. In a secure run, each has its own token, which may read and
//! write in the whole cluster. Otherwise `?username=` names the user.

mod manager;
mod marks;
mod session;
mod sockets;
mod user;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::changes::lock;
use super::context::Context;
use super::{Client, Clients, load_ended};
use crate::client::access::Access;
use crate::client::wire::ChannelRef;
use crate::history::members::Items;
use crate::rng::Rng;
pub(crate) use session::Session;

/// The first is always a member, and the last never. The manager adds and removes the others.
pub const USERS: [&str; 4] = ["mia", "ned", "ole", "outsider"];
pub const CHANNELS: usize = 3;
/// The name of the manager in the history. Its requests name no user.
pub const MANAGER: &str = "manager";
const DEVICES: u32 = 2;

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    /// The credentials of each user.
    pub access: BTreeMap<&'static str, Access>,
    /// Empty until all channels exist.
    channels: watch::Sender<Vec<ChannelRef>>,
    /// The highest acknowledged `seq`, by channel id.
    heads: Mutex<BTreeMap<String, u64>>,
    /// The list of each user whose `me` socket is open.
    lists: Mutex<BTreeMap<String, Items>>,
}

pub(super) fn start(context: &Arc<Context>, mut seeds: Rng, clients: &mut Clients) {
    let mut client = |name: &str, index: u32| Client {
        context: Arc::clone(context),
        rng: Rng::new(seeds.next_u64()),
        name: name.to_owned(),
        index,
        per_second: user::PER_SECOND,
    };
    clients.finishers.spawn(manager::run(client(MANAGER, 0)));
    for name in USERS {
        for device in 0..DEVICES {
            clients.askers.spawn(user::act(client(name, device)));
        }
        clients.askers.spawn(user::probe(client(name, 0)));
        for channel in (0..).take(CHANNELS) {
            clients
                .askers
                .spawn(sockets::follow_channel(client(name, channel)));
        }
        clients
            .subscribers
            .spawn(sockets::follow_list(client(name, 0)));
    }
    for name in USERS {
        clients.askers.spawn(marks::send(client(name, DEVICES)));
    }
}

impl Board {
    pub fn channels(&self) -> Vec<ChannelRef> {
        self.channels.borrow().clone()
    }

    /// The lists that the `me` sockets have built, by user.
    pub fn lists(&self) -> BTreeMap<String, Items> {
        lock(&self.lists).clone()
    }
}

/// Waits until the channels exist. Returns none if the load ends first.
async fn channels(context: &Context) -> Option<Vec<ChannelRef>> {
    let (mut channels, mut phase) = (context.members.channels.subscribe(), context.phase.clone());
    tokio::select! {
        biased;
        created = channels.wait_for(|it| !it.is_empty()) => Some(created.ok()?.clone()),
        () = load_ended(&mut phase) => None,
    }
}
