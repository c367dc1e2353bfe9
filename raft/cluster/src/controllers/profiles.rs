//! Exchanges each node's version, and digests of the settings that must be equal on all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::runner;
use super::runner::Controller;
use super::runner::Next;
use crate::api::HealthProblem;
use crate::api::ProblemCode;
use crate::api::ReadError;
use crate::api::format;
use crate::context::Context;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The timeout of an exchange, and the delay before a failed one is repeated.
const DEADLINE: Duration = Duration::from_secs(3);
/// Room for about a thousand settings.
const PROFILE_BYTES_MAX: usize = 128 << 10;

/// A node's description of its program and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Profile {
    pub version: String,
    /// The digest of each setting, by name. A setting is compared among the nodes that list it.
    pub settings: BTreeMap<String, u64>,
}

pub(crate) struct ExchangeProfiles;

impl Request for ExchangeProfiles {
    const KIND: u8 = 64;
    const LEVEL: u32 = 12;
    type Body = Bincode<Profile, PROFILE_BYTES_MAX>;
    /// `None` from a node that is starting. It sends its profile later.
    type Response = Bincode<Option<Profile>, PROFILE_BYTES_MAX>;
}

pub(crate) struct Profiles {
    ctx: Arc<Context>,
    own: watch::Sender<Option<Profile>>,
    peers: Mutex<BTreeMap<NodeId, Profile>>,
    logged: Mutex<Vec<HealthProblem>>,
}

impl Profiles {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Profiles> {
        Arc::new(Profiles {
            ctx: Arc::clone(ctx),
            own: watch::Sender::new(None),
            peers: Mutex::default(),
            logged: Mutex::default(),
        })
    }

    pub(crate) fn publish(&self, profile: Profile) {
        self.own.send_replace(Some(profile));
    }

    /// Returns the version that a node has last reported.
    pub(crate) fn version(&self, node: NodeId) -> Option<String> {
        match node == self.ctx.node() {
            true => self.own.borrow().as_ref().map(|it| it.version.clone()),
            false => lock(&self.peers).get(&node).map(|it| it.version.clone()),
        }
    }

    /// Reports the differences between the nodes that are up.
    pub(crate) fn problems(&self) -> Vec<HealthProblem> {
        let mut all = lock(&self.peers).clone();
        all.retain(|node, _| self.ctx.is_up(*node));
        all.extend(self.own.borrow().clone().map(|own| (self.ctx.node(), own)));
        let messages = differences(&all).into_iter();
        Vec::from_iter(messages.map(|it| ProblemCode::SettingsDiffer.of_cluster(it)))
    }

    pub(crate) fn serve(
        self: &Arc<Self>,
        from: NodeId,
        profile: Profile,
    ) -> Result<Option<Profile>, Rejection> {
        let previous = lock(&self.peers).insert(from, profile.clone());
        if previous != Some(profile) {
            self.log_new_problems();
        }
        Ok(self.own.borrow().clone())
    }

    /// Returns false if the exchange must be repeated.
    async fn exchange(&self, peer: &Peer, own: &Profile) -> bool {
        let before = lock(&self.peers).get(&peer.node()).cloned();
        let profile = match ExchangeProfiles::call(peer, own, DEADLINE).await {
            Ok(profile) => profile,
            Err(rpc::Error::Unsupported(_)) => None,
            Err(rpc::Error::Call(_) | rpc::Error::Malformed(_)) => return false,
        };
        let mut peers = lock(&self.peers);
        // A request of the peer may have overtaken the response, or the other way round.
        let current = peers.get(&peer.node());
        if current != before.as_ref() {
            return current == profile.as_ref();
        }
        match profile {
            Some(profile) => peers.insert(peer.node(), profile),
            None => peers.remove(&peer.node()),
        };
        true
    }

    fn log_new_problems(&self) {
        let problems = self.problems();
        let logged = std::mem::replace(&mut *lock(&self.logged), problems.clone());
        for problem in problems.iter().filter(|it| !logged.contains(it)) {
            tracing::warn!("{}", problem.message);
        }
    }
}

