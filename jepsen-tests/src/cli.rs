//! What the command lines of `accord-jepsen` and `accord-load` have in common.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use crate::report;
use crate::run::companion::Companion;
use crate::run::settings::Settings;
use crate::run::{Say, Verdict, episode};

/// Nodes of a run: a majority of one proves nothing, and more than seven fit no test machine.
pub const NODES_MAX: u64 = 7;

#[expect(clippy::print_stdout, reason = "this is the command line's output")]
pub const SAY: Say<'static> = &|line| println!("{line}");

#[derive(Debug, Args)]
pub struct Binary {
    /// The accord to test [default: the one beside this program]
    #[arg(long, env = "ACCORD_BIN")]
    binary: Option<PathBuf>,
}

impl Binary {
    /// The one that was named, or the one that was built together with this program.
    pub fn found(self) -> Result<PathBuf, String> {
        let beside = || Some(std::env::current_exe().ok()?.with_file_name("accord"));
        let binary = self.binary.or_else(beside).filter(|path| path.is_file());
        binary.ok_or_else(|| "no accord to test: build it, or name it with --binary".to_owned())
    }
}

/// Runs a command to its end or to Ctrl-C; its verdict is the exit code.
pub fn execute(program: &str, command: impl Future<Output = Result<Verdict, String>>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("no runtime: {error}");
            return ExitCode::from(2);
        }
    };
    let outcome = runtime.block_on(async {
        tokio::select! {
            outcome = Box::pin(command) => outcome,
            // Dropping the run ends its nodes and undoes what was done to the machine.
            _ = tokio::signal::ctrl_c() => Err("interrupted".to_owned()),
        }
    });
    match outcome {
        Ok(verdict) => ExitCode::from(verdict.exit_code()),
        Err(error) => {
            eprintln!("{program}: {error}");
            ExitCode::from(Verdict::Unknown.exit_code())
        }
    }
}

/// Runs an episode, and prints its report.
pub async fn run_episode(
    settings: &Settings,
    companion: Option<&mut dyn Companion>,
) -> Result<Verdict, String> {
    SAY(&format!("seed {}: {}", settings.seed, settings.replay()));
    let ended = Box::pin(episode::run_with(settings, companion, SAY)).await;
    let episode = ended.map_err(|error| format!("{error}\nagain: {}", settings.replay()))?;
    for line in report::lines(&episode.history, &episode.report) {
        SAY(&line);
    }
    for odd in &episode.oddities.first {
        SAY(&format!("BROKEN contract: {odd}"));
    }
    for reason in &episode.reasons {
        SAY(&format!("not proven: {reason}"));
    }
    if let Some(kept) = &episode.kept {
        SAY(&format!("kept in {}", kept.display()));
    }
    SAY(&format!("seed {}: {}", settings.seed, episode.verdict));
    if episode.verdict != Verdict::Passed {
        SAY(&format!("again: {}", settings.replay()));
    }
    Ok(episode.verdict)
}

pub fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate > 0.0 && rate <= 100_000.0 => Ok(rate),
        _ => Err("a rate is a number above 0 and at most 100000".to_owned()),
    }
}

pub fn environment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// Short enough to be typed again.
pub fn new_seed() -> u64 {
    crate::Rng::fresh().below(1_000_000_000)
}
