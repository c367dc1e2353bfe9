//! The checks that an unattended episode adds to the usual ones. Each describes the violations that it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{LOOK_EVERY, repair_within};
use crate::client::api::Api;
use crate::client::wire::{ChannelView, ClusterView};
use crate::history::{History, OVERLAP, Operation, Outcome};
use crate::nemesis::flips::reported_files;
use crate::run::Say;
use crate::run::ending::{READY_WITHIN, logs, membership};
use crate::run::settings::Settings;
use crate::run::upgrade::Failure;
use crate::wait::{moment, wait_until};
use crate::workload::context::Context;
use crate::world::World;

const COPIES: usize = 3;
/// The log messages with which a pause for a repair begins and ends.
const PAUSE_BEGINS: &str = "restarting to repair damaged files";
const PAUSE_ENDS: &str = " INFO ready ";
/// Sorts after every timestamp.
const NEVER: &str = "never";

/// Checks that the quiet cluster has three verified copies of everything.
pub async fn check_ending(world: &World, context: &Context, settings: &Settings, say: Say<'_>) {
    let apis = world.cluster().apis(&world.cluster().ids());
    let checked = async {
        Box::pin(scrub(&apis, repair_within(settings))).await?;
        Box::pin(compare_copies(&apis, context, repair_within(settings))).await
    };
    match checked.await {
        Ok(channels) => say(&format!(
            "a scrub found nothing, and each of {channels} channels has {COPIES} equal copies"
        )),
        Err(error) => context.odd(format!("at the end: {error}")),
    }
}

pub(super) async fn scrub(apis: &[Api], within: Duration) -> Result<(), Failure> {
    let nodes: Vec<u64> = apis.iter().map(Api::node).collect();
    let before = apis[0].cluster().await?;
    apis[0].request_scrub().await?;
    let finished = wait_until("the requested scrub", within, || async {
        moment(LOOK_EVERY).await;
        let view = apis[0].cluster().await.map_err(|error| error.to_string())?;
        for node in &nodes {
            let scrub = view.scrub_of(*node)?;
            if scrub.pending || scrub.last == before.scrub_of(*node)?.last {
                return Err(format!("node {node} reports {scrub:?}"));
            }
        }
        Ok(view)
    });
    let after = Box::pin(finished).await?;
    Ok(found_nothing(&nodes, &before, &after)?)
}