/// Describes the settings that differ. Those that divide the nodes in the same way share a message.
fn differences(profiles: &BTreeMap<NodeId, Profile>) -> Vec<String> {
    let mut by_name = BTreeMap::<&str, BTreeMap<u64, Vec<NodeId>>>::new();
    for (node, profile) in profiles {
        for (name, digest) in &profile.settings {
            let by_digest = by_name.entry(name).or_default();
            by_digest.entry(*digest).or_default().push(*node);
        }
    }
    let mut by_sides = BTreeMap::<Vec<Vec<NodeId>>, Vec<&str>>::new();
    for (name, by_digest) in by_name.into_iter().filter(|it| it.1.len() > 1) {
        let mut sides = Vec::from_iter(by_digest.into_values());
        sides.sort();
        by_sides.entry(sides).or_default().push(name);
    }
    let describe = |(sides, names): (Vec<Vec<NodeId>>, Vec<&str>)| {
        let sides = Vec::from_iter(sides.iter().map(|side| format::nodes(side)));
        format!(
            "the nodes differ in {}: one value on {}",
            names.join(", "),
            sides.join("; another on ")
        )
    };
    by_sides.into_iter().map(describe).collect()
}

/// Exchanges profiles with all peers when this node's profile or a link changes.
pub(crate) struct SendProfile {
    profiles: Arc<Profiles>,
    own: watch::Receiver<Option<Profile>>,
    alive_changes: watch::Receiver<u64>,
}

impl SendProfile {
    pub(crate) fn new(profiles: Arc<Profiles>, alive_changes: watch::Receiver<u64>) -> Self {
        SendProfile {
            own: profiles.own.subscribe(),
            profiles,
            alive_changes,
        }
    }
}

impl Controller for SendProfile {
    const NAME: &'static str = "profiles";
    const PAUSE: Duration = Duration::from_millis(200);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let Some(own) = self.own.borrow_and_update().clone() else {
            return Ok(Next::Event);
        };
        let (profiles, ctx) = (&self.profiles, &self.profiles.ctx);
        // A joining node counts too, because its mistakes should show before it serves.
        let nodes = ctx.roster.view().nodes(|_| true).into_iter();
        let peers = Vec::from_iter(nodes.filter_map(|it| ctx.peer(it)).filter(Peer::is_up));
        let done = join_all(peers.iter().map(|peer| profiles.exchange(peer, &own))).await;
        profiles.log_new_problems();
        Ok(match done.contains(&false) {
            true => Next::Beat(DEADLINE),
            false => Next::Event,
        })
    }

    async fn event(&mut self) {
        tokio::select! {
            biased;
            () = runner::changed(&mut self.own) => {}
            () = runner::changed(&mut self.alive_changes) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::format::Format;

    /// Returns a profile with the settings `a`, `b` and so on.
    fn profile(digests: &[u64]) -> Profile {
        let names = ('a'..).map(String::from);
        Profile {
            version: "1".to_owned(),
            settings: names.zip(digests.iter().copied()).collect(),
        }
    }

    #[test]
    fn a_difference_names_the_settings_and_the_nodes() {
        let check = |nodes: [&[u64]; 3], expected: &[&str]| {
            let profiles = (1..).zip(nodes.map(profile)).collect();
            assert_eq!(differences(&profiles), expected);
        };
        check([&[1, 2], &[1, 2], &[1, 2, 3]], &[]);
        check(
            [&[9, 1, 1], &[1, 2, 2], &[9, 1, 3]],
            &[
                "the nodes differ in c: one value on node 1; another on node 2; another on node 3",
                "the nodes differ in a, b: one value on nodes 1 and 3; another on node 2",
            ],
        );
    }

    #[test]
    fn golden() {
        let bytes = <ExchangeProfiles as Request>::Body::encode(&profile(&[7]));
        assert_eq!(bytes[..], [1, b'1', 1, 1, b'a', 7]);
    }
}
