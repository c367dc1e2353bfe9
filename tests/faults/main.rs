//! The fault tests that every change has to pass: a few short episodes with fixed seeds.
//!
//! Each starts a cluster of its own, loads it, breaks it, heals it, and checks what clients saw
//! (jepsen-tests/README.md). An episode must not fail. One whose fault did not bite proves nothing about that fault, so
//! it is tried again under a few seeds before that counts as a failure. A fault that cannot be injected on this
//! machine is reported as skipped, which is a failure in CI.
//!
//! `ACCORD_BIN` tests another binary.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used, clippy::large_futures)]

mod clocks;
mod doze;
mod failed_store;
mod minority;
mod operator;
mod overload;
mod placement;
#[cfg(feature = "planted-bugs")]
mod planted;
mod recovery;
mod scenario;
mod slow_nodes;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use accord_jepsen::history::state::Kind;
use accord_jepsen::nemesis::FaultKind;
use accord_jepsen::run::Verdict;
use accord_jepsen::run::episode::{self, Episode};
use accord_jepsen::run::reshape::{NODES_AFTER_SCRIPT, Reshape};
use accord_jepsen::run::settings::{DOZE_MS, Nemesis, Settings};
use accord_jepsen::workload::Workload;
use accord_jepsen::world::NetworkKind;

/// Seeds that are tried until the faults bite.
const TRIES: u64 = 3;
/// Appends per second.
const RATE: f64 = 60.0;
/// So few that a channel is idle now and then.
const DOZING_RATE: f64 = 12.0;
/// Leaves the processors to the nodes, of which there are up to six.
const MEMBERSHIP_RATE: f64 = 30.0;
/// For episodes that run only the `changes` workload, which uses a quarter of it.
const CHANGES_RATE: f64 = 240.0;
/// For episodes that run only the state workloads. `churn` has its highest rate.
const STATE_RATE: f64 = 200.0;
/// For episodes that run only the `workers` workload, which then has its highest rate.
const WORKERS_RATE: f64 = 240.0;
/// For episodes that run only the `subscriptions` workload, which then has its highest rate.
const SUBSCRIPTIONS_RATE: f64 = 240.0;
/// A bound on one episode with all its waits.
const EPISODE_WITHIN: Duration = Duration::from_secs(240);

/// Runs the episodes of one process in turn, because `cargo test` would start one per core. Under cargo-nextest,
/// each test is a process of its own, and `.config/nextest.toml` limits how many run.
static TURN: Mutex<()> = Mutex::new(());

#[test]
fn nothing_is_broken_while_nothing_is() {
    survives(11, &[], NetworkKind::Plain, 10);
}

#[test]
fn killed_and_paused_nodes() {
    use FaultKind::{KillAll, KillLeader, Pause};
    survives(21, &[KillLeader, KillAll, Pause], NetworkKind::Plain, 20);
}

/// The episode of `make test`, which an unoptimised build can serve.
#[test]
fn killed_leaders_under_a_light_load() {
    use Workload::{Append, Retries, Sockets};
    let settings = Settings {
        workloads: vec![Append, Sockets, Retries],
        rate: 15.0,
        ..Settings::new(25)
    };
    survives_as(&settings, &[FaultKind::KillLeader], NetworkKind::Plain, 15);
}

#[test]
fn with_tls_and_tokens() {
    use FaultKind::{KillLeader, Pause};
    let settings = Settings {
        secure: true,
        rate: RATE,
        ..Settings::new(35)
    };
    survives_as(&settings, &[KillLeader, Pause], NetworkKind::Plain, 15);
}

#[test]
fn broken_links() {
    use FaultKind::{Loss, PartitionFlapping, PartitionLeader, PartitionOneWay};
    let kinds = [PartitionLeader, PartitionOneWay, PartitionFlapping, Loss];
    survives(31, &kinds, NetworkKind::Best, 25);
}

#[test]
fn broken_links_through_proxies() {
    use FaultKind::{PartitionLeader, PartitionOne};
    survives(41, &[PartitionLeader, PartitionOne], NetworkKind::Proxy, 15);
}

#[test]
fn power_lost() {
    use FaultKind::{Nats, PowerLoss, PowerLossAll, PowerLossMajority};
    let kinds = [PowerLoss, PowerLossMajority, PowerLossAll, Nats];
    survives(51, &kinds, NetworkKind::Best, 30);
}

