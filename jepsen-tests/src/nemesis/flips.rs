//! Flips a bit in a table file, and follows the node until it has repaired the file.
//!
//! A node must report every flip. The only excuse is a compaction that replaced the file without reading the byte. The
//! proof is in RocksDB's own log: the file was an input of a compaction, and no read of it failed.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::strike::{Strike, StrikeError, Struck, judged};
use crate::client::wire::ScrubView;
use crate::rng::Rng;
use crate::wait::{moment, wait_until};
use crate::world::World;
use crate::world::tables::{self, Account, Table};

/// The log messages that name a damaged file. A node that finds it while starting may log only the second.
const REPORTS: [&str; 2] = [
    "a table file is damaged",
    "a damaged table file was removed",
];
/// The limit on noticing a flip, and on repairing it. It exceeds the longest faults that may delay either.
const STEP_WITHIN: Duration = Duration::from_secs(120);
const ANSWER_WITHIN: Duration = Duration::from_secs(6);
/// Each look reads the node's logs.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The time for a report to reach the log after its effects are visible.
const LOG_LAG_MAX: Duration = Duration::from_secs(2);
/// The first scrub that ends after a flip may have read the byte before it. The second has not.
const SCRUBS_TO_NOTICE: u32 = 2;
/// Flips to try while compactions replace their files. With an erasure every few seconds, most are replaced.
pub(crate) const ATTEMPTS_MAX: u32 = 30;
/// How long a fault waits for the turn of another one, and for a table file.
const TURN_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Flip {
    pub node: u64,
    pub table: Table,
    at: u64,
    bit: u64,
    /// The length of the node's log before the flip. A wiped node reuses file names.
    log_bytes: u64,
}

/// Who starts the scrubs that find a flip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scrubs {
    Periodic,
    Requested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Repaired,
    Compacted,
}

/// One look at a flip that its node has not reported.
#[derive(Debug, Clone, Copy)]
struct Unreported {
    /// The scrubs that the node has finished since the flip.
    scrubs: u32,
    exists: bool,
    account: Account,
}

/// A bit flips in a table file of a running node. Half of the time, the node is killed and finds it after its start.
pub async fn corrupt_table(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _membership = strike.world.membership_turn().await;
    let _turn = strike.world.disk_turn(TURN_WITHIN).await?;
    let (world, node) = (strike.world, strike.member());
    let data_dir = world.cluster().data_dir(node);
    strike.begin();
    if tables::list(data_dir).is_empty() {
        // A start writes the journal's contents to table files.
        restart(strike, node)?;
    }
    for _ in 0..ATTEMPTS_MAX {
        let found = wait_until("a table file", TURN_WITHIN, || async {
            let found = Some(tables::list(data_dir)).filter(|found| !found.is_empty());
            found.ok_or_else(|| "there is none".to_owned())
        });
        let table = strike.rng.pick(&found.await?).clone();
        let Some(flip) = Flip::make(world, node, &table, 0..table.bytes, &mut strike.rng)? else {
            continue;
        };
        if strike.rng.below(2) == 0 {
            restart(strike, node)?;
        }
        let evidence = match flip.follow(world, Scrubs::Requested).await {
            Ok(Fate::Compacted) => continue,
            Ok(Fate::Repaired) => Ok("the node reported and repaired the file".to_owned()),
            Err(violation) => Err(violation),
        };
        if let Err(violation) = &evidence {
            world.note_violation(violation.clone());
        }
        return Ok(Struck {
            detail: flip.to_string(),
            nodes: vec![node],
            bite: judged(evidence.is_ok(), evidence.unwrap_or_else(|why| why)),
        });
    }
    Err(StrikeError("compactions replaced every file".to_owned()))
}

fn restart(strike: &mut Strike<'_>, node: u64) -> Result<(), StrikeError> {
    strike.take_down(node)?;
    strike.up(node)
}

