//! Checks that each channel enforces the directory's bans, and no others.

use accord_raft::machine::directory::members::Change;

use crate::features::history::BanProbe;
use crate::features::history::History;
use crate::features::history::Outcome;

pub(super) fn check(history: &History) -> Result<(), String> {
    for probe in &history.ban_probes {
        check_probe("a post after the acknowledgement", probe)?;
    }
    for contents in &history.final_reads {
        let probes = contents.ban_probes.iter();
        for probe in probes.filter(|probe| !is_interrupted(history, probe)) {
            check_probe(&contents.source, probe)?;
        }
    }
    // A restore copies the directory's bans into the channels.
    for (_, contents) in &history.restores {
        for probe in &contents.ban_probes {
            check_probe(&contents.source, probe)?;
        }
    }
    Ok(())
}

fn check_probe(source: &str, probe: &BanProbe) -> Result<(), String> {
    match probe.is_banned == probe.is_rejected {
        true => Ok(()),
        false => Err(format!(
            "{source} shows that a channel disagrees with the directory's ban: {probe:?}"
        )),
    }
}

/// Returns whether a change of this ban has an unknown outcome, so that it may have reached only the directory.
fn is_interrupted(history: &History, probe: &BanProbe) -> bool {
    history.member_changes.iter().any(|it| {
        (&it.user, it.channel) == (&probe.user, probe.channel)
            && matches!(it.change, Change::Ban(_))
            && it.outcome == Outcome::Unknown
    })
}