fn found_nothing(nodes: &[u64], before: &ClusterView, after: &ClusterView) -> Result<(), String> {
    for node in nodes {
        let (old, new) = (before.scrub_of(*node)?, after.scrub_of(*node)?);
        let open = new.files_damaged + new.replicas_damaged + new.replicas_diverged;
        let has_repaired = (old.files_repaired, old.replicas_repaired)
            != (new.files_repaired, new.replicas_repaired);
        if open > 0 || has_repaired {
            return Err(format!(
                "the last scrub changed node {node} from {old:?} to {new:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the number of channels.
async fn compare_copies(
    apis: &[Api],
    context: &Context,
    within: Duration,
) -> Result<usize, Failure> {
    let placed = wait_until("correct placements", within, || {
        membership::check_placements(apis, COPIES as u64)
    });
    let count = Box::pin(placed).await?;
    for server in apis[0].servers().await? {
        for channel in apis[0].channels(&server.id).await? {
            let (_, views) = logs::views(context, &channel.id, READY_WITHIN).await;
            are_equal(&views).map_err(|why| format!("channel {}: {why}", channel.id))?;
        }
    }
    Ok(count)
}

fn are_equal(views: &BTreeMap<u64, ChannelView>) -> Result<(), String> {
    let states = views
        .values()
        .map(|it| (it.applied, &it.state_hash, &it.logical_hash));
    match views.len() == COPIES && states.collect::<BTreeSet<_>>().len() == 1 {
        true => Ok(()),
        false => Err(format!("there are not {COPIES} equal copies: {views:?}")),
    }
}

/// Finds responses with status 500. No request may fail on damage, unless faults may have hit all copies of a channel.
pub fn server_errors(history: &History) -> impl Iterator<Item = String> {
    let has_copy = |operation: &&Operation| {
        let mut rounds = history
            .faults
            .iter()
            .filter(|it| it.kind == OVERLAP && it.nodes.len() >= COPIES);
        !rounds
            .any(|it| Some(it.began) <= operation.returned && Some(operation.invoked) <= it.ended)
    };
    history
        .operations
        .iter()
        .filter(has_copy)
        .filter_map(|operation| match &operation.outcome {
            Outcome::Info {
                status: Some(500),
                why,
            } => Some(format!(
                "node {} answered operation {} with 500: {why}",
                operation.node, operation.id
            )),
            _ => None,
        })
}

/// Finds files that a node reported as damaged although no bit of them was flipped.
pub fn false_reports(logs: &[(u64, String)], flipped: &BTreeSet<(u64, String)>) -> Vec<String> {
    let mut reported = BTreeSet::new();
    for (node, log) in logs {
        reported.extend(reported_files(log).map(|file| (*node, file.to_owned())));
    }
    let intact = reported.difference(flipped);
    intact
        .map(|(node, file)| format!("node {node} reported the intact file {file} as damaged"))
        .collect()
}

/// Finds nodes that began a pause for a repair before another node was ready again.
///
/// All nodes read one clock, and their timestamps have a fixed width, so the texts sort by time.
pub fn overlapping_pauses(logs: &[(u64, String)]) -> Vec<String> {
    let mut all = Vec::new();
    for (node, log) in logs {
        all.extend(
            pauses(log)
                .into_iter()
                .map(|(from, until)| (from, until, *node)),
        );
    }
    all.sort_unstable();
    let overlapping = all.windows(2).filter(|pair| pair[1].0 < pair[0].1);
    overlapping
        .map(|pair| {
            let ((from, until, first), (at, _, second)) = (pair[0], pair[1]);
            format!(
                "node {second} paused at {at}, while node {first} paused from {from} until {until}"
            )
        })
        .collect()
}

fn pauses(log: &str) -> Vec<(&str, &str)> {
    let (mut pauses, mut began) = (Vec::new(), None);
    for line in log.lines() {
        let time = line.split(' ').next().unwrap_or_default();
        if line.contains(PAUSE_BEGINS) {
            began = began.or(Some(time));
        } else if line.contains(PAUSE_ENDS) {
            pauses.extend(began.take().map(|began| (began, time)));
        }
    }
    pauses.extend(began.map(|began| (began, NEVER)));
    pauses
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::history::Action;

    /// The log of a node that paused in these seconds.
    fn paused(node: u64, spans: &[(u32, Option<u32>)]) -> (u64, String) {
        let line = |second, text| format!("2026-12-29T07:42:{second:02}.000000Z  {text}\n");
        let mut log = line(0, "INFO ready url=u");
        for (from, until) in spans {
            log += &line(*from, "WARN restarting to repair damaged files");
            log += &line(*from, "INFO waiting reason=not ready yet");
            log.extend(until.map(|until| line(until, "INFO ready url=u")));
        }
        (node, log)
    }

    #[test]
    fn only_one_node_may_pause_at_a_time() {
        let first = paused(1, &[(2, Some(9)), (20, Some(22))]);
        let overlaps = |span| overlapping_pauses(&[first.clone(), paused(2, &[span])]).len();
        assert_eq!(overlaps((10, Some(19))), 0);
        assert_eq!(overlaps((23, None)), 0);
        for span in [(1, Some(3)), (4, Some(5)), (21, Some(30)), (10, None)] {
            assert_eq!(overlaps(span), 1, "{span:?}");
        }
    }

    #[test]
    fn a_report_needs_a_flip_in_that_file_of_that_node() {
        let logs = [(
            2,
            "T ERROR a table file is damaged file=000012.sst".to_owned(),
        )];
        let count =
            |node, file: &str| false_reports(&logs, &[(node, file.to_owned())].into()).len();
        assert_eq!(count(2, "000012.sst"), 0);
        assert_eq!((count(1, "000012.sst"), count(2, "000013.sst")), (1, 1));
    }

    #[test]
    fn a_server_error_is_a_violation_and_a_timeout_is_none() {
        let errors = |status| {
            let operation = Operation {
                id: 1,
                process: 1,
                node: 1,
                invoked: 0,
                returned: Some(1),
                action: Action::ListServers,
                outcome: crate::workload::outcome::info(status, "why"),
            };
            let history = History {
                operations: vec![operation],
                ..History::default()
            };
            server_errors(&history).count()
        };
        assert_eq!([Some(500), Some(503), None].map(errors), [1, 0, 0]);
    }

    fn cluster(scrub: Value) -> ClusterView {
        let view = json!({
            "cluster": "c", "node": 1,
            "nodes": [{"id": 1, "api": "a", "peer": "p", "up": true, "scrub": scrub}],
            "groups": {"open": 1, "leading": 1},
            "directory": {"term": 1, "applied": 1},
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn the_last_scrub_may_neither_find_nor_repair_anything() {
        let clean = json!({
            "pending": false, "last": null, "files_damaged": 0, "replicas_damaged": 0,
            "replicas_diverged": 0, "files_repaired": 4, "replicas_repaired": 4,
        });
        let check = |after| found_nothing(&[1], &cluster(clean.clone()), &cluster(after));
        assert_eq!(check(clean.clone()), Ok(()));
        assert!(check(Value::Null).is_err());
        for (count, _) in clean
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, it)| it.is_u64())
        {
            let mut after = clean.clone();
            after[count] = json!(5);
            assert!(check(after).is_err(), "{count}");
        }
    }

    #[test]
    fn two_copies_or_different_ones_are_too_few() {
        let copies = |states: &[(u64, &str)]| {
            let view = |(applied, hash): &(u64, &str)| {
                let view = json!({
                    "channel": "c", "group": 1, "replicas": [1, 2, 3], "term": 1, "head": 1,
                    "applied": applied, "state_hash": hash,
                });
                serde_json::from_value(view).unwrap()
            };
            are_equal(&(1..).zip(states.iter().map(view)).collect())
        };
        assert_eq!(copies(&[(7, "a"); 3]), Ok(()));
        assert!(copies(&[(7, "a"); 2]).is_err());
        assert!(copies(&[(7, "a"), (7, "b"), (7, "a")]).is_err());
        assert!(copies(&[(7, "a"), (6, "a"), (7, "a")]).is_err());
    }
}
