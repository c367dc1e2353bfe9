//! The measurements. Each runs on a new cluster.

use std::time::Duration;

use accord_jepsen::run::Say;
use tokio::time::Instant;

use super::crowd::{Command, Role, Setup};
use super::deployment::Deployment;
use super::figures::{Beside, Figures, Idle, NodeCost, Period, Storm, Subscribed};
use super::group::Group;
use super::layout::Layout;
use super::neighbor::{Neighbor, STORM_TEAM};
use super::populate::populate;
use super::residents::Residents;
use super::site::Site;
use super::subscriber::Subscriber;
use super::{Error, Program, Settings, pause};
use crate::host::Processors;

/// The members of an idle browser's channel.
const IDLE_TEAM: usize = 20;
const NEWCOMERS: usize = 20;

pub struct Run<'a> {
    settings: &'a Settings,
    program: &'a Program,
    deployment: Deployment,
    say: Say<'a>,
}

impl<'a> Run<'a> {
    pub async fn start(
        settings: &'a Settings,
        program: &'a Program,
        nodes: u64,
        say: Say<'a>,
    ) -> Result<Self, Error> {
        say(&format!(
            "Starting {nodes} nodes of {}",
            program.binary.display()
        ));
        Ok(Self {
            settings,
            program,
            deployment: Deployment::start(&program.binary, nodes).await?,
            say,
        })
    }

    /// Measures the community alone. The main run also measures it beside the subscription and each neighbor.
    /// Adds each result when it is complete.
    pub async fn community(mut self, is_main: bool, figures: &mut Figures) -> Result<(), Error> {
        let starting = Residents::start(
            self.settings,
            self.program,
            &mut self.deployment.backend,
            self.say,
        );
        let mut residents = Box::pin(starting).await?;
        pause(self.settings.settle).await;
        residents.report_visitors().await?;
        figures
            .community
            .push(self.measure(&mut residents.users).await?);
        figures.visitors.extend(residents.report_visitors().await?);
        if !is_main {
            return Ok(());
        }
        if self.settings.has_subscription {
            figures.subscription = Some(self.subscribed(&mut residents.users).await?);
        }
        for kind in &self.settings.neighbors {
            figures
                .neighbors
                .push(self.beside(&mut residents.users, *kind).await?);
        }
        Ok(())
    }

    /// Measures a period with a subscription, and then another one without it.
    async fn subscribed(&self, community: &mut Group) -> Result<Subscribed, Error> {
        (self.say)("Subscription");
        let subscriber = Subscriber::subscribe(&self.deployment.backend.lines).await?;
        let measuring = async {
            pause(self.settings.settle).await;
            subscriber.take_events();
            let period = self.measure(community).await?;
            Ok::<_, Error>((period, subscriber.take_events(), subscriber.lag().await?))
        };
        let (beside, events, lag) = tokio::select! {
            measured = Box::pin(measuring) => measured?,
            Err(error) = Box::pin(subscriber.work()) => return Err(error),
        };
        subscriber.unsubscribe().await?;
        pause(self.settings.settle).await;
        Ok(Subscribed {
            beside,
            after: self.measure(community).await?,
            events,
            lag,
        })
    }

    async fn beside(&mut self, community: &mut Group, kind: Neighbor) -> Result<Beside, Error> {
        (self.say)(&format!("Neighbor: {}", kind.name()));
        let layout = kind.layout(self.settings.times, self.settings.users);
        let mut neighbor = self.group(&layout, Role::Neighbor(kind)).await?;
        for command in kind.preparation() {
            neighbor.perform(*command).await?;
        }
        pause(self.settings.settle).await;
        let before = self.measure(community).await?;
        neighbor.perform(Command::Begin).await?;
        pause(self.settings.time).await;
        // Directly after the previous period, so that the neighbor's first burst is included.
        Ok(Beside {
            kind,
            users: layout.users,
            before: before.seen,
            beside: community.perform(Command::Report).await?,
            neighbor: neighbor.perform(Command::Report).await?,
        })
    }

    /// Measures newcomers on an empty node, and again when idle browsers fill it.
    pub async fn idle(mut self) -> Result<Idle, Error> {
        let mut newcomers = self
            .group(&Layout::teams(NEWCOMERS, 1, 1), Role::Newcomers)
            .await?;
        newcomers.perform(Command::Connect).await?;
        newcomers.perform(Command::Begin).await?;
        let empty = self.measure(&mut newcomers).await?;
        let layout = Layout::teams(self.settings.browsers, IDLE_TEAM, 1);
        let mut browsers = self.group(&layout, Role::Idle).await?;
        browsers.perform(Command::Connect).await?;
        pause(self.settings.settle).await;
        browsers.perform(Command::Report).await?;
        Ok(Idle {
            count: layout.users,
            empty,
            full: self.measure(&mut newcomers).await?,
            browsers: browsers.perform(Command::Report).await?,
        })
    }

    /// Measures the return of users who were away long enough to be absent.
    pub async fn storm(mut self) -> Result<Storm, Error> {
        let layout = Layout::teams(self.settings.storm_users, STORM_TEAM.0, STORM_TEAM.1);
        let mut users = self.group(&layout, Role::Neighbor(Neighbor::Joins)).await?;
        users.perform(Command::Connect).await?;
        users.perform(Command::Disconnect).await?;
        pause(self.settings.settle).await;
        let period = self
            .period(&mut users, Command::Storm, Duration::ZERO)
            .await?;
        // Presence frames may follow after the last join.
        pause(self.settings.settle / 2).await;
        Ok(Storm {
            period,
            afterwards: users.perform(Command::Report).await?,
        })
    }

    async fn group(&mut self, layout: &Layout, role: Role) -> Result<Group, Error> {
        let people = populate(&mut self.deployment.backend, layout, self.say).await?;
        let Site { mut nodes, ca_file } = self.deployment.backend.site.clone();
        if matches!(
            role,
            Role::Idle | Role::Newcomers | Role::Neighbor(Neighbor::Connections)
        ) {
            nodes.truncate(1);
        }
        let setup = Setup {
            site: Site { nodes, ca_file },
            people,
            role,
            client: self.program.client,
            seed: self.settings.seed,
        };
        Group::start(&self.settings.generator, setup).await
    }

    async fn measure(&self, group: &mut Group) -> Result<Period, Error> {
        (self.say)(&format!("  Measuring for {:?}", self.settings.time));
        self.period(group, Command::Report, self.settings.time)
            .await
    }

    /// Measures a pause and the command after it.
    async fn period(
        &self,
        group: &mut Group,
        command: Command,
        length: Duration,
    ) -> Result<Period, Error> {
        group.perform(Command::Report).await?;
        let (before, generator, host) = (
            self.deployment.usage().await?,
            group.cpu_time()?,
            Processors::read(),
        );
        let began = Instant::now();
        pause(length).await;
        let seen = group.perform(command).await?;
        let seconds = began.elapsed().as_secs_f64();
        let nodes = self.deployment.usage().await?.into_iter().zip(before);
        let nodes = nodes.map(|(after, before)| NodeCost {
            cpu_seconds: after.cpu.saturating_sub(before.cpu).as_secs_f64(),
            fsyncs: after.fsyncs - before.fsyncs,
            resident_bytes: after.resident_bytes,
        });
        let stolen = Processors::read()
            .zip(host)
            .map(|(after, before)| after.stolen_percent(&before));
        Ok(Period {
            seconds,
            seen,
            nodes: nodes.collect(),
            generator_cpu_seconds: group.cpu_time()?.saturating_sub(generator).as_secs_f64(),
            stolen_percent: stolen.unwrap_or(0.0),
        })
    }
}
