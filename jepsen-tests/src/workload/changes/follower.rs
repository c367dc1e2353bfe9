//! A client that reads a page and then receives every frame after it, over many connections to different nodes.
//!
//! It leaves at seeded times and stays away for a while, so most connections begin with a replay. It only records what
//! it receives: the checker applies the frames.

use std::future::pending;
use std::sync::Arc;

use serde::Deserialize;

use super::link::{Cursor, Link, violation};
use super::reader::{self, PAGE};
use super::requests::{Failure, Requests};
use super::{RETRY_PAUSE, Slot, Target, between_ms, enabled, lock, pause};
use crate::history::changes::{Change, Connection, Event, Frame, Pos, Query, Transport};
use crate::workload::context::{Context, NodeAddress};
use crate::workload::{Client, Phase, pause_over, run_done};

const TRANSPORTS: [Transport; 3] = [
    Transport::RichSocket,
    Transport::MultiplexedSocket,
    Transport::EventStream,
];
const STAY_MS: (u64, u64) = (300, 4_000);
const AWAY_MS: (u64, u64) = (100, 1_500);
/// After one connection in this many, the follower starts again with no messages.
const RELOAD_EVERY: u64 = 10;

pub(super) async fn run(mut client: Client, slot: Slot) {
    let context = Arc::clone(&client.context);
    if !enabled(&context).await {
        return;
    }
    let mut followed = None;
    while *context.phase.borrow() != Phase::Done {
        match context.changes.current(slot) {
            Some(target) if followed != Some(target.number) => {
                followed = Some(target.number);
                let mut follower = Follower {
                    client: &mut client,
                    target: &target,
                    cursor: None,
                };
                Box::pin(follower.follow()).await;
                lock(&target.cursors).remove(&client.name);
            }
            _ => pause(RETRY_PAUSE).await,
        }
    }
}

struct Follower<'a> {
    client: &'a mut Client,
    target: &'a Target,
    /// None if it must reload.
    cursor: Option<Cursor>,
}

impl Follower<'_> {
    /// Returns when the channel is deleted or the run is done.
    async fn follow(&mut self) {
        let context = Arc::clone(&self.client.context);
        let requests = Requests::new(&context);
        let mut phase = context.phase.clone();
        while *phase.borrow() != Phase::Done {
            let node = context.pick_node(&mut self.client.rng);
            let ended = match self.cursor {
                None => self.reload(&context, &requests, node).await,
                Some(_) => self.connect(&context, node).await,
            };
            match ended.as_ref().err().and_then(Failure::status) {
                Some(404) if self.target.is_doomed() => return,
                Some(_) => self.cursor = None,
                None => {}
            }
            let away = between_ms(AWAY_MS, &mut self.client.rng);
            let is_running = *phase.borrow() == Phase::Running;
            pause(if ended.is_ok() && is_running {
                away
            } else {
                RETRY_PAUSE
            })
            .await;
            pause_over(&mut phase).await;
        }
    }

    /// Starts from a page, which may be stale, or replays the channel from position 0.
    async fn reload(
        &mut self,
        context: &Context,
        requests: &Requests,
        node: NodeAddress,
    ) -> Result<(), Failure> {
        let user = self.client.name.clone();
        let page = match self.client.rng.below(3) {
            0 => None,
            draw => {
                let query = Query::Latest {
                    limit: PAGE,
                    is_stale: draw == 1,
                };
                Some(reader::read(context, requests, self.target, node, &user, query).await?)
            }
        };
        let era = page.as_ref().and_then(|page| page.era.clone());
        self.advance(
            page.as_ref().and_then(|page| page.pos).unwrap_or_default(),
            era,
        );
        context
            .recorder
            .change(self.target.entry(Event::Reload { user, page }));
        Ok(())
    }

    async fn connect(&mut self, context: &Context, node: NodeAddress) -> Result<(), Failure> {
        let via = TRANSPORTS[self.client.index as usize % TRANSPORTS.len()];
        let user = &self.client.name;
        let ended = match Link::open(
            context,
            self.target,
            (node, via),
            user,
            self.cursor.as_ref(),
        )
        .await
        {
            Ok(link) => self.listen(context, link).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = &ended
            && failure
                .status()
                .is_some_and(|status| !self.target.explains(status))
        {
            let path = self.target.channel.path();
            context.odd(format!(
                "node {}: {via:?} of {path} at {:?}: {failure:?}",
                node.id, self.cursor
            ));
        }
        ended
    }

    /// Records frames until the connection ends or the follower leaves. It stays once the load has ended.
    async fn listen(&mut self, context: &Context, mut link: Link) -> Result<(), Failure> {
        let stay = between_ms(STAY_MS, &mut self.client.rng);
        let leave = async {
            pause(stay).await;
            pause_over(&mut context.phase.clone()).await;
            if *context.phase.borrow() != Phase::Running {
                pending::<()>().await;
            }
        };
        let mut phase = context.phase.clone();
        let mut frames = Vec::new();
        let (ended, stayed_open) = tokio::select! {
            biased;
            () = run_done(&mut phase) => (Ok(()), true),
            failure = self.receive(context, &mut link, &mut frames) => (Err(failure), false),
            () = leave => (Ok(()), false),
        };
        if ended.is_ok() && self.client.rng.below(RELOAD_EVERY) == 0 {
            self.cursor = None;
        }
        let connection = Connection {
            user: self.client.name.clone(),
            node: link.node.id,
            via: link.via,
            era: link.era,
            head: link.head,
            frames,
            ended: context.clock.now(),
            stayed_open,
        };
        context
            .recorder
            .change(self.target.entry(Event::Connection(connection)));
        ended
    }

    async fn receive(
        &mut self,
        context: &Context,
        link: &mut Link,
        frames: &mut Vec<Frame>,
    ) -> Failure {
        loop {
            let raw = match link.next().await {
                Ok(raw) if matches!(raw["type"].as_str(), Some("presence" | "occupancy")) => {
                    continue;
                }
                Ok(raw) => raw,
                Err(failure) => return failure,
            };
            let (Ok(pos), Ok(change)) = (Pos::deserialize(&raw["pos"]), Change::deserialize(&raw))
            else {
                return violation(format!("unexpected frame {raw}"));
            };
            frames.push(Frame {
                at: context.clock.now(),
                pos,
                change,
            });
            self.advance(pos, Some(link.era.clone()));
        }
    }

    fn advance(&mut self, pos: Pos, era: Option<String>) {
        self.cursor = Some(Cursor {
            pos,
            era,
            state: None,
        });
        lock(&self.target.cursors).insert(self.client.name.clone(), pos);
    }
}
