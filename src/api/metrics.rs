//! `/metrics` in the Prometheus text format.
//!
//! Names start with `accord_`, except for the standard `process_*` metrics. Values use base units, and every
//! label has bounded cardinality.

use std::fmt::Write as _;
use std::sync::Arc;

use accord_os::process::Usage;
use accord_raft::Metrics;
use accord_raft::PoolUsage;
use accord_raft::ProblemCode;
use accord_raft::Status;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header;
use axum::response::Response;

use crate::access::audit::REFUSAL_STATUSES;
use crate::agents::FailureKind;
use crate::agents::counters::AgentCounters;
use crate::agents::counters::SECONDS_BOUNDS;
use crate::ops::app::App;
use crate::telemetry::counters::Counter;
use crate::telemetry::logging;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn show(State(app): State<Arc<App>>) -> Response {
    let mut text = Text::default();
    write_client_metrics(&mut text, &app);
    write_access_metrics(&mut text, &app);
    write_reload_metrics(&mut text, &app);
    write_agent_metrics(&mut text, &app);
    write_subscription_metrics(&mut text, &app);
    let usage = Usage::read();
    write_process_metrics(&mut text, &usage);
    super::process_metrics::write(&mut text.0, &usage);
    write_store_metrics(&mut text, &app.node.metrics());
    let status = app.node.status();
    write_membership_metrics(&mut text, &status);
    write_health_metrics(&mut text, &app, &status);
    text.gauge(
        "backup_last_timestamp_seconds",
        "Unix time at which the newest finished backup began, or 0 if there is none.",
        app.node.backups().newest_ms.unwrap_or(0) as f64 / 1_000.0,
    );
    let mut response = Response::new(Body::from(text.0));
    let value = HeaderValue::from_static(CONTENT_TYPE);
    response.headers_mut().insert(header::CONTENT_TYPE, value);
    response
}

fn write_health_metrics(text: &mut Text, app: &App, status: &Status) {
    text.head(
        "build_info",
        "Always 1. The label has this node's version.",
        "gauge",
    );
    text.labelled("build_info", "version", env!("ACCORD_VERSION"), 1.0);
    text.head(
        "problems",
        "Problems that this node reports in /api/cluster, and their consequences, by code.",
        "gauge",
    );
    let problems = crate::ops::health::problems_and_effects(app, status);
    for code in ProblemCode::ALL {
        let count = problems.iter().filter(|it| it.code == *code).count();
        text.labelled("problems", "code", code.name(), count as f64);
    }
}

fn write_membership_metrics(text: &mut Text, status: &Status) {
    text.gauge(
        "moves_pending",
        "Estimated number of channels whose replicas have yet to move.",
        status.moves_pending as f64,
    );
    text.head(
        "dead_nodes",
        "Nodes that have been unreachable for cluster.replace_dead_after_ms, by the state of their replacement.",
        "gauge",
    );
    for name in ["blocked", "moving", "done"] {
        let all = status
            .nodes
            .iter()
            .filter_map(|node| node.replacement.as_ref());
        let count = all
            .filter(|it| super::cluster::replacement_name(it) == name)
            .count();
        text.labelled("dead_nodes", "replacement", name, count as f64);
    }
}

