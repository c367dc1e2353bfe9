//! What one episode is to be, and the line that runs it again.

use std::path::PathBuf;
use std::time::Duration;

use super::reshape::Reshape;
use super::unattended;
use super::upgrade::Upgrade;
use crate::cluster::config::{MoveOptions, RaftOptions};
use crate::history::state::Kind;
use crate::nemesis::{FaultKind, plan, time_needed};
use crate::rng::Rng;
use crate::workload::Workload;
use crate::workload::names::{duration_text, listed};
use crate::world::NetworkKind;

/// Names of the kinds of network, as the command line takes them.
pub const NETWORKS: [(&str, NetworkKind); 4] = [
    ("best", NetworkKind::Best),
    ("namespaces", NetworkKind::Namespaces),
    ("proxy", NetworkKind::Proxy),
    ("plain", NetworkKind::Plain),
];

/// Appends per second of an episode for which none are asked for.
pub const RATE_DEFAULT: f64 = 120.0;
/// Commands of an episode for which no number is asked for.
pub const COMMANDS_DEFAULT: u64 = 100;
/// Fewest and most channels that a seed chooses.
const CHANNELS: (u64, u64) = (3, 9);
/// Most kinds of fault that a seed mixes in one episode of a campaign.
const KINDS_MAX: u64 = 4;
/// The idle time of the episodes of a campaign in which channels fall asleep all the time, in
/// milliseconds.
pub const DOZE_MS: u64 = 200;
/// Shortest and longest load of an episode of a campaign, in seconds, unless its faults need longer.
const CAMPAIGN_LOAD_S: (u64, u64) = (30, 75);
/// Most spares of an episode. Each costs a network namespace and a disk.
const SPARES_MAX: u64 = 24;
/// The throttles that a seed chooses from. The low ones keep moves running while other faults strike.
const MOVES_PER_SECOND: [u64; 4] = [4, 10, 40, 0];
/// The product's default.
const RESHAPE_MOVES_PER_SECOND: u64 = 40;
/// A tenth of the product's default, so that an episode has time for many removals.
const DRAIN_MS: u64 = 1_000;
/// One episode in this many changes the membership, in a campaign of all faults.
const MEMBERSHIP_EVERY: u64 = 3;
/// A large episode has time for this many rests, or more.
const RESTS: u32 = 30;
const REST_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct Settings {
    pub seed: u64,
    pub nodes: u64,
    pub nemesis: Nemesis,
    /// How long the load and the faults last; the healing and the last look come after it.
    pub time: Duration,
    pub workloads: Vec<Workload>,
    pub network: NetworkKind,
    /// Appends per second of all clients together.
    pub rate: f64,
    /// How many channels; none for as many as the seed chooses.
    pub channels_asked: Option<u64>,
    /// Commands of an episode with that workload.
    pub commands: u64,
    /// How long nobody has used a channel when it falls asleep; none for the product's own time, in
    /// which no channel of a run does.
    pub idle_ms: Option<u64>,
    /// TLS on every connection, and a token in every request.
    pub secure: bool,
    /// Take backups during the load, and restore some of them afterward.
    pub backups: bool,
    /// Keep history, logs and data of an episode that passed, too.
    pub keep: bool,
    /// Where to keep them.
    pub out: PathBuf,
    /// The product; none for the file that `ACCORD_BIN` names.
    pub binary: Option<PathBuf>,
    /// For the product's processes.
    pub environment: Vec<(String, String)>,
    /// Replaces the plan of faults by an upgrade from `binary` to another program.
    pub upgrade: Option<Upgrade>,
    /// Replaces the plan of faults by a script of membership changes.
    pub reshape: Option<Reshape>,
    /// Replaces the plan of faults by damage that the cluster must repair by itself.
    pub is_unattended: bool,
    /// Set if a [`Companion`](super::companion::Companion) runs too: the command that repeats the episode.
    pub companion: Option<String>,
}

/// Which faults to inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Nemesis {
    /// All that can be injected here.
    All,
    /// These, and a verdict of unknown if one of them cannot be injected here.
    These(Vec<FaultKind>),
}

impl Nemesis {
    pub fn kinds(&self) -> Vec<FaultKind> {
        match self {
            Self::All => FaultKind::ALL.to_vec(),
            Self::These(kinds) => kinds.clone(),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Self::All => "all".to_owned(),
            Self::These(kinds) if kinds.is_empty() => "none".to_owned(),
            Self::These(kinds) => listed(kinds),
        }
    }
}