/// Groups open and close all the time.
#[test]
fn channels_that_doze() {
    use FaultKind::{KillLeader, PartitionOne, Pause, PowerLossAll};
    let kinds = [KillLeader, Pause, PartitionOne, PowerLossAll];
    let settings = Settings {
        idle_ms: Some(DOZE_MS),
        // Not those that read all the time.
        workloads: vec![
            Workload::Append,
            Workload::Sockets,
            Workload::Streams,
            Workload::Retries,
            Workload::Changes,
        ],
        rate: DOZING_RATE,
        ..Settings::new(71)
    };
    let episode = survives_as(&settings, &kinds, NetworkKind::Best, 30);
    assert!(episode.slept > 0.0, "no channel dozed");
}

/// All groups close again and again, and are asked for while they do. Not while all nodes are down,
/// when nothing can be seen to close.
#[test]
fn channels_that_are_made_to_close() {
    use FaultKind::{KillLeader, Lull, PartitionOne, PauseLeader};
    let kinds = [Lull, KillLeader, PauseLeader, PartitionOne];
    survives(81, &kinds, NetworkKind::Best, 25);
}

/// Every command to an agent has one reply, though the agent's server lets half of the calls fail.
#[test]
fn commands_while_nodes_are_killed_and_paused() {
    use FaultKind::{Kill, KillLeader, PauseLeader};
    let settings = Settings {
        workloads: vec![Workload::Commands, Workload::Append, Workload::Streams],
        commands: 60,
        channels_asked: Some(12),
        rate: 20.0,
        ..Settings::new(91)
    };
    let kinds = [Kill, KillLeader, PauseLeader];
    survives_as(&settings, &kinds, NetworkKind::Plain, 20);
}

/// With five nodes, two of them have no replica of a channel and serve it through a feed.
#[test]
fn changes_through_nodes_without_a_replica() {
    use FaultKind::{Kill, PartitionOne};
    let settings = Settings {
        nodes: 5,
        workloads: vec![Workload::Changes],
        rate: CHANGES_RATE,
        ..Settings::new(101)
    };
    survives_as(&settings, &[Kill, PartitionOne], NetworkKind::Proxy, 12);
}

/// Two of the five nodes have no replica of a channel. The other episodes run these workloads without `tally`.
#[test]
fn state_and_a_serial_agent_on_five_nodes() {
    use FaultKind::{Kill, PartitionOne};
    use Kind::{Bank, Churn, Counter, Register, Tally};
    let settings = Settings {
        nodes: 5,
        workloads: [Register, Counter, Bank, Churn, Tally]
            .map(Workload::State)
            .to_vec(),
        channels_asked: Some(1),
        rate: STATE_RATE,
        ..Settings::new(151)
    };
    let episode = survives_as(&settings, &[Kill, PartitionOne], NetworkKind::Proxy, 12);
    let operations = &episode.report.figures.operations;
    for name in [
        "state_mismatch",
        "state_repeat",
        "state_replacing_snapshot",
        "state_tally",
    ] {
        assert!(operations[name].ok > 0, "{operations:?}");
    }
}

/// Each node measures only some of the server's channels, and learns the rest from its peers.
#[test]
fn a_full_server_on_five_nodes() {
    use FaultKind::{Kill, PartitionOne};
    let settings = Settings {
        nodes: 5,
        workloads: vec![Workload::Quota],
        channels_asked: Some(1),
        ..Settings::new(161)
    };
    let episode = survives_as(&settings, &[Kill, PartitionOne], NetworkKind::Proxy, 12);
    let operations = &episode.report.figures.operations;
    for name in ["quota_post", "quota_refuse_size"] {
        assert!(operations[name].ok > 0, "{operations:?}");
    }
}

/// Leases, checkpoints and streamed answers outlive their leaders and replicas, and no lease outlives a restore.
#[test]
fn workers_through_failovers_moves_and_restores() {
    use FaultKind::{Kill, PartitionOne, ReplaceNode};
    let settings = Settings {
        backups: true,
        workloads: vec![Workload::Workers],
        channels_asked: Some(1),
        rate: WORKERS_RATE,
        ..Settings::new(181)
    };
    let kinds = [ReplaceNode, Kill, PartitionOne];
    let episode = survives_as(&settings, &kinds, NetworkKind::Proxy, 15);
    let operations = &episode.report.figures.operations;
    for name in [
        "workers_complete",
        "workers_claim_with_checkpoint",
        "workers_refuse_lease",
    ] {
        assert!(operations[name].ok > 0, "{operations:?}");
    }
    let mut restored = episode.history.restores.iter().flat_map(|it| &it.result);
    assert!(restored.any(|contents| contents.old_lease.is_some()));
}

