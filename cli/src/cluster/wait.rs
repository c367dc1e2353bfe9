//! `--wait`: polls the nodes until a change is complete, and reports its progress.
//!
//! Every poll asks all nodes and uses the newest view, so that a dead, removed or partitioned node neither ends the
//! wait nor prolongs it. A view that is older than an earlier one is ignored.

use std::collections::BTreeMap;
use std::time::Duration;
use std::time::Instant;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::goal::Goal;
use super::goal::Verdict;
use super::moves::Moves;
use super::pace::Pace;
use super::view::View;
use crate::error::Error;
use crate::http::Node;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::note;
use crate::progress::StatusLine;
use accord_common::config::NODES_MAX;

/// The interval grows with the time waited, so that a short change ends promptly and a long one logs few lines.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The time for which a frozen node can delay a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of reasons shown for stuck moves. `accord cluster moves` lists all.
const OBSTACLES_MAX: usize = 5;

pub struct Watch<'a> {
    nodes: &'a Nodes,
    cluster: String,
    /// The members that `--urls` does not name, by address.
    others: BTreeMap<String, Node>,
    /// The highest index of the directory in any view so far.
    applied: u64,
    /// The reasons for stuck moves in the previous poll.
    obstacles: Vec<String>,
}

/// Waits for the goal, if there is a watch.
pub async fn finish(watch: Option<Watch<'_>>, goal: Goal) -> Result<(), Error> {
    match watch {
        Some(watch) => watch.until(goal).await,
        None => Ok(()),
    }
}

impl<'a> Watch<'a> {
    /// Ignores the views from before a change, given the directory's index in the response to it.
    pub fn after(mut self, applied: u64) -> Watch<'a> {
        self.applied = self.applied.max(applied);
        self
    }

    /// Finds the cluster's nodes, if the user asked to wait.
    pub async fn begin_if(waits: bool, nodes: &'a Nodes) -> Result<Option<Watch<'a>>, Error> {
        if !waits {
            return Ok(None);
        }
        let view: View = nodes.fetch(&View::request()).await?.into_body();
        let mut watch = Watch {
            nodes,
            cluster: view.cluster.clone(),
            others: BTreeMap::new(),
            applied: view.directory.applied,
            obstacles: Vec::new(),
        };
        watch.learn_addresses(&view);
        Ok(Some(watch))
    }

    async fn until(mut self, goal: Goal) -> Result<(), Error> {
        let (mut line, mut pace) = (StatusLine::new(), Pace::default());
        let began = Instant::now();
        let mut informed = began;
        loop {
            let (views, moves) = self.poll(goal.has_moves()).await?;
            let judged = views.first().map(|it| (it, goal.judge(it, &views)));
            let lacking = match judged {
                Some((_, Verdict::Reached(text))) => {
                    note(&text);
                    return Ok(());
                }
                Some((_, Verdict::Overtaken(text))) => return Err(Error::Overtaken(text)),
                Some((newest, Verdict::Pending(text))) => {
                    informed = Instant::now();
                    let pending = newest.moves_pending.filter(|_| goal.has_moves());
                    let left = pending.and_then(|count| pace.record(began.elapsed(), count));
                    self.report_obstacles(moves.as_ref());
                    line.show(text, left);
                    None
                }
                Some((_, Verdict::Needs(id))) => Some(format!("node {id}")),
                None => Some("the cluster".to_owned()),
            };
            if let Some(lacking) = lacking {
                if informed.elapsed() > self.nodes.timeout() {
                    return Err(Error::Unavailable(format!(
                        "no response from {lacking} within --timeout. The change continues. To follow it, name \
                         all nodes in --urls"
                    )));
                }
                line.show(format!("no response from {lacking}"), None);
            }
            let interval = (began.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
            accord_raft::pause(interval).await;
        }
    }

    /// Returns the views with the newest first, or none if all are outdated. The moves come from the newest.
    async fn poll(&mut self, with_moves: bool) -> Result<(Vec<View>, Option<Moves>), Error> {
        let (given, request) = (self.nodes.all(), View::request());
        let asked: Vec<_> = given.iter().chain(self.others.values()).collect();
        let responses = join_all(asked.iter().map(|node| fetch::<View>(node, &request))).await;
        let (mut views, mut denial) = (Vec::new(), None);
        for (node, response) in asked.into_iter().zip(responses) {
            match response {
                Ok(view) if view.cluster == self.cluster => views.push((node, view)),
                Err(error) if matches!(error.status(), Some(401 | 403)) => denial = Some(error),
                Ok(_) | Err(_) => {}
            }
        }
        views.sort_by_key(|(_, view)| std::cmp::Reverse(view.directory.applied));
        let is_current = |(_, view): &&(_, View)| view.directory.applied >= self.applied;
        let Some((source, _)) = views.first().filter(is_current) else {
            return denial.map_or(Ok((Vec::new(), None)), Err);
        };
        let moves = match with_moves {
            true => fetch(source, &Moves::request()).await.ok(),
            false => None,
        };
        let views: Vec<_> = views.into_iter().map(|(_, view)| view).collect();
        self.applied = views[0].directory.applied;
        self.learn_addresses(&views[0]);
        Ok((views, moves))
    }

    /// Makes `others` the members that have joined. The address of a joining node may be mistyped.
    fn learn_addresses(&mut self, view: &View) {
        let joined = view.nodes.iter().filter(|member| !member.is("joining"));
        let addresses = joined.filter_map(|member| member.api.as_deref());
        let addresses: Vec<_> = addresses.take(NODES_MAX).collect();
        // Behind a proxy or a forwarded port, the members' addresses may belong to other programs.
        let is_direct = addresses.iter().any(|address| self.nodes.names(address));
        if !is_direct && self.others.is_empty() {
            return;
        }
        let mut known = std::mem::take(&mut self.others);
        for address in addresses.into_iter().filter(|it| !self.nodes.names(it)) {
            let node = known.remove(address);
            let node = node.or_else(|| self.nodes.current().anonymous_at(address));
            self.others.extend(node.map(|it| (address.to_owned(), it)));
        }
    }

    /// Prints each reason when it first appears.
    fn report_obstacles(&mut self, moves: Option<&Moves>) {
        let Some(moves) = moves else {
            return;
        };
        let before = std::mem::take(&mut self.obstacles);
        for (reason, channel) in moves.obstacles().into_iter().take(OBSTACLES_MAX) {
            if before.iter().all(|known| known != reason) {
                note(&match channel {
                    Some(name) => format!("the move of \"{name}\" is stuck: {reason}"),
                    None => format!("moves are waiting: {reason}"),
                });
            }
            self.obstacles.push(reason.to_owned());
        }
    }
}

async fn fetch<T: DeserializeOwned>(node: &Node, request: &Request) -> Result<T, Error> {
    Ok(timeout(POLL_TIMEOUT, node.fetch(request))
        .await??
        .into_body())
}