impl Settings {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: 3,
            nemesis: Nemesis::All,
            time: Duration::from_secs(60),
            workloads: Workload::USUAL.to_vec(),
            network: NetworkKind::Best,
            rate: RATE_DEFAULT,
            channels_asked: None,
            commands: COMMANDS_DEFAULT,
            idle_ms: None,
            secure: false,
            backups: false,
            keep: false,
            out: PathBuf::from("jepsen-out"),
            binary: None,
            environment: Vec::new(),
            upgrade: None,
            reshape: None,
            is_unattended: false,
            companion: None,
        }
    }

    pub fn unattended(seed: u64) -> Self {
        Self {
            nodes: unattended::NODES,
            nemesis: Nemesis::These(Vec::new()),
            workloads: unattended::WORKLOADS.to_vec(),
            network: NetworkKind::Plain,
            rate: unattended::RATE,
            is_unattended: true,
            ..Self::new(seed)
        }
    }

    /// An unattended episode with tokens, backups, agents and subscriptions, beside another program's load.
    pub fn with_companion(seed: u64, replay: String) -> Self {
        let further = [
            Workload::Commands,
            Workload::Workers,
            Workload::Subscriptions,
        ];
        Self {
            workloads: unattended::WORKLOADS.into_iter().chain(further).collect(),
            // They end with the load.
            commands: u64::MAX,
            secure: true,
            backups: true,
            companion: Some(replay),
            ..Self::unattended(seed)
        }
    }

    /// Whether the cluster may have thousands of channels and clients, so that repairs and backups take long.
    pub fn is_large(&self) -> bool {
        self.companion.is_some()
    }

    /// The pause between two faults, and between two erasures, of a large episode. It is zero in any other.
    pub fn rest(&self) -> Duration {
        match self.is_large() {
            true => (self.time / RESTS).min(REST_MAX),
            false => Duration::ZERO,
        }
    }

    /// The line that runs this episode again. What its seed decides is not repeated in it.
    pub fn replay(&self) -> String {
        if let Some(line) = &self.companion {
            return line.clone();
        }
        if let Some(upgrade) = &self.upgrade {
            let arguments = if upgrade.no_fast_path {
                " ARGS=--no-fast-path"
            } else {
                ""
            };
            return format!(
                "make test-upgrade SEED={} NODES={}{arguments}",
                self.seed, self.nodes
            );
        }
        let usual = match self.is_unattended {
            true => Self::unattended(self.seed),
            false => Self::new(self.seed),
        };
        let mut arguments = Vec::new();
        if self.is_unattended && self.network != usual.network {
            arguments.push(format!("--network {}", network_name(self.network)));
        }
        if self.rate != usual.rate {
            arguments.push(format!("--rate {}", self.rate));
        }
        if let Some(idle_ms) = self.idle_ms {
            arguments.push(format!("--idle-ms {idle_ms}"));
        }
        if let Some(channels) = self.channels_asked {
            arguments.push(format!("--channels {channels}"));
        }
        if self.has_commands() {
            arguments.push(format!("--commands {}", self.commands));
        }
        if self.workloads != usual.workloads {
            arguments.push(format!("--workload {}", listed(&self.workloads)));
        }
        if self.secure {
            arguments.push("--secure".to_owned());
        }
        if self.backups {
            arguments.push("--backups".to_owned());
        }
        let (seed, network) = (self.seed, network_name(self.network));
        let mut line = match &self.reshape {
            Some(reshape) => {
                arguments.extend(reshape.arguments());
                let arguments = arguments.join(" ");
                format!("accord-jepsen reshape --seed {seed} --network {network} {arguments}")
            }
            None if self.is_unattended => {
                let time = duration_text(self.time);
                format!("make jepsen-unattended SEED={seed} TIME={time}")
            }
            None => format!(
                "make jepsen SEED={seed} NEMESIS={} TIME={} NODES={} NETWORK={network}",
                self.nemesis.text(),
                duration_text(self.time),
                self.nodes,
            ),
        };
        if self.reshape.is_none() && !arguments.is_empty() {
            line.push_str(&format!(" ARGS='{}'", arguments.join(" ")));
        }
        for (key, value) in &self.environment {
            line = format!("{key}={value} {line}");
        }
        line
    }

    /// How many channels the load goes to.
    pub fn channels(&self) -> u64 {
        if let Some(channels) = self.channels_asked {
            return channels;
        }
        let mut rng = Rng::new(self.seed ^ 0xc4a7);
        CHANNELS.0 + rng.below(CHANNELS.1 - CHANNELS.0 + 1)
    }

    /// Whether an agent is called.
    pub fn has_commands(&self) -> bool {
        self.workloads.contains(&Workload::Commands)
    }

    pub fn has_serial_agent(&self) -> bool {
        self.workloads.contains(&Workload::State(Kind::Tally))
    }

    /// Whether the cluster begins below the current feature level.
    pub fn begins_with_old_binary(&self) -> bool {
        self.upgrade.is_some() || self.reshape.as_ref().is_some_and(|it| it.old.is_some())
    }

    /// The number of nodes that the episode may add: one for each planned change of the membership.
    pub fn spares(&self) -> u64 {
        if let Some(reshape) = &self.reshape {
            return reshape.spares();
        }
        let mut kinds = self.nemesis.kinds();
        kinds.retain(|kind| kind.changes_membership());
        match kinds.is_empty() {
            true => 0,
            false => (plan(&kinds, self.time, self.seed).len() as u64).clamp(1, SPARES_MAX),
        }
    }

    /// The pace of moves and draining, if the episode changes the membership.
    pub fn moves(&self) -> Option<MoveOptions> {
        let moves_per_second = match self.reshape {
            Some(_) => RESHAPE_MOVES_PER_SECOND,
            None => *Rng::new(self.seed ^ 0x307e).pick(&MOVES_PER_SECOND),
        };
        (self.spares() > 0).then_some(MoveOptions {
            moves_per_second,
            drain_ms: DRAIN_MS,
        })
    }

    /// Whether clients are to pause, so that channels sleep.
    fn lulls(&self) -> bool {
        match &self.nemesis {
            Nemesis::All => true,
            Nemesis::These(kinds) => kinds.contains(&FaultKind::Lull),
        }
    }

    /// Snapshots so often that they happen in an episode, or as seldom as the product does.
    pub fn raft(&self) -> RaftOptions {
        let mut rng = Rng::new(self.seed ^ 0x5a47);
        let (after, keep) = match rng.below(4) {
            // The two versions must send each other snapshots.
            _ if self.upgrade.is_some() => (Some(40), Some(8)),
            _ if self.is_large() => (None, None),
            0 => (None, None),
            1 => (Some(500), Some(50)),
            2 => (Some(120), Some(20)),
            _ => (Some(40), Some(8)),
        };
        RaftOptions {
            snapshot_after_entries: after,
            snapshot_keep_entries: keep,
            idle_ms: self.idle_ms.or(self.lulls().then_some(DOZE_MS)),
            ..RaftOptions::default()
        }
    }

    /// The `number`th episode of a campaign that was asked for with these settings: its seed, time,
    /// size and faults follow from the campaign's seed. `possible` says which faults a network
    /// allows. If the campaign names changes of the membership, every episode has some besides its other faults.
    /// Every episode with such changes takes backups, so that replicas move between increments. A campaign with the
    /// `counter` workload adds `tally` whenever the network allows it.
    pub fn of_campaign<'a>(
        &self,
        number: u64,
        possible: impl Fn(NetworkKind) -> &'a [FaultKind],
    ) -> Self {
        let mut rng = Rng::new(
            self.seed
                .wrapping_add(number.wrapping_mul(0xd1b5_4a32_d192_ed03)),
        );
        let seed = rng.next_u64() % 1_000_000_000;
        let seconds = CAMPAIGN_LOAD_S.0 + rng.below(CAMPAIGN_LOAD_S.1 - CAMPAIGN_LOAD_S.0 + 1);
        let nodes = if rng.below(5) == 0 { 5 } else { 3 };
        let proxied = rng.below(6) == 0;
        let dozes = Rng::new(seed ^ 0xd02e).below(3) == 0;
        let network = match self.network {
            NetworkKind::Best if proxied => NetworkKind::Proxy,
            asked => asked,
        };
        let (changes, others): (Vec<FaultKind>, Vec<FaultKind>) = possible(network)
            .iter()
            .partition(|kind| kind.changes_membership());
        let mut kinds = mixed(&others, &mut rng);
        if self.nemesis != Nemesis::All || rng.below(MEMBERSHIP_EVERY) == 0 {
            kinds.extend(mixed(&changes, &mut rng));
        }
        let seconds = seconds.max(time_needed(&kinds).as_secs() + 1);
        let mut workloads = self.workloads.clone();
        let has_counter = workloads.contains(&Workload::State(Kind::Counter));
        if has_counter && shares_loopback(network) && !self.has_serial_agent() {
            workloads.push(Workload::State(Kind::Tally));
        }
        Self {
            seed,
            nodes,
            workloads,
            backups: self.backups || kinds.iter().any(|kind| kind.changes_membership()),
            nemesis: Nemesis::These(kinds),
            time: Duration::from_secs(seconds),
            network,
            idle_ms: self.idle_ms.or(dozes.then_some(DOZE_MS)),
            ..self.clone()
        }
    }
}

