//! Formats the results of a run as a table with one row per measurement. No I/O.

use super::figures::{Absence, Beside, Figures, Kill, Outcomes, Sleep, Sockets, Wake};
use crate::percentiles::Percentiles;

const MIB: f64 = 1_048_576.0;

type Cell = fn(&Figures) -> Option<String>;

/// In the order of the steps.
const ROWS: &[(&str, Cell)] = &[
    ("making channels", |run| {
        Some(format!("{}/s", number(run.stages.last()?.created_per_s())))
    }),
    ("writing to them, to each all at once", |run| {
        Some(format!(
            "{} messages/s",
            number(run.stages.last()?.written_per_s())
        ))
    }),
    ("idle: asleep", |run| Some(slept(&run.idle.as_ref()?.sleep))),
    ("idle: memory of a node (of it anonymous)", |run| {
        let nodes = &run.idle.as_ref()?.nodes;
        let resident = resident_mib(nodes.iter().map(|node| node.resident_bytes));
        let anonymous = resident_mib(nodes.iter().map(|node| node.anonymous_bytes));
        Some(format!("{} ({}) MiB", number(resident), number(anonymous)))
    }),
    ("idle: processor, all nodes (whole machine)", |run| {
        let idle = run.idle.as_ref()?;
        Some(format!(
            "{} ({}) % of a core",
            number(idle.cpu_percent),
            number(idle.machine_cpu_percent)
        ))
    }),
    ("idle: between nodes, all together", |run| {
        let nodes = run.idle.as_ref()?.nodes.iter();
        let bytes: Option<f64> = nodes.map(|node| node.peer_bytes_per_s).sum();
        Some(format!("{} bytes/s", number(bytes?)))
    }),
    ("idle: threads of a node", |run| {
        let threads = run.idle.as_ref()?.nodes.iter().map(|node| node.threads);
        Some(threads.max()?.to_string())
    }),
    ("disk of a node", |run| {
        let nodes = &run.idle.as_ref()?.nodes;
        let disk = resident_mib(nodes.iter().map(|node| node.disk_bytes));
        Some(format!("{} MiB", number(disk)))
    }),
    ("start of a node after SIGTERM", |run| {
        Some(format!("{} ms", number(run.restart.as_ref()?.ready_ms)))
    }),
    ("wake: sleeping before", |run| {
        Some(slept(&run.wake.as_ref()?.sleep_before))
    }),
    ("wake: acknowledged", |run| Some(rate(run.wake.as_ref()?))),
    ("wake: p50 / p99 / longest", |run| {
        Some(spread(run.wake.as_ref()?.outcomes.latency))
    }),
    ("wake: processor, nodes / load", |run| {
        Some(processor(run.wake.as_ref()?))
    }),
    ("saturation: sleeping before", |run| {
        Some(slept(&run.saturation.as_ref()?.sleep_before))
    }),
    ("saturation: acknowledged", |run| {
        Some(rate(run.saturation.as_ref()?))
    }),
    ("saturation: p50 / p99 / longest", |run| {
        Some(spread(run.saturation.as_ref()?.outcomes.latency))
    }),
    ("saturation: processor, nodes / load", |run| {
        Some(processor(run.saturation.as_ref()?))
    }),
    ("sockets: attached", |run| {
        Some(attached(run.sockets.as_ref()?))
    }),
    ("sockets: memory each", |run| {
        let sockets = run.sockets.as_ref()?;
        Some(format!(
            "{} KiB",
            number(sockets.bytes_per_socket / 1_024.0)
        ))
    }),
    ("sockets: sleeping with them", |run| {
        Some(slept(&run.sockets.as_ref()?.sleep_after))
    }),
    ("sockets: messages that arrived", |run| {
        let sockets = run.sockets.as_ref()?;
        Some(format!(
            "{} of {}",
            sockets.received, sockets.posts.acknowledged
        ))
    }),
    ("sockets: receipt, p50 / p99 / longest", |run| {
        Some(spread(run.sockets.as_ref()?.receipt))
    }),
    ("kill: noticed after", |run| {
        Some(format!("{} ms", number(run.kill.as_ref()?.noticed_ms)))
    }),
    ("kill: active channels of the node", |run| {
        Some(led(run.kill.as_ref()?))
    }),
    (
        "kill: until they are writable, p50 / p99 / longest",
        |run| Some(spread(run.kill.as_ref()?.active_gap)),
    ),
    ("kill: its sleeping channels, acknowledged", |run| {
        Some(sleepers(run.kill.as_ref()?))
    }),
    ("kill: first write there, p50 / p99 / longest", |run| {
        Some(spread(run.kill.as_ref()?.sleeping.latency))
    }),
    ("kill: other active channels, acknowledged", |run| {
        Some(acknowledged(&run.kill.as_ref()?.others))
    }),
    ("kill: there, p50 / p99 / longest", |run| {
        Some(spread(run.kill.as_ref()?.others.latency))
    }),
    ("start of a node after SIGKILL", |run| {
        Some(format!("{} ms", number(run.kill.as_ref()?.ready_ms)))
    }),
    ("lists: a page of 1,000, p50 / p99 / longest", |run| {
        Some(spread(run.lists.as_ref()?.page))
    }),
    ("lists: channels in them", |run| {
        let lists = run.lists.as_ref()?;
        let listed = number(lists.channels as f64);
        Some(match lists.missing + lists.repeated {
            0 => format!("{listed}, each once"),
            _ => format!(
                "{listed}, {} MISSING, {} TWICE",
                lists.missing, lists.repeated
            ),
        })
    }),
    ("back after long: has the directory / ready after", |run| {
        Some(came_back(run.away.as_ref()?))
    }),
    (
        "back after long: wakings on the others, before → beside",
        |run| Some(noticed(|beside| &beside.wakes, run.away.as_ref()?)),
    ),
    ("back after long: new channels, before → beside", |run| {
        Some(noticed(|beside| &beside.creations, run.away.as_ref()?))
    }),
    ("empty disk: has the directory / ready after", |run| {
        Some(came_back(run.rejoin.as_ref()?))
    }),
    (
        "empty disk: wakings on the others, before → beside",
        |run| Some(noticed(|beside| &beside.wakes, run.rejoin.as_ref()?)),
    ),
    ("empty disk: new channels, before → beside", |run| {
        Some(noticed(|beside| &beside.creations, run.rejoin.as_ref()?))
    }),
    ("new node: ready after / moves", |run| {
        let growth = run.growth.as_ref()?;
        let moves = *growth.replicas.last()? as f64;
        Some(format!(
            "{} s / {} in {} s, {}/s, {} pending",
            number(growth.join_seconds),
            number(moves),
            number(growth.seconds),
            number(moves / growth.seconds),
            number(growth.pending as f64)
        ))
    }),
    ("new node: replicas / peak memory of a node", |run| {
        let growth = run.growth.as_ref()?;
        let resident = number(growth.resident_bytes_max as f64 / MIB);
        Some(format!("{:?} / {resident} MiB", growth.replicas))
    }),
    ("new node: wakings, before → beside", |run| {
        let growth = run.growth.as_ref()?;
        Some(compared(&growth.before.wakes, &growth.beside.wakes))
    }),
    ("new node: new channels, before → beside", |run| {
        let growth = run.growth.as_ref()?;
        Some(compared(&growth.before.creations, &growth.beside.creations))
    }),
    ("memory of a node after each step, MiB", |run| {
        let after = run.moments.iter().map(|moment| {
            let resident = resident_mib(moment.resident_bytes.iter().copied());
            format!("{} {}", moment.after, number(resident.round()))
        });
        let after: Vec<String> = after.collect();
        (!after.is_empty()).then(|| after.join(", "))
    }),
];

