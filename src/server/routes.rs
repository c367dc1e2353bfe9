//! All routes. A route's line declares everything that the middleware does for it: [`Need`] selects the right, the
//! rate limit and the audit, and [`Takes`] the restrictions that it applies. Routes are added only here, so every
//! route has a guard, and every write refuses the restrictions that it does not list.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::MethodFilter as Method;
use axum::routing::on;
use futures_util::future::BoxFuture;

use super::directory_writes;
use super::guard;
use super::guard::Need;
use super::memory;
use crate::api::agents;
use crate::api::backups;
use crate::api::blocks;
use crate::api::changes;
use crate::api::channels;
use crate::api::cluster;
use crate::api::events;
use crate::api::health;
use crate::api::inbox;
use crate::api::jobs;
use crate::api::members;
use crate::api::membership;
use crate::api::messages;
use crate::api::metrics;
use crate::api::objects;
use crate::api::presence;
use crate::api::reads;
use crate::api::restrictions;
use crate::api::restrictions::Inputs;
use crate::api::restrictions::Takes;
use crate::api::restrictions::Takes::{Author, IfMatch, Json, Parameter, User, Writes};
use crate::api::restrictions::Target::{Ban, Block, Direct, Job, NewChannel, Object, Relation};
use crate::api::rules;
use crate::api::scheduled;
use crate::api::scrub;
use crate::api::search;
use crate::api::server_members;
use crate::api::servers;
use crate::api::state;
use crate::api::subscriptions;
use crate::api::users;
use crate::api::web;
use crate::api::work;
use crate::ops::app::App;
use crate::socket;

const DRY_RUN: Takes = Parameter("dry_run");
const ERA: Takes = Parameter("era");