fn write_client_metrics(text: &mut Text, app: &App) {
    let counters = &app.counters;
    let ready = f64::from(u8::from(app.ready().is_ok()));
    text.gauge(
        "ready",
        "Whether this node is ready to serve requests.",
        ready,
    );
    text.head(
        "http_requests_total",
        "HTTP responses by status class.",
        "counter",
    );
    for (index, counter) in counters.http_responses.iter().enumerate() {
        let class = format!("{}xx", index + 1);
        text.labelled("http_requests_total", "class", &class, counter.get() as f64);
    }
    text.head(
        "http_rejected_total",
        "Connections closed without a valid request, by reason.",
        "counter",
    );
    for (reason, counter) in [
        ("malformed", &counters.http_rejected_malformed),
        ("slow", &counters.http_rejected_slow),
        ("incomplete", &counters.http_rejected_incomplete),
        ("tls", &counters.http_rejected_tls),
        ("address", &counters.http_rejected_address),
    ] {
        text.labelled(
            "http_rejected_total",
            "reason",
            reason,
            counter.get() as f64,
        );
    }
    let open = app.open.count() as f64;
    text.gauge(
        "connections",
        "Open client connections, including WebSockets.",
        open,
    );
    let taken = app.sockets.taken() as f64;
    text.gauge("sockets", "Open WebSockets.", taken);
    let (commands, responses) = (app.node.commands(), app.node.responses().usage());
    text.gauge(
        "memory_budget_bytes",
        "Memory limit for unacknowledged messages and unread responses.",
        (commands.bytes_max() + responses.capacity) as f64,
    );
    text.gauge(
        "memory_in_flight_bytes",
        "Memory used by unacknowledged messages and unread responses.",
        (commands.taken() + responses.taken) as f64,
    );
    write_pool_metrics(text, app);
    let (channels, subscribers) = app.hub.size();
    text.gauge(
        "tails",
        "Channels with subscribers on this node.",
        channels as f64,
    );
    text.gauge(
        "subscribers",
        "Subscriptions: one per connection and channel.",
        subscribers as f64,
    );
    for (name, help, counter) in [
        (
            "sockets_opened_total",
            "WebSockets opened.",
            &counters.sockets_opened,
        ),
        (
            "sockets_refused_total",
            "WebSockets refused because there were too many.",
            &counters.sockets_refused,
        ),
        (
            "slow_readers_total",
            "Sockets closed because their client did not read.",
            &counters.slow_readers,
        ),
        (
            "silent_sockets_total",
            "Sockets closed because their client did not answer pings.",
            &counters.silent_sockets,
        ),
        (
            "messages_in_total",
            "Messages submitted by clients.",
            &counters.messages_in,
        ),
        (
            "messages_out_total",
            "Message frames written to sockets.",
            &counters.messages_out,
        ),
        (
            "acks_total",
            "Acknowledgements written to sockets.",
            &counters.acks,
        ),
        (
            "errors_total",
            "Error frames written to sockets.",
            &counters.errors,
        ),
        (
            "catch_up_pages_total",
            "Pages of history read for sockets that were behind.",
            &counters.catch_up_pages,
        ),
        (
            "transactions_total",
            "Transactions that clients submitted.",
            &counters.transactions,
        ),
        (
            "signals_total",
            "Signals that clients sent.",
            &counters.signals,
        ),
        (
            "marks_in_total",
            "Read marks that sockets sent.",
            &counters.marks_in,
        ),
        (
            "marks_committed_total",
            "Read marks of sockets that were committed, after merging.",
            &counters.marks_committed,
        ),
        (
            "mark_commands_total",
            "Commands that committed the read marks of sockets.",
            &counters.mark_commands,
        ),
        (
            "ephemeral_dropped_total",
            "Typing events and signals dropped because a client sent too many.",
            &counters.ephemeral_dropped,
        ),
    ] {
        text.counter(name, help, counter.get() as f64);
    }
}

fn write_access_metrics(text: &mut Text, app: &App) {
    let access = &app.access;
    text.head(
        "refused_total",
        "Requests, frames and sockets rejected by access checks or rate limits.",
        "counter",
    );
    for (status, counter) in REFUSAL_STATUSES.iter().zip(&access.audit.refused) {
        text.labelled(
            "refused_total",
            "status",
            &status.to_string(),
            counter.get() as f64,
        );
    }
    text.counter(
        "audit_lines_lost_total",
        "Audit log lines dropped because of too many rejections or a write error.",
        access.audit.lost() as f64,
    );
    text.counter(
        "jwks_failures_total",
        "Failed fetches of the identity provider's keys.",
        access.keyring.failures.get() as f64,
    );
    text.head(
        "tls_expires_seconds",
        "Time until the current certificate expires.",
        "gauge",
    );
    for port in app.tls.ports() {
        text.labelled(
            "tls_expires_seconds",
            "port",
            port.name,
            port.seconds_left() as f64,
        );
    }
    text.head(
        "tls_reload_failing",
        "Whether a port's TLS files have changed and failed to load.",
        "gauge",
    );
    for port in app.tls.ports() {
        text.labelled(
            "tls_reload_failing",
            "port",
            port.name,
            port.is_failing().into(),
        );
    }
}

fn write_reload_metrics(text: &mut Text, app: &App) {
    let reloads = accord_raft::lock(&app.reloads);
    text.counter(
        "config_reloads_total",
        "Reloads of the configuration on SIGHUP, including failed ones.",
        reloads.count as f64,
    );
    text.gauge(
        "config_reload_failing",
        "Whether the latest reload found an invalid file, and changed nothing.",
        reloads.failure.is_some().into(),
    );
    text.gauge(
        "config_restart_keys",
        "Changed keys of the reloaded configuration that apply only after a restart.",
        reloads.restart_keys.len() as f64,
    );
}

