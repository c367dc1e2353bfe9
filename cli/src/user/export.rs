//! `accord user export`: writes a user's data as JSON Lines.
//!
//! Invariants:
//! - Only a complete export has the `end` line.
//! - An unfinished file has a checkpoint beside it, which never counts a byte that is not on disk.

use std::fs;
use std::fs::File;
use std::io;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::path::PathBuf;

use serde::Deserialize;
use serde::Serialize;
use serde_json::value::RawValue;

use super::path_of;
use crate::directory::next_query;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;
use crate::output::printable;
use crate::people::parse_user;

const END: &str = "{\"type\":\"end\"}\n";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The user's name
    #[arg(value_parser = parse_user)]
    name: String,
    /// Write to this new file, or continue an interrupted export to it [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// The state after the last complete page.
#[derive(Deserialize, Serialize)]
struct Checkpoint {
    user: String,
    /// The query of the next page.
    query: String,
    bytes: u64,
    items: u64,
}

/// An unfinished export in a file.
struct Partial {
    file: File,
    checkpoint_path: PathBuf,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let in_file = |error: Error| match &options.output {
        Some(path) => error.context(path.display().to_string()),
        None => error,
    };
    let mut state = Checkpoint {
        user: options.name.clone(),
        query: String::new(),
        bytes: 0,
        items: 0,
    };
    let partial = (options.output.as_deref()).map(|path| Partial::open(path, &mut state));
    let mut partial = partial.transpose().map_err(in_file)?;
    loop {
        let request = Request::get(format!("{}/export?{}", path_of(&state.user), state.query));
        let page = nodes.fetch::<Vec<Box<RawValue>>>(&request).await?;
        let next = next_query(page.headers());
        let lines = page.body().iter().map(|item| printable(item.get()) + "\n");
        let end = next.is_none().then(|| END.to_owned());
        let (text, is_last): (String, _) = (lines.chain(end).collect(), next.is_none());
        state.items += page.body().len() as u64;
        state.bytes += text.len() as u64;
        state.query = next.unwrap_or_default();
        match &mut partial {
            Some(partial) => {
                let written = partial.append(&text, (!is_last).then_some(&state));
                written.map_err(|error| in_file(error.into()))?;
            }
            None => output.write(&text)?,
        }
        if is_last {
            note(&format!("exported {}", counted(state.items, "item")));
            return Ok(());
        }
    }
}

impl Partial {
    /// Creates the file, or cuts it back to its checkpoint, which then replaces `state`.
    fn open(path: &Path, state: &mut Checkpoint) -> Result<Partial, Error> {
        let checkpoint_path = with_suffix(path, ".resume");
        let refuse = |reason: &str| Err(Error::Input(format!("{reason}; choose another file")));
        match fs::read(&checkpoint_path) {
            Ok(bytes) => match serde_json::from_slice::<Checkpoint>(&bytes) {
                Ok(saved) if saved.user == state.user => *state = saved,
                _ => return refuse("its checkpoint belongs to another export"),
            },
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            Err(_) if path.try_exists()? => return refuse("the file exists"),
            Err(_) => save(&checkpoint_path, state)?,
        }
        let file = private().append(true).open(path)?;
        if file.metadata()?.len() < state.bytes {
            return refuse("the file is shorter than its checkpoint says");
        }
        file.set_len(state.bytes)?;
        if state.items > 0 {
            note(&format!(
                "continuing after {}",
                counted(state.items, "item")
            ));
        }
        Ok(Partial {
            file,
            checkpoint_path,
        })
    }

    /// Adds a page. `next` is the state after it, or `None` if it is the last.
    fn append(&mut self, text: &str, next: Option<&Checkpoint>) -> io::Result<()> {
        self.file.write_all(text.as_bytes())?;
        self.file.sync_data()?;
        match next {
            Some(state) => save(&self.checkpoint_path, state),
            None => fs::remove_file(&self.checkpoint_path),
        }
    }
}

fn save(path: &Path, state: &Checkpoint) -> io::Result<()> {
    let temporary = with_suffix(path, ".new");
    let mut file = private().truncate(true).open(&temporary)?;
    file.write_all(&serde_json::to_vec(state)?)?;
    file.sync_data()?;
    fs::rename(temporary, path)
}

/// Returns the options for a file that only its owner can read.
fn private() -> fs::OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).mode(0o600);
    options
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