/// Channels hibernate with a backlog, lose their leaders, and move. Two of the five nodes have no replica of a channel.
#[test]
fn subscriptions_through_failovers_moves_and_hibernation() {
    use FaultKind::{Kill, PartitionOne, ReplaceNode};
    let settings = Settings {
        nodes: 5,
        idle_ms: Some(DOZE_MS),
        workloads: vec![Workload::Subscriptions],
        channels_asked: Some(1),
        rate: SUBSCRIPTIONS_RATE,
        ..Settings::new(191)
    };
    let kinds = [ReplaceNode, Kill, PartitionOne];
    let episode = survives_as(&settings, &kinds, NetworkKind::Proxy, 12);
    assert!(episode.slept > 0.0, "no channel hibernated");
    let operations = &episode.report.figures.operations;
    for name in ["repeat", "change", "channel_created"] {
        let name = format!("subscriptions_{name}");
        assert!(operations.contains_key(&name), "{operations:?}");
    }
}

/// A node is cut off for longer than it may serve private channels, while members are removed.
#[test]
fn private_channels_on_a_partitioned_node() {
    let settings = Settings {
        secure: true,
        workloads: vec![Workload::Members],
        channels_asked: Some(1),
        // The partition of this seed lasts 17 s.
        ..Settings::new(149)
    };
    let episode = survives_as(
        &settings,
        &[FaultKind::PartitionOne],
        NetworkKind::Proxy,
        20,
    );
    let operations = &episode.report.figures.operations;
    assert!(
        operations.contains_key("members_refuse_former"),
        "{operations:?}"
    );
    for name in ["socket_mark", "visit", "block"] {
        assert!(
            operations[&format!("members_{name}")].ok > 0,
            "{operations:?}"
        );
    }
}

/// The deletions outlast their leaders and replicas, while a subscription mirrors the channels.
#[test]
fn users_are_deleted_through_failovers_and_moves() {
    use FaultKind::{Kill, PartitionOne, ReplaceNode};
    let settings = Settings {
        nodes: 5,
        idle_ms: Some(DOZE_MS),
        workloads: vec![Workload::Deletions, Workload::Subscriptions],
        channels_asked: Some(1),
        rate: MEMBERSHIP_RATE,
        ..Settings::new(201)
    };
    let kinds = [ReplaceNode, Kill, PartitionOne];
    survives_as(&settings, &kinds, NetworkKind::Proxy, 12);
}

#[test]
fn disks_and_clocks() {
    use FaultKind::{ClockJump, ClockSkew, CorruptWal, FsyncError};
    let kinds = [CorruptWal, FsyncError, ClockJump, ClockSkew];
    survives(61, &kinds, NetworkKind::Plain, 30);
}

/// The script takes each of its steps once.
#[test]
fn an_unattended_cluster_heals_itself() {
    let settings = Settings {
        workloads: vec![Workload::Append, Workload::Stale, Workload::Streams],
        channels_asked: Some(4),
        rate: MEMBERSHIP_RATE,
        ..Settings::unattended(171)
    };
    survives_as(&settings, &[], NetworkKind::Plain, 0);
}

/// Nodes join and leave, and replicas return to nodes that they left.
#[test]
fn membership_changes_during_other_faults() {
    use FaultKind::{Drain, Kill, PartitionOne, PowerLoss, Rebalance, ReplaceNode};
    let settings = Settings {
        rate: MEMBERSHIP_RATE,
        ..Settings::new(111)
    };
    let kinds = [ReplaceNode, Rebalance, Drain, Kill, PowerLoss, PartitionOne];
    survives_as(&settings, &kinds, NetworkKind::Best, 14);
}

