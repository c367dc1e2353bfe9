//! `accord cluster moves`: lists the replica moves in progress.

use serde::Deserialize;
use serde_json::Value;

use super::counted;
use super::goal::Goal;
use super::or_dash;
use super::wait;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::printable;
use crate::output::table;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Then wait until no move is pending, and show the progress
    #[arg(long)]
    wait: bool,
}

/// The response to `GET /api/cluster/moves`.
#[derive(Deserialize)]
pub struct Moves {
    pending: u64,
    waiting: Option<String>,
    moves: Vec<Move>,
}

#[derive(Deserialize)]
struct Move {
    channel: String,
    name: String,
    from: Vec<u64>,
    to: Vec<u64>,
    bytes_left: Option<u64>,
    stuck: Option<String>,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let watch = wait::Watch::begin_if(options.wait, nodes).await?;
    let body: Value = nodes.fetch(&Moves::request()).await?.into_body();
    let moves = Moves::deserialize(&body)?;
    let printed = output.print(&body, || moves.to_text());
    wait::finish(watch, Goal::Moved).await.and(printed)
}

impl Moves {
    pub fn request() -> Request {
        Request::get("api/cluster/moves")
    }

    /// Lists the reasons why moves make no progress. Each is named once, with the first channel that it affects.
    pub fn obstacles(&self) -> Vec<(&str, Option<&str>)> {
        let mut found: Vec<_> = self.waiting.iter().map(|it| (it.as_str(), None)).collect();
        for each in &self.moves {
            if let Some(reason) = &each.stuck
                && found.iter().all(|(known, _)| known != reason)
            {
                found.push((reason, Some(each.name.as_str())));
            }
        }
        found
    }

    fn to_text(&self) -> String {
        if self.pending == 0 && self.moves.is_empty() {
            return "No moves are pending.".to_owned();
        }
        let (pending, begun) = (counted(self.pending, "move"), self.moves.len());
        let mut text = format!("{pending} pending, {begun} in progress.");
        if let Some(reason) = &self.waiting {
            text += &format!("\nWaiting: {}", printable(reason));
        }
        if begun > 0 {
            let header = ["CHANNEL", "FROM", "TO", "BYTES LEFT", "NAME"];
            text += &format!("\n\n{}", table(header, self.moves.iter().map(Move::cells)));
        }
        text
    }
}

impl Move {
    fn cells(&self) -> [String; 5] {
        let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        [
            self.channel.clone(),
            list(&self.from),
            list(&self.to),
            or_dash(self.bytes_left),
            match &self.stuck {
                Some(reason) => format!("{} (stuck: {reason})", self.name),
                None => self.name.clone(),
            },
        ]
    }
}
