//! Formats the results as Markdown tables. No I/O.

use std::collections::BTreeSet;

use super::figures::{Beside, Figures, Idle, NodeCost, Period, Storm, Subscribed};
use super::tally::{Operation, Summary};
use crate::bench::table::{align, number};

/// Beside a neighbor, an operation's p99 may grow by this factor, or up to the floor.
const P99_FACTOR_MAX: f64 = 3.0;
const P99_FLOOR_MS: f64 = 100.0;
const MIB: f64 = 1_048_576.0;

/// The heading of a row, and its value in one column.
type Measure<T> = (&'static str, fn(&T) -> f64);

const COMMUNITY: &[Measure<Period>] = &[
    ("messages", |it| it.seen.of(Operation::Post).count as f64),
    ("deliveries", |it| {
        it.seen.of(Operation::Delivery).count as f64
    }),
    ("frames received", |it| {
        it.seen.frames.values().sum::<u64>() as f64
    }),
    ("HTTP requests", |it| it.seen.requests as f64),
    ("CPU ms per message, all nodes", |it| {
        it.per_message(cpu_ms).sum()
    }),
    ("CPU ms per message, mean node", |it| mean(it, cpu_ms)),
    ("CPU ms per message, busiest node", |it| most(it, cpu_ms)),
    ("fsyncs per message, mean node", |it| {
        mean(it, |node| node.fsyncs)
    }),
    ("fsyncs per message, busiest node", |it| {
        most(it, |node| node.fsyncs)
    }),
    ("MiB of the largest node", |it| {
        it.nodes.iter().map(mib).fold(0.0, f64::max)
    }),
    ("post p99 ms", |it| it.seen.of(Operation::Post).p99_ms),
    ("delivery p99 ms", |it| {
        it.seen.of(Operation::Delivery).p99_ms
    }),
    ("slowest delivery ms", |it| {
        it.seen.of(Operation::Delivery).max_ms
    }),
    ("errors", |it| it.seen.error_count() as f64),
    ("lost subscriptions", |it| it.seen.lost_subscriptions as f64),
    ("cores of the nodes", |it| it.cpu_seconds() / it.seconds),
    ("cores of the generator", |it| {
        it.generator_cpu_seconds / it.seconds
    }),
    ("stolen %", |it| it.stolen_percent),
];

const NEWCOMERS: &[Measure<Period>] = &[
    ("newcomers", |it| {
        it.seen.of(Operation::Connect).count as f64
    }),
    ("connect p50 ms", |it| it.seen.of(Operation::Connect).p50_ms),
    ("connect p99 ms", |it| it.seen.of(Operation::Connect).p99_ms),
    ("start p50 ms", |it| it.seen.of(Operation::Start).p50_ms),
    ("start p99 ms", |it| it.seen.of(Operation::Start).p99_ms),
    ("errors", |it| it.seen.error_count() as f64),
    ("cores of the node", |it| {
        it.nodes[0].cpu_seconds / it.seconds
    }),
    ("MiB of the node", |it| mib(&it.nodes[0])),
];

const STORM: &[Measure<Storm>] = &[
    ("seconds", |it| it.period.seconds),
    ("start p50 ms", |it| {
        it.period.seen.of(Operation::Start).p50_ms
    }),
    ("frames", |it| it.frames(|_| true) as f64),
    ("presence frames", |it| {
        it.frames(|kind| kind.starts_with("presence") || kind == "occupancy") as f64
    }),
    ("MiB of frames", |it| {
        (it.period.seen.frame_bytes + it.afterwards.frame_bytes) as f64 / MIB
    }),
    ("errors", |it| it.period.seen.error_count() as f64),
    ("lost subscriptions", |it| {
        it.period.seen.lost_subscriptions as f64
    }),
    ("CPU seconds of the nodes", |it| it.period.cpu_seconds()),
    ("CPU seconds of the generator", |it| {
        it.period.generator_cpu_seconds
    }),
];

pub fn render(figures: &Figures) -> String {
    let mut sections = Vec::new();
    if let Some((first, others)) = figures.community.split_first() {
        sections.push(community(first, others, figures.base_community.as_ref()));
        sections.extend(
            figures
                .subscription
                .iter()
                .map(|run| subscription(first, run)),
        );
    }
    sections.extend(
        figures
            .visitors
            .iter()
            .map(|seen| operations_of("Visitors", seen)),
    );
    sections.extend(figures.neighbors.iter().map(neighbor));
    if !figures.neighbors.is_empty() {
        sections.push(overview(&figures.neighbors));
    }
    sections.extend(figures.idle.as_ref().map(idle));
    if let Some(own) = &figures.storm {
        sections.push(storm(own, figures.base_storm.as_ref()));
    }
    sections.join("\n")
}

/// Lists the latencies and errors of one group of users.
pub fn operations_of(name: &str, seen: &Summary) -> String {
    let heading = ["operation", "count", "p50 ms", "p99 ms", "max ms"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for (operation, times) in &seen.operations {
        let values = [times.count as f64, times.p50_ms, times.p99_ms, times.max_ms];
        rows.push(
            [operation.name()]
                .into_iter()
                .chain(values.map(cell))
                .collect(),
        );
    }
    format!("## {name}\n{}{}", align(&rows), errors("these users", seen))
}

fn community(first: &Period, others: &[Period], base: Option<&Period>) -> String {
    let name = |period: &Period| format!("{} nodes", period.nodes.len());
    let mut columns: Vec<_> = base
        .map(|base| ("base".to_owned(), base))
        .into_iter()
        .collect();
    columns.extend(
        std::iter::once(first)
            .chain(others)
            .map(|period| (name(period), period)),
    );
    let notes = columns
        .iter()
        .map(|(name, period)| errors(name, &period.seen));
    format!(
        "## Community\n{}{}",
        compare(COMMUNITY, &columns),
        notes.collect::<String>()
    )
}

fn subscription(before: &Period, run: &Subscribed) -> String {
    let columns = [
        ("before", before),
        ("subscribed", &run.beside),
        ("after", &run.after),
    ];
    let columns = columns.map(|(name, period)| (name.to_owned(), period));
    let cpu = |period: &Period| period.per_message(cpu_ms).sum::<f64>();
    let without = f64::midpoint(cpu(before), cpu(&run.after));
    format!(
        "## Subscription\n{}The subscription changed the CPU time per message by {:+.1} %. Its workers acknowledged {} \
         events, and ended {} ms behind.\n{}",
        compare(COMMUNITY, &columns),
        100.0 * (cpu(&run.beside) / without - 1.0),
        run.events,
        run.lag.oldest_pending_ms,
        errors("subscribed", &run.beside.seen),
    )
}

fn idle(idle: &Idle) -> String {
    let columns = [
        ("empty".to_owned(), &idle.empty),
        ("full".to_owned(), &idle.full),
    ];
    format!(
        "## Idle browsers\n{}{} browsers made {} HTTP requests, had {} errors and lost {} subscriptions.\n{}{}",
        compare(NEWCOMERS, &columns),
        idle.count,
        idle.browsers.requests,
        idle.browsers.error_count(),
        idle.browsers.lost_subscriptions,
        errors("the newcomers", &idle.full.seen),
        errors("the browsers", &idle.browsers),
    )
}

fn storm(own: &Storm, base: Option<&Storm>) -> String {
    let base = base.map(|base| ("base".to_owned(), base));
    let columns: Vec<_> = base
        .into_iter()
        .chain([("tested".to_owned(), own)])
        .collect();
    let notes = columns
        .iter()
        .map(|(name, storm)| errors(name, &storm.period.seen));
    format!(
        "## Reconnect storm\n{}{}",
        compare(STORM, &columns),
        notes.collect::<String>()
    )
}

fn neighbor(run: &Beside) -> String {
    let heading = [
        "operation",
        "count",
        "p99 ms before",
        "beside",
        "ratio",
        "max ms beside",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for operation in operations(run) {
        let (before, beside) = (run.before.of(operation), run.beside.of(operation));
        rows.push(vec![
            operation.name(),
            beside.count.to_string(),
            number(before.p99_ms),
            number(beside.p99_ms),
            cell(beside.p99_ms / before.p99_ms),
            number(beside.max_ms),
        ]);
    }
    let work = run.neighbor.operations.iter();
    let work = work.map(|(operation, times)| format!("{} {}", operation.name(), times.count));
    format!(
        "## Neighbor: {}\n{}The neighbor's {} users received {} MiB of frames, and completed: {}.\n{}{}{}",
        run.kind.name(),
        align(&rows),
        run.users,
        number(run.neighbor.frame_bytes as f64 / MIB),
        list(work),
        errors("the community before", &run.before),
        errors("the community beside", &run.beside),
        errors("the neighbor", &run.neighbor),
    )
}

fn overview(runs: &[Beside]) -> String {
    let slow = format!("p99 above {P99_FACTOR_MAX} times and {P99_FLOOR_MS} ms");
    let heading = [
        "neighbor",
        "errors",
        "lost subscriptions",
        "slowest delivery ms",
        "generator lag ms",
        &slow,
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for run in runs {
        let both = |value: fn(&Summary) -> f64| {
            [&run.before, &run.beside]
                .map(|seen| cell(value(seen)))
                .join(" / ")
        };
        rows.push(vec![
            run.kind.name(),
            both(|it| it.error_count() as f64),
            both(|it| it.lost_subscriptions as f64),
            both(|it| it.of(Operation::Delivery).max_ms),
            both(|it| it.generator_lag_ms),
            list(slowed(run).map(Operation::name)),
        ]);
    }
    format!(
        "## The community before / beside each neighbor\n{}",
        align(&rows)
    )
}

fn operations(run: &Beside) -> BTreeSet<Operation> {
    run.before
        .operations
        .keys()
        .chain(run.beside.operations.keys())
        .copied()
        .collect()
}

fn slowed(run: &Beside) -> impl Iterator<Item = Operation> {
    operations(run).into_iter().filter(|operation| {
        let limit = (run.before.of(*operation).p99_ms * P99_FACTOR_MAX).max(P99_FLOOR_MS);
        run.beside.of(*operation).p99_ms > limit
    })
}

/// Formats one column for each result, followed by the ratio of each result to the previous one.
fn compare<T>(measures: &[Measure<T>], columns: &[(String, &T)]) -> String {
    let mut heading = vec![String::new()];
    heading.extend(columns.iter().map(|(name, _)| name.clone()));
    heading.extend(
        columns
            .windows(2)
            .map(|pair| format!("{} / {}", pair[1].0, pair[0].0)),
    );
    let mut rows = vec![heading];
    for (name, value) in measures {
        let values: Vec<f64> = columns.iter().map(|(_, result)| value(result)).collect();
        let mut row = vec![(*name).to_owned()];
        row.extend(values.iter().map(|value| cell(*value)));
        row.extend(values.windows(2).map(|pair| cell(pair[1] / pair[0])));
        rows.push(row);
    }
    align(&rows)
}

/// Formats a value. Counts have no decimals, and a division by zero gives a dash.
fn cell(value: f64) -> String {
    if !value.is_finite() {
        "–".to_owned()
    } else if value.fract() == 0.0 && value < 100.0 {
        value.to_string()
    } else {
        number(value)
    }
}

fn errors(whose: &str, seen: &Summary) -> String {
    let counts = seen
        .errors
        .iter()
        .map(|(label, count)| format!("{count} × {label}"));
    match seen.errors.is_empty() {
        true => String::new(),
        false => format!("Errors of {whose}: {}.\n", list(counts)),
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    let list = items.reduce(|list, item| format!("{list}, {item}"));
    list.unwrap_or_else(|| "none".to_owned())
}

fn cpu_ms(node: &NodeCost) -> f64 {
    node.cpu_seconds * 1_000.0
}

fn mib(node: &NodeCost) -> f64 {
    node.resident_bytes as f64 / MIB
}

fn mean(period: &Period, amount: fn(&NodeCost) -> f64) -> f64 {
    period.per_message(amount).sum::<f64>() / period.nodes.len() as f64
}

fn most(period: &Period, amount: fn(&NodeCost) -> f64) -> f64 {
    period.per_message(amount).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::community::neighbor::Neighbor;
    use crate::community::tally::Tally;

    fn seen(samples: &[(Operation, u64)]) -> Summary {
        let mut tally = Tally::default();
        for (operation, ms) in samples {
            tally.record(*operation, Duration::from_millis(*ms));
        }
        tally.summarize()
    }

    fn period(nodes: usize, cpu_seconds: f64) -> Period {
        let node = NodeCost {
            cpu_seconds,
            fsyncs: 10.0,
            resident_bytes: 0,
        };
        Period {
            seconds: 1.0,
            seen: seen(&[(Operation::Post, 1); 10]),
            nodes: vec![node; nodes],
            generator_cpu_seconds: 0.0,
            stolen_percent: 0.0,
        }
    }

    #[test]
    fn each_cost_is_compared_with_the_previous_one() {
        let text = community(&period(3, 0.4), &[period(6, 0.3)], Some(&period(3, 1.0)));
        let row = |name: &str| {
            let line = text.lines().find(|line| line.contains(name)).unwrap();
            line.split('|')
                .skip(2)
                .map(str::trim)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            row("base"),
            "base 3 nodes 6 nodes 3 nodes / base 6 nodes / 3 nodes "
        );
        assert_eq!(row("all nodes"), "300 120 180 0.400 1.50 ");
        assert_eq!(row("CPU ms per message, mean"), "100 40 30 0.400 0.750 ");
        assert_eq!(row("errors"), "0 0 0 – – ");
    }

    #[test]
    fn an_operation_is_slowed_only_beyond_both_limits() {
        use Operation::{Edit, Post, Search};
        let run = Beside {
            kind: Neighbor::Posts,
            users: 1,
            before: seen(&[(Post, 2), (Edit, 50), (Search, 50)]),
            beside: seen(&[(Post, 99), (Edit, 149), (Search, 151)]),
            neighbor: Summary::default(),
        };
        assert_eq!(slowed(&run).collect::<Vec<_>>(), [Search]);
    }
}
