//! `accord-load gap`: how long channels cannot be written to after their leader was lost.

use accord_jepsen::cli::{Binary, NODES_MAX, SAY, new_seed};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_jepsen::world::LinkProfile;
use accord_load::gap;
use clap::Args;

#[derive(Debug, Args)]
pub struct Gap {
    /// Number of open channels
    #[arg(long, default_value_t = 1)]
    channels: usize,
    /// The fault that removes the leader: kill, pause or partition (which drops packets silently)
    #[arg(long, default_value_t = gap::Loss::Kill, value_parser = loss)]
    loss: gap::Loss,
    /// Number of faults
    #[arg(long, default_value_t = 10)]
    losses: u32,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=NODES_MAX))]
    nodes: u64,
    /// Random seed for sampling channels [default: random]
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Gap) -> Result<Verdict, String> {
    let Gap {
        channels,
        loss,
        losses,
        nodes,
        seed,
        binary,
    } = options;
    let settings = gap::GapSettings {
        channels: channels.max(1),
        loss,
        losses: losses.max(1),
        nodes,
        links: LinkProfile::default(),
        seed: seed.unwrap_or_else(new_seed),
        binary: Some(binary.found()?),
    };
    let measured = Box::pin(gap::run(&settings, SAY)).await;
    let gaps = measured.map_err(|error| error.to_string())?;
    SAY(gap::DEFINITION);
    SAY(&format!(
        "{} channels ({} sampled), {} × {loss}, {} gaps: p50 {:.0} ms, p99 {:.0} ms, longest {:.0} ms; never: {}",
        gaps.channels,
        gaps.sampled,
        gaps.losses,
        gaps.gap.count,
        gaps.gap.p50_ms,
        gaps.gap.p99_ms,
        gaps.gap.max_ms,
        gaps.never
    ));
    Ok(match gaps.never {
        0 => Verdict::Passed,
        _ => Verdict::Failed,
    })
}

fn loss(text: &str) -> Result<gap::Loss, names::UnknownName> {
    names::one_of(text, "loss", &gap::Loss::ALL)
}
