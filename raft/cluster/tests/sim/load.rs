//! Clients that post at a fixed rate whatever the answers are, and record how each post ended.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::machine::channel::PostRejection;
use accord_raft::names::MessageBody;
use accord_raft::sim::EPOCH_MS;
use accord_raft::sim::true_ms;

use crate::clients;
use crate::world::Common;

const TICK_MS: u64 = 20;

/// Posts of one size to some channels in turn.
#[derive(Clone, Debug)]
pub struct Load {
    pub nodes: Vec<NodeId>,
    /// By their places among all channels.
    pub channels: Range<usize>,
    pub bytes: usize,
    /// Through each of the nodes.
    pub per_second: u64,
    /// In milliseconds of the simulation.
    pub during: Range<u64>,
}

/// One post that has ended.
#[derive(Clone, Debug)]
pub struct Post {
    /// The place of its load.
    pub load: usize,
    pub sent_ms: u64,
    pub ended_ms: u64,
    pub error: Option<ExecuteError<PostRejection>>,
}

#[derive(Default)]
pub struct Loads {
    loads: RefCell<Vec<Load>>,
    posts: RefCell<Vec<Post>>,
}

impl Loads {
    /// Returns the place of the load.
    pub fn add(&self, load: Load) -> usize {
        self.loads.borrow_mut().push(load);
        self.loads.borrow().len() - 1
    }

    /// Ends all loads.
    pub fn end(&self) {
        for load in self.loads.borrow_mut().iter_mut() {
            load.during = 0..0;
        }
    }

    pub fn posts(&self, load: usize) -> Vec<Post> {
        let posts = self.posts.borrow();
        posts.iter().filter(|it| it.load == load).cloned().collect()
    }
}

/// Sends this node's part of all loads until the node ends.
pub async fn run(common: Rc<Common>, node: Node) {
    for tick in 0.. {
        clients::pause(TICK_MS).await;
        let loads = common.loads.loads.borrow().clone();
        for (place, load) in loads.into_iter().enumerate() {
            if !load.during.contains(&now_ms()) || !load.nodes.contains(&node.id()) {
                continue;
            }
            let sent_by = |tick: u64| tick * TICK_MS * load.per_second / 1_000;
            for number in sent_by(tick)..sent_by(tick + 1) {
                let turn = usize::try_from(number).unwrap_or(0) % load.channels.len();
                let post = post(
                    Rc::clone(&common),
                    node.clone(),
                    place,
                    load.channels.start + turn,
                    load.bytes,
                );
                tokio::task::spawn_local(post);
            }
        }
    }
}

async fn post(common: Rc<Common>, node: Node, load: usize, channel: usize, bytes: usize) {
    let channel = common.channels.borrow()[channel].clone();
    let draft = Draft {
        body: MessageBody::parse("x".repeat(bytes), bytes).expect("it has the size of its limit"),
        ..clients::draft(None)
    };
    let sent_ms = now_ms();
    let error = clients::send(&common, &node, &channel, draft).await.err();
    common.loads.posts.borrow_mut().push(Post {
        load,
        sent_ms,
        ended_ms: now_ms(),
        error,
    });
}

fn now_ms() -> u64 {
    true_ms() - EPOCH_MS
}
