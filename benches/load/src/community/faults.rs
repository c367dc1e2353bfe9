//! Runs the community and its visitors in an unattended episode of the fault tests (jepsen-tests/README.md).

use std::time::Duration;

use accord_jepsen::Cluster;
use accord_jepsen::run::companion::Companion;
use accord_jepsen::run::{Say, settings};
use accord_jepsen::workload::{Workload, names};
use accord_jepsen::world::WorldOptions;
use futures_util::future::LocalBoxFuture;

use super::backend::{AUTH_KEYS, Application, Backend};
use super::crowd::Command;
use super::residents::Residents;
use super::site::Site;
use super::tally::{Operation, Summary};
use super::{Error, Settings, table};

/// Errors that no fault explains: a gap or a repeat among a channel's messages, an unreadable response, or status 500.
const VIOLATIONS: [&str; 3] = [": out of order", "malformed", ": 500"];
/// What the users, and then the visitors, must achieve at least once.
const REQUIRED: [&[Operation]; 2] = [
    &[Operation::Post, Operation::Delivery, Operation::Agent],
    &[Operation::Join, Operation::Leave],
];

pub struct Load<'a> {
    settings: &'a Settings,
    application: Application,
    residents: Option<Residents>,
    say: Say<'a>,
}

/// Returns the settings of the episode. `rate` and `workloads` are those of its own clients. With no workloads, it
/// has the default ones.
pub fn episode(
    settings: &Settings,
    time: Duration,
    rate: f64,
    workloads: Vec<Workload>,
) -> settings::Settings {
    let Settings {
        seed,
        users,
        servers,
        posts_per_second,
        ..
    } = settings;
    let mut arguments = format!(
        "--users {users} --servers {servers} --rate {posts_per_second} --checked-rate {rate}"
    );
    if let Some(rate) = settings.tested.visits_per_second {
        arguments += &format!(" --visitors {rate}");
    }
    if !workloads.is_empty() {
        arguments += &format!(" --workload {}", names::listed(&workloads));
    }
    let replay = format!(
        "make jepsen-community SEED={seed} TIME={} ARGS='{arguments}'",
        names::duration_text(time)
    );
    let usual = settings::Settings::with_companion(*seed, replay);
    settings::Settings {
        time,
        rate,
        workloads: if workloads.is_empty() {
            usual.workloads
        } else {
            workloads
        },
        binary: Some(settings.tested.binary.clone()),
        ..usual
    }
}

impl<'a> Load<'a> {
    pub async fn new(settings: &'a Settings, say: Say<'a>) -> Result<Self, Error> {
        Ok(Self {
            settings,
            application: Application::start().await?,
            residents: None,
            say,
        })
    }

    async fn begin(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let site = Site::of(cluster, cluster.ca_file());
        let secret = std::fs::read(cluster.token_secret_file())?;
        let mut backend = Backend::new(&self.application, site, &secret)?;
        let starting =
            Residents::start(self.settings, &self.settings.tested, &mut backend, self.say);
        self.residents = Some(Box::pin(starting).await?);
        Ok(())
    }

    /// Waits until every user has reconnected and caught up.
    async fn end(&mut self) -> Result<Vec<Summary>, Error> {
        let mut residents = self.residents.take().ok_or("it has not started")?;
        let mut seen = vec![residents.users.perform(Command::CatchUp).await?];
        seen.extend(residents.report_visitors().await?);
        for (name, seen) in ["Community", "Visitors"].into_iter().zip(&seen) {
            (self.say)(&table::operations_of(name, seen));
        }
        Ok(seen)
    }
}

impl Companion for Load<'_> {
    fn configure(&self, mut options: WorldOptions) -> WorldOptions {
        options.auth_keys.push_str(AUTH_KEYS);
        options.extra.push_str(&self.application.sections());
        options.environment.push(self.application.variable());
        options
    }

    fn start<'a>(&'a mut self, cluster: &'a Cluster) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async { self.begin(cluster).await.map_err(|error| error.to_string()) })
    }

    fn stop(&mut self) -> LocalBoxFuture<'_, Vec<String>> {
        Box::pin(async {
            match self.end().await {
                Ok(seen) => (seen.iter().zip(REQUIRED))
                    .flat_map(|(seen, required)| violations(seen, required))
                    .collect(),
                Err(error) => vec![format!("the community: {error}")],
            }
        })
    }
}

fn violations(seen: &Summary, required: &[Operation]) -> Vec<String> {
    let errors = seen.errors.iter();
    let errors = errors.filter(|(label, _)| VIOLATIONS.iter().any(|it| label.contains(it)));
    let errors = errors.map(|(label, count)| format!("the community saw {count} × {label}"));
    let missing = required
        .iter()
        .filter(|it| !seen.operations.contains_key(*it));
    let missing = missing.map(|it| format!("the community completed no {} operation", it.name()));
    errors.chain(missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::community::tally::Tally;

    #[test]
    fn a_gap_is_a_violation_and_a_refusal_is_none() {
        let mut tally = Tally::default();
        tally.count_error(Operation::Post, "503 unavailable");
        tally.count_error(Operation::Delivery, "out of order");
        tally.count_error(Operation::Search, "500 internal");
        tally.record(Operation::Post, Duration::ZERO);
        tally.record(Operation::Delivery, Duration::ZERO);
        let expected = [
            "the community saw 1 × delivery: out of order",
            "the community saw 1 × search: 500 internal",
            "the community completed no agent operation",
        ];
        assert_eq!(violations(&tally.summarize(), REQUIRED[0]), expected);
    }
}