fn write_subscription_metrics(text: &mut Text, app: &App) {
    const BEHIND: &str = "subscription_channels_behind";
    const OLDEST: &str = "subscription_oldest_pending_seconds";
    let (stats, now_ms) = (app.node.subscription_stats(), app.node.now_ms());
    let help = "Batches that this node has handed to workers and endpoints.";
    text.counter("subscription_batches_total", help, stats.batches as f64);
    let help = "Batches whose leases expired, or that were given back.";
    text.counter(
        "subscription_batches_failed_total",
        help,
        stats.failed_batches as f64,
    );
    for (name, help) in [
        (BEHIND, "Channels in which this node has events to deliver."),
        (
            OLDEST,
            "The age of the oldest event that this node has to deliver.",
        ),
    ] {
        text.head(name, help, "gauge");
        for (subscription, lag) in &stats.behind {
            let server = subscription
                .server
                .map(|id| uuid::Uuid::from_bytes(id).to_string());
            let labels = [
                ("server", server.as_deref().unwrap_or("")),
                ("subscription", &subscription.name),
            ];
            let value = match name {
                BEHIND => lag.channels as f64,
                _ => now_ms.saturating_sub(lag.since_ms.unwrap_or(now_ms)) as f64 / 1e3,
            };
            text.labels(name, &labels, value);
        }
    }
}

fn write_agent_metrics(text: &mut Text, app: &App) {
    let load = app.executor.load();
    text.gauge(
        "agent_jobs_waiting",
        "Due jobs that wait for a slot on this node.",
        load.waiting as f64,
    );
    text.gauge(
        "agent_jobs_unclaimed",
        "Jobs that wait for a worker.",
        app.node.unclaimed_jobs() as f64,
    );
    let agents = &app.agents.all;
    for (name, help, counts) in [
        ("agent_running", "Attempts in progress.", load.running),
        (
            "agent_jobs_away",
            "Jobs that wait because the agent cannot be reached.",
            load.away,
        ),
    ] {
        text.head(name, help, "gauge");
        for (agent, count) in agents.iter().zip(counts) {
            text.labelled(name, "agent", &agent.config.name, count as f64);
        }
    }
    type Count = fn(&AgentCounters) -> &Counter;
    let counts: [(&str, &str, Count); 4] = [
        ("agent_attempts_total", "Attempts started.", |c| &c.attempts),
        (
            "agent_replies_total",
            "Attempts that ended with a reply in the channel.",
            |c| &c.replies,
        ),
        (
            "agent_given_up_total",
            "Jobs that failed permanently.",
            |c| &c.given_up,
        ),
        (
            "agent_stopped_total",
            "Attempts stopped by cancellation or loss of channel leadership.",
            |c| &c.stopped,
        ),
    ];
    for (name, help, count) in counts {
        text.head(name, help, "counter");
        for agent in agents {
            let value = count(&agent.counters).get() as f64;
            text.labelled(name, "agent", &agent.config.name, value);
        }
    }
    text.head(
        "agent_failures_total",
        "Failed attempts by kind of failure.",
        "counter",
    );
    for agent in agents {
        let name = &agent.config.name;
        for (kind, counter) in FailureKind::NAMES.iter().zip(&agent.counters.failures) {
            let labels = [("agent", name.as_str()), ("kind", kind)];
            text.labels("agent_failures_total", &labels, counter.get() as f64);
        }
    }
    text.head("agent_seconds", "Duration of attempts.", "histogram");
    for agent in agents {
        agent_seconds(text, &agent.config.name, &agent.counters);
    }
}

fn write_pool_metrics(text: &mut Text, app: &App) {
    let pools: Vec<_> = app.node.pools().chain(app.pools.usage()).collect();
    let mut write = |name, help, kind, value: fn(&PoolUsage) -> f64| {
        text.head(name, help, kind);
        for (pool, usage) in &pools {
            text.labelled(name, "pool", pool, value(usage));
        }
    };
    let help =
        "Size of a pool that servers share: bytes for responses and uploads, otherwise a count.";
    write("pool_capacity", help, "gauge", |it| it.capacity as f64);
    let help = "Part of a pool that is in use.";
    write("pool_used", help, "gauge", |it| it.taken as f64);
    let help = "Requests that wait for a pool.";
    write("pool_waiting", help, "gauge", |it| it.waiting as f64);
    let help = "Requests refused because their share of a pool was used up.";
    write("pool_refusals_total", help, "counter", |it| {
        it.refusals as f64
    });
}

