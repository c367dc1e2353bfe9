//! Counts the log entries, writes, fsyncs, frames and directory reads that a message costs each node. Messages are
//! sent one at a time, so nothing is batched.
//!
//! Background work, such as pings between nodes or an election on a stalled machine, only adds to the counts. So the
//! bounds must hold for all nodes in one of several runs.

use std::time::{Duration, Instant};

use accord_jepsen::{Api, ChannelRef, ClusterOptions, RaftOptions, wait_until};

use crate::support::{SOON, options, run, started};

/// Longer than a test, so that the channel never hibernates.
const NEVER_MS: u64 = 600_000;
/// The messages after which all replicas are open, connected and caught up.
const WARM_UP: u32 = 20;
/// The messages in a run, and the maximum number of runs.
const MESSAGES: u32 = 100;
pub const RUNS: usize = 10;

/// The leader has its own fsync, one write for the log and one for the rows, and a request to each follower. No socket
/// listens there, so the commit index goes with the next entry.
const LEADER_MAX: Counts = Counts {
    entries: 1.0,
    fsyncs: 1.0,
    batches: 2.0,
    frames_out: 2.0 + NOISE,
    directory_reads: f64::INFINITY,
};
/// A follower has at most the same writes, and a response.
const FOLLOWER_MAX: Counts = Counts {
    frames_out: 1.0 + NOISE,
    ..LEADER_MAX
};
/// A smaller difference per message is background work.
const NOISE: f64 = 0.5;
/// The shortest interval at which timers send a frame to a peer: pings, and the commit index after a pause. A slow
/// machine therefore has more frames per message.
const TIMER_INTERVAL: Duration = Duration::from_millis(25);

/// Totals since the node started, or averages per message.
#[derive(Debug, Clone, Copy)]
struct Counts {
    entries: f64,
    fsyncs: f64,
    batches: f64,
    frames_out: f64,
    directory_reads: f64,
}

/// The result of one run.
#[derive(Debug)]
pub struct Costs {
    /// The counts per message, with the leader's first.
    nodes: Vec<Counts>,
    took: Duration,
}

#[test]
fn one_message_at_a_time_costs_one_entry_and_one_fsync_on_each_node() {
    run(120, async {
        let cluster = started(awake()).await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let post = async |leader: &Api, count| {
            for _ in 0..count {
                leader.post(&channel, "ann", "counted").await.unwrap();
            }
        };
        let mut found = Vec::new();
        for _ in 0..RUNS {
            let costs = Costs::measure(&apis, &channel, &post).await;
            let timed = costs.took.div_duration_f64(TIMER_INTERVAL * MESSAGES);
            let mut maxima = [LEADER_MAX, FOLLOWER_MAX, FOLLOWER_MAX];
            for (max, peers) in maxima.iter_mut().zip([2.0, 1.0, 1.0]) {
                max.frames_out += peers * timed;
            }
            let mut nodes = costs.nodes.iter().zip(&maxima);
            if nodes.all(|(it, max)| it.within(max, 0.0)) {
                return;
            }
            found.push(costs);
        }
        panic!("a message costs more in each run: {found:#?}");
    });
}

/// Three nodes on which no channel hibernates.
pub fn awake() -> ClusterOptions {
    let raft = RaftOptions {
        idle_ms: Some(NEVER_MS),
        ..RaftOptions::default()
    };
    ClusterOptions { raft, ..options(3) }
}

impl Costs {
    /// Counts the costs of messages that `post` sends through the channel's leader.
    pub async fn measure(
        apis: &[Api],
        channel: &ChannelRef,
        mut post: impl AsyncFnMut(&Api, u32),
    ) -> Costs {
        post(&apis[0], WARM_UP).await;
        let leader = apis[0].leader_of(channel, SOON).await.unwrap();
        let mut apis = apis.to_vec();
        apis.sort_by_key(|api| api.node() != leader);
        let began = Instant::now();
        let before = settled_counts(&apis, channel).await;
        post(&apis[0], MESSAGES).await;
        let after = settled_counts(&apis, channel).await;
        let pairs = after.iter().zip(&before);
        Costs {
            nodes: pairs.map(|(now, before)| now.per_message(before)).collect(),
            took: began.elapsed(),
        }
    }

    /// Whether no node has more work per message than in `other`.
    pub fn are_at_most(&self, other: &Costs) -> bool {
        let mut nodes = self.nodes.iter().zip(&other.nodes);
        nodes.all(|(own, other)| own.within(other, NOISE))
    }

    /// Whether the leader reads the directory at most `count` times per message. A follower's reads are all background
    /// work, of which the leader has as much.
    pub fn have_reads_at_most(&self, count: u32) -> bool {
        let background = self.nodes[1]
            .directory_reads
            .min(self.nodes[2].directory_reads);
        self.nodes[0].directory_reads - background <= f64::from(count) + NOISE
    }
}

/// Returns each node's counts once it has applied all messages of the first node.
async fn settled_counts(apis: &[Api], channel: &ChannelRef) -> Vec<Counts> {
    let head = apis[0].channel_view(&channel.channel).await.unwrap().head;
    let mut counts = Vec::new();
    for api in apis {
        let caught_up = wait_until("a replica to catch up", SOON, || async {
            match api.channel_view(&channel.channel).await {
                Ok(view) if view.head >= head => Ok(()),
                Ok(view) => Err(format!("{view:?}")),
                Err(error) => Err(error.to_string()),
            }
        });
        caught_up.await.unwrap();
        counts.push(Counts::of(api).await);
    }
    counts
}

impl Counts {
    async fn of(api: &Api) -> Counts {
        let text = api.get("/metrics").await.unwrap().text();
        let count = |name| accord_jepsen::metric(&text, name).unwrap();
        Counts {
            entries: count("accord_storage_entries_total"),
            fsyncs: count("accord_storage_fsyncs_total"),
            batches: count("accord_storage_batches_total"),
            frames_out: count("accord_peer_frames_out_total"),
            directory_reads: count("accord_storage_directory_reads_total"),
        }
    }

    fn per_message(&self, before: &Counts) -> Counts {
        let per = |now: f64, before: f64| (now - before) / f64::from(MESSAGES);
        Counts {
            entries: per(self.entries, before.entries),
            fsyncs: per(self.fsyncs, before.fsyncs),
            batches: per(self.batches, before.batches),
            frames_out: per(self.frames_out, before.frames_out),
            directory_reads: per(self.directory_reads, before.directory_reads),
        }
    }

    fn within(&self, max: &Counts, margin: f64) -> bool {
        self.entries <= max.entries + margin
            && self.fsyncs <= max.fsyncs + margin
            && self.batches <= max.batches + margin
            && self.frames_out <= max.frames_out + margin
            && self.directory_reads <= max.directory_reads + margin
    }
}
