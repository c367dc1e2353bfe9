//! Renames of servers and channels.
//!
//! A linearizable list must show a name that no acknowledged rename has replaced. A rename must also release the
//! idempotency key of the creation, so that the old name can be created again.

use std::collections::BTreeMap;
use std::rc::Rc;

use accord_raft::Consistency;
use accord_raft::CreateRejection;
use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::machine::directory;
use accord_raft::machine::directory::Object;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use uuid::Uuid;

use super::active_channel;
use crate::clients::pause;
use crate::world::Common;

/// The name and the idempotency key of the objects that are created here.
const ORIGINAL: &str = "original";
/// More than the servers or channels of one run.
const LISTED_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Names {
    renames: BTreeMap<Object, Vec<Rename>>,
    /// The time at which each node began its last checked read.
    pub(super) read_ms: BTreeMap<u64, u64>,
    /// The number of creations that followed an acknowledged rename.
    pub(super) recreated: u64,
}

struct Rename {
    name: String,
    invoked_ms: u64,
    /// `None` while the rename may still take effect.
    acknowledged_ms: Option<u64>,
}

impl Names {
    pub(super) fn acknowledged(&self) -> usize {
        let all = self.renames.values().flatten();
        all.filter(|it| it.acknowledged_ms.is_some()).count()
    }

    /// Checks the name in a linearizable read that began at `began_ms`. `None` means that the list lacks the object.
    fn check(&self, object: Object, name: Option<&str>, began_ms: u64) -> Result<(), String> {
        let renames = &self.renames[&object];
        let finished = renames.iter().filter(|it| it.ended_before(began_ms));
        let Some(latest) = finished.max_by_key(|it| it.invoked_ms) else {
            return Ok(());
        };
        let shown = renames.iter().find(|it| Some(it.name.as_str()) == name);
        match shown.is_some_and(|it| !it.ended_before(latest.invoked_ms)) {
            true => Ok(()),
            false => Err(format!(
                "{object:?} has the name {name:?} after its rename to {}",
                latest.name
            )),
        }
    }
}

impl Rename {
    fn ended_before(&self, time_ms: u64) -> bool {
        self.acknowledged_ms.is_some_and(|at_ms| at_ms < time_ms)
    }
}

/// Renames the main channel, its server, and objects that were created with a key.
pub(super) async fn write(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 3_000).await;
        let Some(main) = active_channel(&common).filter(|_| !common.is_quiet(node.id())) else {
            continue;
        };
        match random() % 4 {
            0 => drop(rename(&common, &node, main.object()).await),
            1 => drop(rename(&common, &node, Object::Server(main.server)).await),
            2 => drop(reuse_name(&common, &node, Some(main.server)).await),
            _ => drop(reuse_name(&common, &node, None).await),
        }
    }
}

pub(super) async fn read(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 1_000).await;
        if let Some(main) = active_channel(&common) {
            check_lists(&common, &node, main.server).await;
        }
    }
}

async fn rename(common: &Common, node: &Node, object: Object) -> Option<()> {
    let name = format!("n{}", random());
    let index = {
        let names = &mut common.changes.borrow_mut().names;
        let renames = names.renames.entry(object).or_default();
        renames.push(Rename {
            name: name.clone(),
            invoked_ms: true_ms(),
            acknowledged_ms: None,
        });
        renames.len() - 1
    };
    let update = directory::Update {
        object,
        key: random().is_multiple_of(2).then_some(name.as_str()),
        patch: directory::Patch {
            name: Some(&name),
            ..directory::Patch::default()
        },
    };
    node.update(&update).await.ok()?;
    let names = &mut common.changes.borrow_mut().names;
    names.renames.get_mut(&object)?[index].acknowledged_ms = Some(true_ms());
    Some(())
}

/// Creates an object, renames it, and repeats the creation.
async fn reuse_name(common: &Common, node: &Node, parent: Option<[u8; 16]>) -> Option<()> {
    let renamed = create(common, node, parent).await?;
    rename(common, node, renamed).await?;
    if create(common, node, parent).await? == renamed {
        let what = format!("the old name of {renamed:?} created no new object");
        common.checker.borrow_mut().violation(what);
    }
    common.changes.borrow_mut().names.recreated += 1;
    Some(())
}

/// Creates a channel in `parent`, or else a server.
async fn create(common: &Common, node: &Node, parent: Option<[u8; 16]>) -> Option<Object> {
    let key = IdempotencyKey::parse(ORIGINAL).expect("letters are a key");
    let created = if let Some(server) = parent {
        let name = ChannelName::parse(ORIGINAL).expect("letters are a name");
        let created = node.create_channel(Uuid::from_bytes(server), name, Some(&key));
        created.await.map(|channel| channel.object())
    } else {
        let name = ServerName::parse(ORIGINAL).expect("letters are a name");
        let created = node.create_server(name, Some(&key));
        created.await.map(|server| Object::Server(server.id))
    };
    if matches!(
        created,
        Err(ExecuteError::Rejected(CreateRejection::KeyReused))
    ) {
        let what = "a renamed object still holds the key of its creation".to_owned();
        common.checker.borrow_mut().violation(what);
    }
    created.ok()
}

async fn check_lists(common: &Common, node: &Node, server: [u8; 16]) -> Option<()> {
    let (began_ms, consistency) = (true_ms(), Consistency::Linearizable);
    let servers = node.servers(consistency, None, LISTED_MAX).await.ok()?;
    let channels = node.channels(Uuid::from_bytes(server), consistency, None, LISTED_MAX);
    let channels = channels.await.ok()?.items.into_iter();
    let servers = servers.items.into_iter();
    let listed: BTreeMap<Object, String> = servers
        .map(|server| (Object::Server(server.id), server.name))
        .chain(channels.map(|channel| (channel.object(), channel.name)))
        .collect();
    let names = &mut common.changes.borrow_mut().names;
    for object in names.renames.keys() {
        let name = listed.get(object).map(String::as_str);
        if let Err(what) = names.check(*object, name, began_ms) {
            let what = format!("on node {}, {what}", node.id());
            common.checker.borrow_mut().violation(what);
        }
    }
    names.read_ms.insert(node.id(), began_ms);
    Some(())
}