fn agent_seconds(text: &mut Text, agent: &str, counters: &AgentCounters) {
    let mut count = 0;
    let bounds = SECONDS_BOUNDS.iter().map(f64::to_string);
    let bounds = bounds.chain(["+Inf".to_owned()]);
    for (bound, counter) in bounds.zip(&counters.seconds) {
        count += counter.get();
        let labels = [("agent", agent), ("le", &bound)];
        text.labels("agent_seconds_bucket", &labels, count as f64);
    }
    let sum = counters.micros_sum.get() as f64 / 1e6;
    text.labelled("agent_seconds_sum", "agent", agent, sum);
    text.labelled("agent_seconds_count", "agent", agent, count as f64);
}

fn write_process_metrics(text: &mut Text, usage: &Usage) {
    let gauge = |text: &mut Text, name, help, value: Option<u64>| {
        if let Some(value) = value {
            text.gauge(name, help, value as f64);
        }
    };
    gauge(
        text,
        "process_resident_bytes",
        "Resident memory size.",
        usage.resident_bytes,
    );
    gauge(
        text,
        "process_open_fds",
        "Open files and sockets.",
        usage.open_fds,
    );
    gauge(
        text,
        "process_max_fds",
        "Limit on open files and sockets.",
        usage.max_fds,
    );
    if let Some(seconds) = usage.cpu_seconds {
        text.counter("process_cpu_seconds_total", "CPU time used.", seconds);
    }
    text.counter(
        "log_lines_lost_total",
        "Lines of this node's log that could not be written.",
        logging::lines_lost() as f64,
    );
}

fn write_store_metrics(text: &mut Text, metrics: &Metrics) {
    for (name, help, is_counter, value) in &metrics.values {
        if *is_counter {
            text.counter(name, help, *value);
        } else {
            text.gauge(name, help, *value);
        }
    }
    for (name, help, values) in &metrics.by_node {
        text.head(name, help, "gauge");
        for (node, value) in values {
            text.labelled(name, "node", &node.to_string(), *value);
        }
    }
    text.head(
        "peer_refused_total",
        "Rejected peer connections, by reason.",
        "counter",
    );
    for (reason, count) in &metrics.peer_refused {
        text.labelled("peer_refused_total", "reason", reason, *count as f64);
    }
    text.head(
        "controller_steps_total",
        "Steps of each background task.",
        "counter",
    );
    for it in &metrics.controllers {
        text.labelled(
            "controller_steps_total",
            "controller",
            it.name,
            it.steps as f64,
        );
    }
    text.head(
        "controller_failures_total",
        "Steps that failed, and were retried.",
        "counter",
    );
    for it in &metrics.controllers {
        text.labelled(
            "controller_failures_total",
            "controller",
            it.name,
            it.failures as f64,
        );
    }
    text.head(
        "clock_offset_seconds",
        "Offset of a node's clock from the cluster's median, as measured by this node. Positive means ahead.",
        "gauge",
    );
    for (node, ahead) in &metrics.clock_offsets {
        text.labelled("clock_offset_seconds", "node", &node.to_string(), *ahead);
    }
    let (buckets, sum) = &metrics.fsync_seconds;
    text.head(
        "fsync_seconds",
        "Duration of a write and its fsync.",
        "histogram",
    );
    for (bound, count) in buckets.iter().filter(|(bound, _)| bound.is_finite()) {
        text.labelled(
            "fsync_seconds_bucket",
            "le",
            &bound.to_string(),
            *count as f64,
        );
    }
    let count = buckets.last().map_or(0, |(_, count)| *count) as f64;
    text.labelled("fsync_seconds_bucket", "le", "+Inf", count);
    text.sample("fsync_seconds_sum", *sum);
    text.sample("fsync_seconds_count", count);
}

/// A writer for the Prometheus text format. Its methods add the `accord_` prefix to names.
#[derive(Debug, Default)]
struct Text(String);

