//! Checks that each channel enforces the directory's bans, and no others.
//!
//! That holds from the acknowledgement of a change. At the end of a run and in a restore, it also holds for the changes
//! whose requests failed between the directory and the channel.

use crate::features::history::BanProbe;
use crate::features::history::History;

pub(super) fn check(history: &History) -> Result<(), String> {
    check_probes("a post after the acknowledgement", &history.ban_probes)?;
    history
        .contents()
        .try_for_each(|contents| check_probes(&contents.source, &contents.ban_probes))
}

fn check_probes(source: &str, probes: &[BanProbe]) -> Result<(), String> {
    match probes.iter().find(|probe| !probe.agrees()) {
        None => Ok(()),
        Some(probe) => Err(format!(
            "{source} disagrees with the directory's ban of {} in channel {}, \
             which is {}",
            probe.user,
            probe.channel,
            if probe.is_banned { "set" } else { "not set" }
        )),
    }
}