/// One to [`KINDS_MAX`] different kinds.
fn mixed(possible: &[FaultKind], rng: &mut Rng) -> Vec<FaultKind> {
    let count = 1 + rng.below(KINDS_MAX);
    let mut left = possible.to_vec();
    let mut kinds = Vec::new();
    while !left.is_empty() && (kinds.len() as u64) < count {
        let place = usize::try_from(rng.below(left.len() as u64)).unwrap_or(0);
        kinds.push(left.swap_remove(place));
    }
    kinds
}

/// Whether the nodes can reach an agent's server in this process.
pub(super) fn shares_loopback(network: NetworkKind) -> bool {
    matches!(network, NetworkKind::Plain | NetworkKind::Proxy)
}

pub fn network_name(kind: NetworkKind) -> &'static str {
    NETWORKS
        .iter()
        .find(|(_, known)| *known == kind)
        .map_or("best", |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replay_line_says_what_differs_from_the_usual() {
        let usual = Settings::new(7);
        assert_eq!(
            usual.replay(),
            "make jepsen SEED=7 NEMESIS=all TIME=1m NODES=3 NETWORK=best"
        );
        assert_eq!(
            Settings::unattended(7).replay(),
            "make jepsen-unattended SEED=7 TIME=1m"
        );
        let odd = Settings {
            nemesis: Nemesis::These(vec![FaultKind::Kill, FaultKind::Pause]),
            workloads: vec![Workload::Append],
            rate: 50.0,
            secure: true,
            environment: vec![("ACCORD_PLANTED".to_owned(), "lease_read".to_owned())],
            ..usual
        };
        assert_eq!(
            odd.replay(),
            "ACCORD_PLANTED=lease_read make jepsen SEED=7 NEMESIS=kill,pause TIME=1m NODES=3 \
             NETWORK=best ARGS='--rate 50 --workload append --secure'"
        );
    }

    #[test]
    fn a_campaign_derives_its_episodes_from_its_seed() {
        let campaign = Settings::new(3);
        let episodes = |settings: &Settings| -> Vec<String> {
            (0..40)
                .map(|number| settings.of_campaign(number, |_| &FaultKind::ALL).replay())
                .collect()
        };
        assert_eq!(episodes(&campaign), episodes(&campaign));
        assert_ne!(episodes(&campaign), episodes(&Settings::new(4)));
        let all: Vec<Settings> = (0..200)
            .map(|number| campaign.of_campaign(number, |_| &FaultKind::ALL))
            .collect();
        assert!(all.iter().any(|it| it.nodes == 5) && all.iter().any(|it| it.nodes == 3));
        assert!(all.iter().any(|it| it.network == NetworkKind::Proxy));
        for episode in &all {
            let Nemesis::These(kinds) = &episode.nemesis else {
                panic!("an episode names its faults");
            };
            let others = kinds.iter().filter(|kind| !kind.changes_membership());
            assert!((1..=4).contains(&others.count()));
            assert!((3..=9).contains(&episode.channels()));
            assert_eq!(episode.backups, episode.spares() > 0);
            assert_eq!(
                episode.has_serial_agent(),
                episode.network == NetworkKind::Proxy
            );
            assert_eq!(episode.backups, episode.replay().contains("--backups"));
        }
        assert!(all.iter().any(|it| it.spares() == 0) && all.iter().any(|it| it.spares() > 0));
        let named = [FaultKind::Kill, FaultKind::Drain];
        let mixing = Settings {
            nemesis: Nemesis::These(named.to_vec()),
            ..Settings::new(3)
        };
        assert!(
            (0..20).all(|number| mixing.of_campaign(number, |_| &named).nemesis == mixing.nemesis)
        );
        let alone = campaign.of_campaign(1, |_| &[FaultKind::Kill]);
        assert_eq!(alone.nemesis, Nemesis::These(vec![FaultKind::Kill]));
    }
}