/// For a terminal.
pub fn lines(run: &Figures) -> Vec<String> {
    let width = ROWS.iter().map(|(label, _)| label.chars().count()).max();
    let width = width.unwrap_or(0);
    let mut lines = vec![format!(
        "{:width$}  {}",
        "channels",
        number(run.channels as f64)
    )];
    for (label, cell) in ROWS {
        if let Some(text) = cell(run) {
            lines.push(format!("{label:width$}  {text}"));
        }
    }
    lines
}

/// Formats a number with about three significant digits and thousands separators.
fn number(value: f64) -> String {
    let digits = match value.abs() {
        large if large >= 100.0 => 0,
        middle if middle >= 10.0 => 1,
        small if small >= 0.1 || small == 0.0 => 2,
        _ => 4,
    };
    let text = format!("{value:.digits$}");
    let text = match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.'),
        false => &text,
    };
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut out = String::new();
    let count = whole.trim_start_matches('-').len();
    for (place, digit) in whole.chars().enumerate() {
        let left = whole.len() - place;
        if digit.is_ascii_digit() && left % 3 == 0 && left < count {
            out.push(',');
        }
        out.push(digit);
    }
    out + fraction
}

/// Returns the mean of the nodes' memory use in MiB.
fn resident_mib(bytes: impl ExactSizeIterator<Item = u64>) -> f64 {
    let count = bytes.len().max(1) as f64;
    bytes.map(|bytes| bytes as f64).sum::<f64>() / count / MIB
}

fn slept(sleep: &Sleep) -> String {
    match sleep.reached {
        true => "yes".to_owned(),
        false => {
            let open: Vec<String> = sleep.open.iter().map(|open| number(*open as f64)).collect();
            format!("no: {} open", open.join(" / "))
        }
    }
}