/// Retention, erasure and the replacement of a node run between the increments.
#[test]
fn backups_during_faults_restore_to_a_prefix() {
    use FaultKind::{Kill, PartitionOne, ReplaceNode};
    let settings = Settings {
        backups: true,
        workloads: vec![
            Workload::Append,
            Workload::Listing,
            Workload::Changes,
            Workload::State(Kind::Counter),
            Workload::State(Kind::Bank),
        ],
        channels_asked: Some(3),
        rate: MEMBERSHIP_RATE,
        ..Settings::new(131)
    };
    let kinds = [ReplaceNode, Kill, PartitionOne];
    let episode = survives_as(&settings, &kinds, NetworkKind::Proxy, 15);
    let figures = episode.report.figures.backups;
    assert!(figures.moves > 0, "{figures}");
    assert!(episode.report.figures.operations["state_bank"].ok > 0);
}

#[test]
fn a_cluster_grows_from_one_node_and_is_replaced() {
    let settings = Settings {
        nodes: 1,
        // Not `listing`, whose new channels would make each step longer than the one before.
        workloads: vec![
            Workload::Append,
            Workload::Sockets,
            Workload::Stale,
            Workload::Streams,
            Workload::Linearizable,
        ],
        channels_asked: Some(5),
        rate: MEMBERSHIP_RATE,
        reshape: Some(Reshape {
            old: None,
            grow_to: NODES_AFTER_SCRIPT,
            dwell: Duration::from_millis(200),
        }),
        ..Settings::new(121)
    };
    survives_as(&settings, &[], NetworkKind::Plain, 0);
}

fn survives(seed: u64, kinds: &[FaultKind], network: NetworkKind, seconds: u64) {
    let settings = Settings {
        rate: RATE,
        ..Settings::new(seed)
    };
    survives_as(&settings, kinds, network, seconds);
}

/// Runs an episode of these faults, as far as they can be injected here. Returns the one that passed.
fn survives_as(
    asked_for: &Settings,
    kinds: &[FaultKind],
    network: NetworkKind,
    seconds: u64,
) -> Episode {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut asked = kinds.to_vec();
    let mut reasons = Vec::new();
    for attempt in 0..TRIES {
        let settings = Settings {
            nemesis: Nemesis::These(asked.clone()),
            time: Duration::from_secs(seconds),
            network,
            out: std::env::temp_dir().join("accord-faults"),
            binary: binary(),
            seed: asked_for.seed + attempt,
            ..asked_for.clone()
        };
        let say = |line: &str| eprintln!("{line}");
        let running = Box::pin(episode::run(&settings, &say));
        let ended = runtime.block_on(async { tokio::time::timeout(EPISODE_WITHIN, running).await });
        let episode = match ended {
            Ok(Ok(episode)) => episode,
            Ok(Err(error)) => panic!("{error}\nagain: {}", settings.replay()),
            Err(_) => panic!(
                "no end within {EPISODE_WITHIN:?}\nagain: {}",
                settings.replay()
            ),
        };
        assert!(
            episode.verdict != Verdict::Failed,
            "kept in {:?}\nagain: {}\n{}",
            episode.kept,
            settings.replay(),
            violations(&episode)
        );
        for (kind, why) in &episode.cannot {
            accord_jepsen::skip(format!("{kind}: {why}"));
        }
        let impossible = |kind: &FaultKind| episode.cannot.iter().any(|(other, _)| other == kind);
        let had_impossible = asked.iter().any(impossible);
        asked.retain(|kind| !impossible(kind));
        let left: Vec<String> = episode
            .reasons
            .iter()
            .filter(|reason| !reason.contains("cannot be injected here"))
            .cloned()
            .collect();
        if left.is_empty() {
            assert!(
                episode.verdict == Verdict::Passed || had_impossible,
                "a verdict of unknown needs a reason"
            );
            return episode;
        }
        reasons = left;
    }
    panic!("proven nothing under {TRIES} seeds: {reasons:#?}");
}

/// One line for each anomaly and contract violation, because CI keeps only its log.
fn violations(episode: &Episode) -> String {
    let anomalies = episode.report.anomalies.iter().map(|anomaly| {
        let (from, to) = anomaly.at;
        let (from, to) = (Duration::from_nanos(from), Duration::from_nanos(to));
        format!("{from:.3?} to {to:.3?}: {anomaly}")
    });
    let lines = anomalies.chain(episode.oddities.first.iter().cloned());
    lines.collect::<Vec<_>>().join("\n")
}

fn binary() -> Option<PathBuf> {
    let built = option_env!("CARGO_BIN_EXE_accord").map(PathBuf::from);
    std::env::var_os("ACCORD_BIN").map(PathBuf::from).or(built)
}
