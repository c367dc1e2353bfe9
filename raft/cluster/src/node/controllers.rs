//! Lists the controllers of a node.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::Node;
use super::links;
use super::services::Services;
use crate::controllers::agenda;
use crate::controllers::bans;
use crate::controllers::clocks;
use crate::controllers::deletion;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory_lag;
use crate::controllers::disk_space;
use crate::controllers::erasure;
use crate::controllers::fast_path;
use crate::controllers::hibernation;
use crate::controllers::leadership;
use crate::controllers::level;
use crate::controllers::moves;
use crate::controllers::one_way;
use crate::controllers::profiles;
use crate::controllers::removals;
use crate::controllers::repairs;
use crate::controllers::retention;
use crate::controllers::roster;
use crate::controllers::runner::Controller;
use crate::controllers::scrub;
use crate::controllers::subscriptions;
use crate::controllers::usage;
use crate::controllers::users;
use crate::controllers::vitals;
use crate::controllers::voters;
use crate::controllers::witness;

impl Node {
    /// Runs a controller of another crate until the node stops, or until the handle aborts it.
    ///
    /// # Panics
    /// If another controller has the same name.
    pub fn spawn_controller(&self, controller: impl Controller) -> AbortHandle {
        self.services()
            .runner
            .spawn_when(std::future::ready(controller))
    }
}

#[rustfmt::skip]
pub(super) fn spawn_all(services: &Arc<Services>) {
    let Services { runner, ctx, groups, erasure, hibernation, moves, recovery, witness, .. } = &**services;
    let transport = ctx.transport().expect("the transport starts before the controllers");
    let directory = DirectoryWatch::spawn(runner, groups);
    let clock_stays_wrong = Arc::new(AtomicBool::new(false));
    let (rerouted, to_release) = watch::channel(0);
    let all = Arc::clone(services);
    let came_back = move |node| links::on_peer_up(&all, node);

    // The health of this node and its peers.
    runner.spawn(witness::DiskReports::new(witness.clone()));
    runner.spawn(repairs::SpreadRepairs(witness.clone()));
    runner.spawn_when(level::FeatureLevel::start(directory.clone()));
    runner.spawn(disk_space::DiskSpace::new(groups.clone(), hibernation.clone(), came_back));
    runner.spawn(clocks::ClockPoller::new(ctx.clone(), transport, clock_stays_wrong.clone()));
    runner.spawn_when(directory_lag::CatchUpDirectory::start(groups.clone()));
    runner.spawn(one_way::OneWayLinks::new(ctx.clone()));
    runner.spawn(profiles::SendProfile::new(services.profiles.clone(), transport.alive_changes()));
    runner.spawn(vitals::monitor::Monitor::new(groups.clone(), recovery.clone(), hibernation.clone()));

    // Damaged data.
    runner.spawn(scrub::pass::Passes::new(services.scrub.clone()));
    runner.spawn(scrub::exchange::SendReports::new(services.scrub.clone()));
    runner.spawn_when(scrub::pause::Pauses::start(services.scrub.clone(), transport.alive_changes()));
    runner.spawn(scrub::refill::Refill(services.scrub.clone()));

    // The open groups.
    runner.spawn(leadership::TransferLeadership::new(groups.clone(), clock_stays_wrong));
    runner.spawn(hibernation::sweep::Sweeper::new(hibernation.clone()));
    runner.spawn(hibernation::comparison::CompareReplicas::new(hibernation.clone()));
    runner.spawn(fast_path::ReturnToFastPath::new(groups.clone(), witness.clone()));

    // The content of channels.
    runner.spawn_when(agenda::run::Agenda::start(groups.clone()));
    runner.spawn_when(agenda::dead_leases::EndDeadLeases::start(groups.clone()));
    runner.spawn_when(bans::CopyLeftBans::start(directory.clone()));
    runner.spawn_when(removals::FinishRemovals::start(directory.clone()));
    runner.spawn_when(agenda::removed::Cancellations::start(directory.clone()));
    runner.spawn_when(retention::Enforcer::start(groups.clone()));
    runner.spawn_when(deletion::stop::StopDeleted::start(directory.clone()));
    runner.spawn_when(deletion::destroy::DestroyDeleted::start(groups.clone()));
    runner.spawn_when(deletion::purge::PurgeRows::start(directory.clone()));
    runner.spawn_when(erasure::round::Rounds::start(erasure.clone()));
    runner.spawn_when(erasure::exchange::SendReports::start(erasure.clone()));
    runner.spawn_when(erasure::floors::RaiseFloors::start(erasure.clone()));
    runner.spawn_when(erasure::floors::Reclaim::start(erasure.clone()));
    runner.spawn_when(users::DeleteUsers::start(directory.clone(), erasure.clone(), services.deletion_scans.clone()));
    runner.spawn_when(users::EraseUsers::start(directory.clone(), erasure.clone()));
    runner.spawn_when(usage::meter::Meter::start(services.usage.clone()));
    runner.spawn_when(usage::exchange::Exchange::start(services.usage.clone(), directory.clone()));

    // Durable subscriptions.
    runner.spawn(subscriptions::leading::LedChannels::new(groups.clone()));
    runner.spawn_when(subscriptions::sweep::Sweep::start(directory.clone(), transport.alive_changes()));

    // The nodes, and the placement of replicas.
    runner.spawn_when(roster::FollowRoster::start(directory.clone()));
    runner.spawn_when(roster::Announce::start(directory.clone()));
    runner.spawn(roster::FetchRoster(groups.clone()));
    runner.spawn_when(voters::DirectoryVoters::start(groups.clone()));
    runner.spawn_when(moves::coordinator::CoordinateMoves::start(moves.clone()));
    runner.spawn_when(moves::dead::ReplaceDead::start(moves.clone(), transport.alive_changes()));
    runner.spawn(moves::driver::ExpireCopies(moves.driver.clone()));
    runner.spawn_when(moves::local::Reroute::start(directory, rerouted));
    runner.spawn(moves::local::Release::new(groups.clone(), to_release));
}