/// Returns all routes. Keep each on one line: `tests/it/access` parses this file and tries every route with
/// every right and every restriction.
#[rustfmt::skip]
pub fn all(app: &Arc<App>) -> Router<Arc<App>> {
    Routes(app, Router::new())
        .add(Method::GET, "/api", Need::Nothing, crate::api::root, &[])
        .add(Method::GET, "/", Need::Nothing, web::page, &[])
        .add(Method::GET, "/docs", Need::Nothing, web::docs, &[])
        .add(Method::GET, "/web/{*file}", Need::Nothing, web::asset, &[])
        .add(Method::GET, "/openapi.json", Need::Nothing, web::openapi, &[])
        .add(Method::GET, "/accord.js", Need::Nothing, web::client, &[])
        .add(Method::GET, "/accord.d.ts", Need::Nothing, web::client_types, &[])
        .add(Method::GET, "/api/web", Need::Nothing, web::site::show, &[])
        .add(Method::GET, "/livez", Need::Nothing, health::live, &[])
        .add(Method::GET, "/readyz", Need::Nothing, health::ready, &[])
        .add(Method::GET, "/stoppable", Need::Nothing, health::stoppable, &[])
        .add(Method::GET, "/metrics", Need::Monitor, metrics::show, &[])
        .add(Method::GET, "/api/cluster", Need::Operate, cluster::overview, &[])
        .add(Method::GET, "/api/cluster/channels/{channel}", Need::Operate, cluster::channel, &[])
        .add(Method::POST, "/api/cluster/upgrade", Need::Operate, cluster::finalize_upgrade, &[])
        .add(Method::POST, "/api/cluster/erase", Need::Administer, cluster::erase, &[])
        .add(Method::POST, "/api/cluster/scrub", Need::Administer, scrub::request, &[])
        .add(Method::POST, "/api/cluster/nodes", Need::Administer, membership::add, &[Json, DRY_RUN])
        .add(Method::DELETE, "/api/cluster/nodes/{node}", Need::Administer, membership::remove, &[DRY_RUN])
        .add(Method::PUT, "/api/cluster/nodes/{node}/drain", Need::Administer, membership::drain, &[DRY_RUN])
        .add(Method::DELETE, "/api/cluster/nodes/{node}/drain", Need::Administer, membership::undrain, &[DRY_RUN])
        .add(Method::PUT, "/api/cluster/replication", Need::Administer, membership::set_replication, &[Json, DRY_RUN])
        .add(Method::POST, "/api/cluster/rebalance", Need::Administer, membership::rebalance, &[DRY_RUN])
        .add(Method::GET, "/api/cluster/moves", Need::Operate, membership::moves, &[])
        .add(Method::POST, "/api/cluster/backups/begin", Need::Administer, backups::begin, &[])
        .add(Method::POST, "/api/cluster/backups/read", Need::Administer, backups::read, &[Json])
        .add(Method::POST, "/api/cluster/backups/finish", Need::Administer, backups::finish, &[Json])
        .add(Method::POST, "/api/cluster/resume", Need::Administer, backups::resume, &[])
        .add(Method::GET, "/api/connect", Need::Socket, socket::connect_many, &[User])
        .add(Method::POST, "/api/dev/nodes/{node}/kill", Need::Operate, web::dev::kill, &[])
        .add(Method::POST, "/api/dev/nodes/{node}/start", Need::Operate, web::dev::start, &[])
        .add(Method::POST, "/api/dev/nodes", Need::Administer, web::dev_nodes::add, &[])
        .add(Method::DELETE, "/api/dev/nodes/{node}", Need::Administer, web::dev_nodes::remove, &[])
        .add(Method::GET, "/api/agents", Need::List, agents::list, &[])
        .add(Method::POST, "/api/agents/{name}/claim", Need::Work, work::claim, &[Json])
        .add(Method::GET, "/api/me/channels", Need::List, members::my_channels, &[])
        .add(Method::PATCH, "/api/me/channels/{channel}", Need::Own, inbox::set_preferences, &[Json, User])
        .add(Method::GET, "/api/me/blocks", Need::List, blocks::list, &[])
        .add(Method::PUT, "/api/me/blocks/{user}", Need::Own, blocks::block, &[User, Writes(Block)])
        .add(Method::DELETE, "/api/me/blocks/{user}", Need::Own, blocks::unblock, &[User, Writes(Block)])
        .add(Method::POST, "/api/invites/accept", Need::Own, server_members::accept_invite, &[Json, User])
        .add(Method::DELETE, "/api/users/{user}", Need::UserData, users::delete, &[Writes(Relation)])
        .add(Method::GET, "/api/users/{user}/deletion", Need::UserData, users::deletion, &[])
        .add(Method::GET, "/api/users/{user}/export", Need::UserData, users::export::page, &[])
        .add(Method::GET, "/api/servers", Need::List, servers::list, &[])
        .add(Method::POST, "/api/servers", Need::Operate, servers::create, &[Json])
        .add(Method::GET, "/api/servers/{server}", Need::List, servers::show, &[])
        .add(Method::PATCH, "/api/servers/{server}", Need::Administer, servers::update, &[Json, DRY_RUN, Writes(Object)])
        .add(Method::DELETE, "/api/servers/{server}", Need::Administer, objects::delete, &[Writes(Object)])
        .add(Method::GET, "/api/servers/{server}/usage", Need::Operate, servers::usage, &[])
        .add(Method::GET, "/api/servers/{server}/search", Need::List, search::in_server, &[])
        .add(Method::GET, "/api/servers/{server}/members", Need::Read, server_members::list, &[])
        .add(Method::PUT, "/api/servers/{server}/members/{user}", Need::Administer, server_members::add, &[Json, Writes(Relation)])
        .add(Method::DELETE, "/api/servers/{server}/members/{user}", Need::Own, server_members::remove, &[User, Writes(Relation)])
        .add(Method::GET, "/api/servers/{server}/invites", Need::Administer, server_members::invites, &[])
        .add(Method::POST, "/api/servers/{server}/invites", Need::Administer, server_members::create_invite, &[Json])
        .add(Method::DELETE, "/api/servers/{server}/invites/{invite}", Need::Administer, server_members::delete_invite, &[])
        .add(Method::GET, "/api/servers/{server}/agents", Need::List, agents::list_in_server, &[])
        .add(Method::GET, "/api/servers/{server}/agents/{name}", Need::Administer, agents::show, &[])
        .add(Method::PUT, "/api/servers/{server}/agents/{name}", Need::Administer, agents::define, &[Json])
        .add(Method::DELETE, "/api/servers/{server}/agents/{name}", Need::Administer, agents::delete, &[])
        .add(Method::POST, "/api/servers/{server}/agents/{name}/claim", Need::Work, work::claim, &[Json])
        .add(Method::GET, "/api/servers/{server}/channels", Need::List, channels::list, &[])
        .add(Method::POST, "/api/servers/{server}/channels", Need::Create, channels::create, &[Json, User, Writes(NewChannel)])
        .add(Method::POST, "/api/servers/{server}/direct", Need::Write, channels::open_direct, &[Json, User, Writes(Direct)])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}", Need::Read, channels::show, &[])
        .add(Method::PATCH, "/api/servers/{server}/channels/{channel}", Need::Administer, channels::update, &[Json, DRY_RUN, Writes(Object)])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}", Need::Delete, objects::delete, &[Writes(Object)])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/members", Need::Read, members::list, &[])
        .add(Method::PUT, "/api/servers/{server}/channels/{channel}/members/{user}", Need::Member, members::add, &[Json, User, Writes(Relation)])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/members/{user}", Need::Member, members::remove, &[User, Writes(Relation)])
        .add(Method::PUT, "/api/servers/{server}/channels/{channel}/read", Need::Read, members::mark_read, &[Json, User])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/messages", Need::Read, messages::list, &[])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/messages", Need::Write, messages::post, &[Json, Author, ERA, IfMatch])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/messages/{seq}", Need::Read, reads::message, &[])
        .add(Method::PATCH, "/api/servers/{server}/channels/{channel}/messages/{seq}", Need::Write, changes::edit, &[Json, User, ERA])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/messages/{seq}", Need::Write, changes::delete, &[User, ERA])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/messages/{seq}/replies", Need::Read, reads::replies, &[])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/messages/{seq}/reactions/{key}", Need::Read, reads::reactions, &[])
        .add(Method::PUT, "/api/servers/{server}/channels/{channel}/messages/{seq}/reactions/{key}", Need::React, changes::react, &[User, ERA])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/messages/{seq}/reactions/{key}", Need::React, changes::unreact, &[User, ERA])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/messages/{seq}/append", Need::Append, changes::append, &[Json, User, ERA])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/messages/{seq}/stop", Need::Write, changes::stop, &[User, ERA])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/search", Need::Read, reads::search, &[])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/state", Need::Read, state::show, &[])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/state", Need::Write, state::transact, &[Json, Author, ERA])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/signal", Need::Signal, state::signal, &[Json, Author])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/connect", Need::Socket, socket::connect, &[User, ERA])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/events", Need::Stream, events::stream, &[])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/presence", Need::Read, presence::show, &[])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/jobs", Need::Read, jobs::list, &[])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/jobs/{job}", Need::Read, jobs::show, &[])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/jobs/{job}", Need::Write, jobs::cancel, &[User])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/heartbeat", Need::Lease, work::heartbeat, &[Json, Writes(Job)])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/release", Need::Lease, work::release, &[Json, Writes(Job)])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/append", Need::Lease, work::append, &[Json, Writes(Job)])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/wait", Need::Lease, work::wait, &[Json, Writes(Job)])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/complete", Need::Lease, work::complete, &[Json, Writes(Job)])
        .add(Method::POST, "/api/servers/{server}/channels/{channel}/jobs/{job}/fail", Need::Lease, work::fail, &[Json, Writes(Job)])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/scheduled", Need::Read, scheduled::list, &[User])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/scheduled/{scheduled}", Need::Read, scheduled::show, &[User])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/scheduled/{scheduled}", Need::Write, scheduled::cancel, &[User])
        .add(Method::GET, "/api/subscriptions", Need::Administer, subscriptions::list, &[])
        .add(Method::GET, "/api/subscriptions/{name}", Need::Administer, subscriptions::show, &[])
        .add(Method::PUT, "/api/subscriptions/{name}", Need::Administer, subscriptions::define, &[Json])
        .add(Method::DELETE, "/api/subscriptions/{name}", Need::Administer, subscriptions::delete, &[])
        .add(Method::POST, "/api/subscriptions/{name}/pull", Need::Consume, subscriptions::pull, &[Json])
        .add(Method::POST, "/api/subscriptions/{name}/ack", Need::Consume, subscriptions::ack, &[Json])
        .add(Method::POST, "/api/subscriptions/{name}/nack", Need::Consume, subscriptions::nack, &[Json])
        .add(Method::POST, "/api/subscriptions/{name}/extend", Need::Consume, subscriptions::extend, &[Json])
        .add(Method::POST, "/api/subscriptions/{name}/isolate", Need::Administer, subscriptions::isolate, &[Json])
        .add(Method::POST, "/api/subscriptions/{name}/skip", Need::Administer, subscriptions::skip, &[Json])
        .add(Method::GET, "/api/servers/{server}/subscriptions", Need::Administer, subscriptions::list, &[])
        .add(Method::GET, "/api/servers/{server}/subscriptions/{name}", Need::Administer, subscriptions::show, &[])
        .add(Method::PUT, "/api/servers/{server}/subscriptions/{name}", Need::Administer, subscriptions::define, &[Json])
        .add(Method::DELETE, "/api/servers/{server}/subscriptions/{name}", Need::Administer, subscriptions::delete, &[])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/pull", Need::Consume, subscriptions::pull, &[Json])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/ack", Need::Consume, subscriptions::ack, &[Json])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/nack", Need::Consume, subscriptions::nack, &[Json])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/extend", Need::Consume, subscriptions::extend, &[Json])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/isolate", Need::Administer, subscriptions::isolate, &[Json])
        .add(Method::POST, "/api/servers/{server}/subscriptions/{name}/skip", Need::Administer, subscriptions::skip, &[Json])
        .add(Method::GET, "/api/grants", Need::Manage, rules::grants, &[])
        .add(Method::PUT, "/api/grants/{user}", Need::Manage, rules::grant, &[Json, Writes(Relation)])
        .add(Method::DELETE, "/api/grants/{user}", Need::Manage, rules::revoke, &[Writes(Relation)])
        .add(Method::GET, "/api/bans", Need::Manage, rules::bans, &[])
        .add(Method::PUT, "/api/bans/{user}", Need::Manage, rules::ban, &[Writes(Ban)])
        .add(Method::DELETE, "/api/bans/{user}", Need::Manage, rules::lift_ban, &[Writes(Ban)])
        .add(Method::GET, "/api/servers/{server}/grants", Need::Manage, rules::grants, &[])
        .add(Method::PUT, "/api/servers/{server}/grants/{user}", Need::Manage, rules::grant, &[Json, Writes(Relation)])
        .add(Method::DELETE, "/api/servers/{server}/grants/{user}", Need::Manage, rules::revoke, &[Writes(Relation)])
        .add(Method::GET, "/api/servers/{server}/bans", Need::Manage, rules::bans, &[])
        .add(Method::PUT, "/api/servers/{server}/bans/{user}", Need::Manage, rules::ban, &[Writes(Ban)])
        .add(Method::DELETE, "/api/servers/{server}/bans/{user}", Need::Manage, rules::lift_ban, &[Writes(Ban)])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/grants", Need::Manage, rules::grants, &[])
        .add(Method::PUT, "/api/servers/{server}/channels/{channel}/grants/{user}", Need::Manage, rules::grant, &[Json, Writes(Relation)])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/grants/{user}", Need::Manage, rules::revoke, &[Writes(Relation)])
        .add(Method::GET, "/api/servers/{server}/channels/{channel}/bans", Need::Manage, rules::bans, &[])
        .add(Method::PUT, "/api/servers/{server}/channels/{channel}/bans/{user}", Need::Manage, rules::ban, &[User, Parameter("allow_import"), Writes(Ban)])
        .add(Method::DELETE, "/api/servers/{server}/channels/{channel}/bans/{user}", Need::Manage, rules::lift_ban, &[User, Writes(Ban)])
        .1
}