impl Flip {
    /// Flips a random bit within `bytes`. Returns none if the node has just deleted the file.
    pub fn make(
        world: &World,
        node: u64,
        table: &Table,
        bytes: Range<u64>,
        rng: &mut Rng,
    ) -> io::Result<Option<Self>> {
        let flip = Self {
            node,
            table: table.clone(),
            at: bytes.start + rng.below(bytes.end - bytes.start),
            bit: rng.below(8),
            log_bytes: world.cluster().log_path(node).metadata()?.len(),
        };
        match table.flip(flip.at, flip.bit) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            flipped => flipped.map(|()| Some(flip)),
        }
    }

    /// Waits until the file is gone and the node is intact. An error describes a broken guarantee.
    pub async fn follow(&self, world: &World, scrubs: Scrubs) -> Result<Fate, String> {
        let followed = async {
            if !Box::pin(self.wait_reported(world, scrubs)).await? {
                return Ok(Fate::Compacted);
            }
            Box::pin(self.wait_repaired(world)).await?;
            Ok(Fate::Repaired)
        };
        followed
            .await
            .map_err(|why: String| format!("{self}: {why}"))
    }

    /// Returns false if a compaction excuses the node.
    async fn wait_reported(&self, world: &World, start: Scrubs) -> Result<bool, String> {
        let until = Instant::now() + STEP_WITHIN;
        let mut last_scrubs: Vec<Option<u64>> = Vec::new();
        while Instant::now() < until {
            self.supervise(world)?;
            if let Ok(view) = self.view(world).await {
                if !last_scrubs.contains(&view.last) {
                    last_scrubs.push(view.last);
                }
                if start == Scrubs::Requested && !view.pending {
                    // Another fault may make this fail. The next look repeats it.
                    let api = world.cluster().api(self.node);
                    let _ = timeout(ANSWER_WITHIN, Box::pin(api.request_scrub())).await;
                }
            }
            // In this order, each observation's cause is visible to the next one.
            let seen = Unreported {
                scrubs: last_scrubs.iter().skip(1).flatten().count() as u32,
                exists: self.table.path.exists(),
                account: self.table.account(),
            };
            let is_excused = seen.is_excused();
            if is_excused.is_err() {
                moment(LOG_LAG_MAX).await;
            }
            if self.is_reported(world).map_err(|error| error.to_string())? {
                return Ok(true);
            }
            if is_excused? {
                return Ok(false);
            }
            moment(LOOK_EVERY).await;
        }
        Err(format!("the node did not notice it within {STEP_WITHIN:?}"))
    }

    async fn wait_repaired(&self, world: &World) -> Result<(), String> {
        let repaired = wait_until("the repair", STEP_WITHIN, || async {
            moment(LOOK_EVERY).await;
            self.supervise(world)?;
            if self.table.path.exists() {
                return Err("the file still exists".to_owned());
            }
            match self.view(world).await? {
                view if view.files_damaged + view.replicas_damaged == 0 => Ok(()),
                view => Err(format!("{view:?}")),
            }
        });
        Box::pin(repaired).await.map_err(|error| error.to_string())
    }

    /// Starts the nodes that have exited. The world records those exits as violations.
    fn supervise(&self, world: &World) -> Result<(), String> {
        world
            .raise_ended()
            .map(drop)
            .map_err(|error| error.to_string())
    }

    async fn view(&self, world: &World) -> Result<ScrubView, String> {
        let api = world.cluster().api(self.node);
        let view = timeout(ANSWER_WITHIN, Box::pin(api.cluster())).await;
        let view = view.map_err(|_| "no response".to_owned())?;
        let view = view.map_err(|error| error.to_string())?;
        view.scrub_of(self.node).cloned()
    }

    fn is_reported(&self, world: &World) -> io::Result<bool> {
        let mut log = File::open(world.cluster().log_path(self.node))?;
        log.seek(SeekFrom::Start(self.log_bytes))?;
        let mut bytes = Vec::new();
        log.read_to_end(&mut bytes)?;
        let name = self.table.name();
        Ok(reported_files(&String::from_utf8_lossy(&bytes)).any(|file| file == name))
    }
}

impl fmt::Display for Flip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, at, bit, .. } = self;
        let (name, bytes) = (self.table.name(), self.table.bytes);
        write!(
            f,
            "node {node}: bit {bit} of byte {at} of {bytes} flipped in {name}"
        )
    }
}

impl Unreported {
    /// Returns false while the node may still report the flip.
    fn is_excused(self) -> Result<bool, &'static str> {
        if self.account.is_compaction_input && !self.account.has_read_error {
            // Scrubs skip a replaced file, which readers may keep for a while.
            Ok(!self.exists)
        } else if !self.exists {
            Err("the file is gone without a report, and no successful compaction explains that")
        } else if self.scrubs >= SCRUBS_TO_NOTICE {
            Err("a whole scrub did not notice it")
        } else {
            Ok(false)
        }
    }
}

/// Returns the names of the table files that a node's log reports as damaged.
pub(crate) fn reported_files(log: &str) -> impl Iterator<Item = &str> {
    let is_report = |line: &&str| REPORTS.iter().any(|report| line.contains(report));
    log.lines().filter(is_report).filter_map(|line| {
        let file = line
            .split(' ')
            .find_map(|word| word.strip_prefix("file="))?;
        Some(file.trim_matches('"'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNREAD: Account = Account {
        is_compaction_input: false,
        has_read_error: false,
    };
    const COMPACTED: Account = Account {
        is_compaction_input: true,
        ..UNREAD
    };
    const COMPACTION_FAILED: Account = Account {
        has_read_error: true,
        ..COMPACTED
    };

    fn is_excused(scrubs: u32, exists: bool, account: Account) -> Result<bool, &'static str> {
        let seen = Unreported {
            scrubs,
            exists,
            account,
        };
        seen.is_excused()
    }

    #[test]
    fn a_flip_that_survives_a_whole_scrub_is_a_violation() {
        for account in [UNREAD, COMPACTION_FAILED] {
            assert_eq!(is_excused(1, true, account), Ok(false));
            assert!(is_excused(2, true, account).is_err());
        }
    }

    #[test]
    fn only_a_successful_compaction_excuses_a_missing_file() {
        assert_eq!(is_excused(0, false, COMPACTED), Ok(true));
        assert_eq!(is_excused(2, true, COMPACTED), Ok(false));
        assert!(is_excused(0, false, UNREAD).is_err());
        assert!(is_excused(0, false, COMPACTION_FAILED).is_err());
    }

    #[test]
    fn only_reports_of_damage_name_a_file() {
        let log = "T ERROR a table file is damaged file=000012.sst error=checksum\n\
                   T  INFO compacted file=000013.sst\n\
                   T  WARN a damaged table file was removed file=\"000014.sst\"\n";
        let files: Vec<&str> = reported_files(log).collect();
        assert_eq!(files, ["000012.sst", "000014.sst"]);
    }
}