impl Text {
    fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.head(name, help, "counter");
        self.sample(name, value);
    }

    fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.head(name, help, "gauge");
        self.sample(name, value);
    }

    fn head(&mut self, name: &str, help: &str, kind: &str) {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        self.line(format_args!("# HELP accord_{name} {help}"));
        self.line(format_args!("# TYPE accord_{name} {kind}"));
    }

    fn sample(&mut self, name: &str, value: f64) {
        self.line(format_args!("accord_{name} {value}"));
    }

    fn labelled(&mut self, name: &str, label: &str, of: &str, value: f64) {
        self.labels(name, &[(label, of)], value);
    }

    /// Writes a sample with labels. Label values are constants, ids or validated names, so they need
    /// no escaping.
    fn labels(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        let labels = labels.iter().map(|(label, of)| format!("{label}=\"{of}\""));
        let labels: Vec<String> = labels.collect();
        self.line(format_args!(
            "accord_{name}{{{}}} {value}",
            labels.join(",")
        ));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.0, "{line}").expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let mut text = Text::default();
        write_store_metrics(
            &mut text,
            &Metrics {
                values: vec![
                    ("elections_total", "Elections.", true, 2.0),
                    ("groups", "Open groups.", false, 0.5),
                ],
                by_node: vec![("peer_up", "Up.", vec![(2, 1.0), (3, 0.0)])],
                peer_refused: vec![("cluster", 3)],
                controllers: vec![accord_raft::ControllerStats {
                    name: "bans",
                    steps: 9,
                    failures: 1,
                }],
                clock_offsets: vec![(1, 0.0), (2, -0.25)],
                fsync_seconds: (vec![(0.001, 4), (0.01, 5), (f64::INFINITY, 6)], 0.25),
            },
        );
        let expected = "\
# HELP accord_elections_total Elections.
# TYPE accord_elections_total counter
accord_elections_total 2
# HELP accord_groups Open groups.
# TYPE accord_groups gauge
accord_groups 0.5
# HELP accord_peer_up Up.
# TYPE accord_peer_up gauge
accord_peer_up{node=\"2\"} 1
accord_peer_up{node=\"3\"} 0
# HELP accord_peer_refused_total Rejected peer connections, by reason.
# TYPE accord_peer_refused_total counter
accord_peer_refused_total{reason=\"cluster\"} 3
# HELP accord_controller_steps_total Steps of each background task.
# TYPE accord_controller_steps_total counter
accord_controller_steps_total{controller=\"bans\"} 9
# HELP accord_controller_failures_total Steps that failed, and were retried.
# TYPE accord_controller_failures_total counter
accord_controller_failures_total{controller=\"bans\"} 1
# HELP accord_clock_offset_seconds Offset of a node's clock from the cluster's median, as measured by this node. Positive means ahead.
# TYPE accord_clock_offset_seconds gauge
accord_clock_offset_seconds{node=\"1\"} 0
accord_clock_offset_seconds{node=\"2\"} -0.25
# HELP accord_fsync_seconds Duration of a write and its fsync.
# TYPE accord_fsync_seconds histogram
accord_fsync_seconds_bucket{le=\"0.001\"} 4
accord_fsync_seconds_bucket{le=\"0.01\"} 5
accord_fsync_seconds_bucket{le=\"+Inf\"} 6
accord_fsync_seconds_sum 0.25
accord_fsync_seconds_count 6
";
        assert_eq!(text.0, expected);
    }

    #[test]
    fn times_of_agents_are_cumulative() {
        let counters = AgentCounters::default();
        counters.record_duration(std::time::Duration::from_millis(200));
        counters.record_duration(std::time::Duration::from_secs(100));
        let mut text = Text::default();
        agent_seconds(&mut text, "ask", &counters);
        for line in [
            "accord_agent_seconds_bucket{agent=\"ask\",le=\"0.1\"} 0\n",
            "accord_agent_seconds_bucket{agent=\"ask\",le=\"0.25\"} 1\n",
            "accord_agent_seconds_bucket{agent=\"ask\",le=\"60\"} 1\n",
            "accord_agent_seconds_bucket{agent=\"ask\",le=\"+Inf\"} 2\n",
            "accord_agent_seconds_sum{agent=\"ask\"} 100.2\n",
            "accord_agent_seconds_count{agent=\"ask\"} 2\n",
        ] {
            assert!(text.0.contains(line), "no {line} in {}", text.0);
        }
    }
}
