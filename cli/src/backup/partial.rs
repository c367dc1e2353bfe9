//! Finds the times that all channels except some can reach, for `accord backup list`.

use std::collections::BTreeSet;

use accord_raft::machine::DIRECTORY;
use serde::Serialize;
use uuid::Uuid;

use super::catalog;
use super::damage;
use super::directory::Directory;
use super::gaps::DIRECTORY_TEXT;
use super::history::History;
use super::scratch::Scratch;
use super::selection::Selection;
use super::time_text;
use crate::error::Error;
use crate::output::counted;
use crate::output::note;
use crate::output::printable;

/// The maximum number of channels that a line of text names. The JSON has all.
const NAMED_MAX: usize = 10;

/// A time in which the same groups have gaps.
#[derive(Serialize)]
pub struct Partial {
    from: u64,
    to: u64,
    except_directory: bool,
    except_channels: Vec<Named>,
    /// The number of further channels, which have been deleted since.
    except_unnamed: u64,
    #[serde(skip)]
    groups: BTreeSet<u64>,
    #[serde(skip)]
    last_backup: u64,
}

#[derive(Serialize)]
struct Named {
    id: Uuid,
    server: String,
    name: String,
}

/// Returns the times, oldest first.
pub fn find(history: &History<'_>) -> Vec<Partial> {
    let report = |error: Error| {
        damage::record(history.target, &error);
        note(&format!(
            "cannot tell which channels --at can restore: {error}"
        ));
    };
    let mut found: Vec<Partial> = Vec::new();
    for (previous, next) in history.steps().filter(|(_, next)| !next.continuous) {
        let Ok(records) = catalog::read(history.target, next).map_err(report) else {
            continue;
        };
        let gaps = records.iter().filter(|it| it.has_gap());
        let mut groups: BTreeSet<u64> = gaps.map(|it| it.header.group).collect();
        groups.extend(previous.unreadable.union(&next.unreadable));
        let extended = found.pop_if(|it| it.last_backup == previous.number && it.groups == groups);
        found.push(Partial {
            from: extended.map_or(previous.ended, |it| it.from),
            to: next.began,
            except_directory: groups.contains(&DIRECTORY.0),
            except_channels: Vec::new(),
            except_unnamed: groups.range(1..).count() as u64,
            groups,
            last_backup: next.number,
        });
    }
    found.retain(|it| it.from <= it.to);
    // A recovery can reuse the numbers of groups.
    let era = |it: &Partial| history.get(it.last_backup).ok().map(|it| &it.era);
    for of_era in found.chunk_by_mut(|one, other| era(one) == era(other)) {
        name_channels(history, of_era).unwrap_or_else(report);
    }
    found
}

/// Takes all names from one backup, because loading a large directory is slow.
fn name_channels(history: &History<'_>, times: &mut [Partial]) -> Result<(), Error> {
    let Some(last) = times.iter().rfind(|it| it.except_unnamed > 0) else {
        return Ok(());
    };
    let selection = Selection::whole(history, last.last_backup)?;
    Scratch::with_folder("list", |scratch| {
        add_names(
            &Directory::load(history.target, &selection, scratch)?,
            times,
        )
    })
}

fn add_names(directory: &Directory, times: &mut [Partial]) -> Result<(), Error> {
    for time in times {
        for group in time.groups.range(1..) {
            if let Some(channel) = directory.channel(*group)? {
                time.except_channels.push(Named {
                    id: Uuid::from_bytes(channel.id),
                    server: directory.server_name(&channel)?,
                    name: channel.name,
                });
                time.except_unnamed -= 1;
            }
        }
    }
    Ok(())
}

impl Partial {
    pub fn to_text(&self) -> String {
        let named = self.except_channels.iter().take(NAMED_MAX);
        let mut except: Vec<String> = named
            .map(|it| format!("{:?} / {:?}", it.server, it.name))
            .collect();
        let more = self.except_unnamed + (self.except_channels.len() - except.len()) as u64;
        let noun = if except.is_empty() {
            "channel"
        } else {
            "more channel"
        };
        except.extend((more > 0).then(|| counted(more, noun)));
        except.extend(self.except_directory.then(|| DIRECTORY_TEXT.to_owned()));
        printable(&format!(
            "From {} to {}, --at reaches everything except {}.",
            time_text(self.from),
            time_text(self.to),
            except.join(", ")
        ))
    }
}