struct Routes<'a>(&'a Arc<App>, Router<Arc<App>>);

impl Routes<'_> {
    fn add<T: 'static>(
        self,
        method: Method,
        path: &str,
        need: Need,
        handler: impl Handler<T, Arc<App>, Future = Responding>,
        takes: &'static [Takes],
    ) -> Self {
        // A function has no size, so this leaks no memory.
        let call = Box::leak(Box::new(move |request, app| {
            handler.clone().call(request, app)
        }));
        self.insert(method, path, need, AnyHandler(call), Inputs::new(takes))
    }

    fn insert(
        self,
        method: Method,
        path: &str,
        need: Need,
        handler: AnyHandler,
        inputs: Inputs,
    ) -> Self {
        let Routes(app, router) = self;
        // Another target would tell current values to a caller that has no credential.
        assert_eq!(need == Need::Lease, inputs.has(Writes(Job)), "{path}");
        // Without a target, the route would ignore a `server` or `channel` that narrows the change.
        assert!(
            method == Method::GET || !path.ends_with("{user}") || inputs.has_target(),
            "{path} must declare what it writes"
        );
        let writes_directory = method != Method::GET
            && (need.is_administrative() || need.changes_relations() || inputs.has(Writes(Direct)));
        let mut route = on(method, handler);
        if method != Method::GET && !inputs.has(Json) {
            route = route.route_layer(from_fn_with_state(
                app.clone(),
                restrictions::check_unread_body,
            ));
        }
        // Exempt `/api/cluster` and the paths outside the API, because operators need them on a node that is
        // out of memory.
        if path.starts_with("/api/") && !path.starts_with("/api/cluster") {
            if writes_directory {
                let layer = from_fn_with_state(app.clone(), directory_writes::take_turn);
                route = route.route_layer(layer);
            }
            route = route.route_layer(from_fn_with_state(app.clone(), memory::reserve_memory));
        }
        let guard = from_fn_with_state((app.clone(), need, inputs), guard::guard);
        Routes(app, router.route(path, route.route_layer(guard)))
    }
}

type Responding = BoxFuture<'static, Response>;

/// One type for all handlers, so that axum's services and layers are compiled once, and not for each route.
#[derive(Clone, Copy)]
struct AnyHandler(&'static (dyn Fn(Request, Arc<App>) -> Responding + Sync));

impl Handler<(), Arc<App>> for AnyHandler {
    type Future = Responding;

    fn call(self, request: Request, app: Arc<App>) -> Responding {
        (self.0)(request, app)
    }
}