fn spread(spread: Percentiles) -> String {
    format!(
        "{} / {} / {} ms",
        number(spread.p50_ms),
        number(spread.p99_ms),
        number(spread.max_ms)
    )
}

fn acknowledged(outcomes: &Outcomes) -> String {
    let mut text = format!(
        "{} of {}",
        number(outcomes.acknowledged as f64),
        number(outcomes.asked as f64)
    );
    let errors: Vec<String> = outcomes
        .errors
        .iter()
        .map(|(label, count)| format!("{count} × {label}"))
        .collect();
    if !errors.is_empty() {
        text.push_str(&format!(" ({})", errors.join(", ")));
    }
    text
}

fn came_back(absence: &Absence) -> String {
    let within = |ms: Option<f64>| match ms {
        Some(ms) => format!("{} s", number(ms / 1_000.0)),
        None => format!("more than {} s", number(absence.watched_seconds)),
    };
    let recovered = match absence.to_recover {
        0 => String::new(),
        all => format!(
            "; {} of {} channels recovered",
            number(absence.recovered as f64),
            number(all as f64)
        ),
    };
    format!(
        "{} / {}{recovered}",
        within(absence.directory_ms),
        within(absence.ready_ms)
    )
}

fn noticed(of: fn(&Beside) -> &Outcomes, absence: &Absence) -> String {
    compared(of(&absence.before), of(&absence.beside))
}

fn compared(before: &Outcomes, beside: &Outcomes) -> String {
    let errors = |outcomes: &Outcomes| outcomes.asked - outcomes.acknowledged;
    let failed = match errors(before) + errors(beside) {
        0 => String::new(),
        _ => format!(" ({} and {} failed)", errors(before), errors(beside)),
    };
    let (before, beside) = (spread(before.latency), spread(beside.latency));
    format!("{before} → {beside}{failed}")
}

fn rate(wake: &Wake) -> String {
    let sustained = match wake.sustained {
        true => "sustained",
        false => "not sustained",
    };
    let shortened = match wake.shortened {
        true => ", no more channels",
        false => "",
    };
    format!(
        "{} at {}/s in {} s: {sustained}{shortened}",
        acknowledged(&wake.outcomes),
        number(wake.per_s),
        number(wake.seconds)
    )
}

fn processor(wake: &Wake) -> String {
    format!(
        "{} / {} % of a core",
        number(wake.nodes_cpu_percent.round()),
        number(wake.client_cpu_percent.round())
    )
}

fn attached(sockets: &Sockets) -> String {
    format!(
        "{} of {} in {} s",
        number(sockets.attached as f64),
        number(sockets.asked as f64),
        number(sockets.attach_seconds)
    )
}

fn led(kill: &Kill) -> String {
    let never = match kill.active_never {
        0 => String::new(),
        count => format!(", {count} NEVER writable"),
    };
    format!(
        "{} of {}{never}",
        kill.active_gap.count + kill.active_never,
        kill.active
    )
}

fn sleepers(kill: &Kill) -> String {
    let unknown = match kill.leaders_unknown {
        0 => "",
        _ => ", leaders not all known",
    };
    format!("{}{unknown}", acknowledged(&kill.sleeping))
}

#[cfg(test)]
mod tests {
    use super::super::figures::example;
    use super::*;

    #[test]
    fn a_run_fills_every_row() {
        let lines = lines(&example(1_000_000));
        assert_eq!(lines.len(), ROWS.len() + 1);
        assert!(lines[0].ends_with("  1,000,000"));
        let text = lines.join("\n");
        assert!(
            text.contains("100 of 101 (1 × 503) at 200/s in 30 s: sustained"),
            "{text}"
        );
        assert!(text.contains("1.5 / 4.5 / 13.5 ms"));
        assert!(text.contains("52 (20) MiB"));
    }

    #[test]
    fn numbers_are_read_easily() {
        for (value, text) in [
            (0.0, "0"),
            (0.05, "0.05"),
            (0.1, "0.1"),
            (1.25, "1.25"),
            (12.345, "12.3"),
            (999.6, "1,000"),
            (1_000_000.0, "1,000,000"),
            (-1_234.0, "-1,234"),
            (-123.0, "-123"),
        ] {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn channels_that_did_not_sleep_are_reported() {
        let mut run = example(10);
        let idle = run.idle.as_mut().unwrap();
        idle.sleep.reached = false;
        idle.sleep.open = vec![10, 9, 1_000];
        assert!(
            lines(&run)
                .iter()
                .any(|line| line.ends_with("no: 10 / 9 / 1,000 open"))
        );
    }
}
