//! Clients of a third server, which is for members only. They add, remove and block users, accept invitations, and create
//! servers by external ids.

use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Admitting;
use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::CreateRejection;
use accord_raft::ExecuteError;
use accord_raft::NewChannel;
use accord_raft::Node;
use accord_raft::Visibility;
use accord_raft::machine::directory::AcceptInvite;
use accord_raft::machine::directory::AddToServer;
use accord_raft::machine::directory::Admission;
use accord_raft::machine::directory::AdmissionRejection;
use accord_raft::machine::directory::AdmitMember;
use accord_raft::machine::directory::ChangeMember;
use accord_raft::machine::directory::CreateInvite;
use accord_raft::machine::directory::CreateServer;
use accord_raft::machine::directory::CreateServerWith;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::Patch;
use accord_raft::machine::directory::SetBlock;
use accord_raft::machine::directory::Update;
use accord_raft::machine::directory::invites::AcceptRejection;
use accord_raft::machine::directory::invites::CodeHash;
use accord_raft::machine::directory::invites::Invite;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::rules::List;
use accord_raft::machine::directory::rules::Scope;
use accord_raft::machine::directory::server_members::is_member_by;
use accord_raft::machine::keyed_id;
use accord_raft::names::ChannelName;
use accord_storage::sim::random;
use uuid::Uuid;

use super::history::Acceptance;
use super::history::Outcome;
use super::history::PeopleContents;
use super::history::PersonAction;
use super::history::Refusal;
use super::history::Standing;
use super::is_active;
use super::members::username;
use super::note;
use super::overviews;
use super::pause_between_bursts;
use super::record;
use crate::clients::below;
use crate::world::Common;

/// A member of the server and its channels, whom nobody removes.
pub(super) const HOST: &str = "host";
/// The user who comes and goes. There is one, so that nodes often change the same user at once.
pub(super) const VISITOR: &str = "visitor";
pub(super) const USES_MAX: u32 = 2;
/// The external ids of the server's channels. Both begin with both users.
pub(super) const CHANNELS: [(&str, Visibility); 2] = [
    ("private", Visibility::Private),
    ("direct", Visibility::Direct),
];
const PRIVATE: usize = 0;
const DIRECT: usize = 1;
const TEAM: &str = "team";
const EXTERNAL_IDS: [&str; 3] = [TEAM, "other", "third"];
/// More than the guests and the servers of a run.
const LISTED_MAX: usize = 1_000;

/// Creates the server and its channels. Several nodes may call this at once, and no repeat changes a user's standing.
pub(super) async fn create(common: &Common, node: &Node) -> Option<()> {
    create_server(common, node, TEAM).await?;
    for channel in [PRIVATE, DIRECT] {
        let created = open(node, channel, None).await.ok()?;
        (common.checker.borrow_mut()).placed(created.group, &created.replicas);
    }
    Some(())
}

pub(super) async fn send_bursts(common: Rc<Common>, node: Node) {
    loop {
        pause_between_bursts(&common).await;
        if !is_active(&common, &node) {
            continue;
        }
        let _burst = Rc::clone(&common.features.bursts);
        match random() % 10 {
            0..4 => change_and_look(&common, &node).await,
            4..6 => accept(&common, &node).await,
            6 => rename_and_create(&common, &node).await,
            _ => Box::pin(overviews::write_and_look(&common, &node)).await,
        };
    }
}

/// Reads the members, invitations and external ids. Returns `None` until the removals have made their cancellations.
pub(super) async fn read(node: &Node) -> Option<PeopleContents> {
    node.is_cancelling(server(), VISITOR)
        .ok()
        .filter(|it| !it)?;
    let (standing, scope) = (standing(node)?, Scope::Server(server()));
    let members = node.listed(List::Grants, scope, Consistency::Stale, "", LISTED_MAX);
    let members = members.await.ok()?.into_iter().map(|it| it.0).collect();
    let invites = node.invites(server(), Consistency::Stale).await.ok()?;
    let mut servers = Vec::new();
    for it in (node
        .servers(Consistency::Stale, None, LISTED_MAX)
        .await
        .ok()?)
    .items
    {
        let external_id = node.settings(Object::Server(it.id)).ok()?.external_id;
        servers.extend(external_id.map(|external_id| (external_id, it.id)));
    }
    Some(PeopleContents {
        standing,
        members,
        invites,
        servers,
    })
}

pub(super) async fn find_channel(node: &Node, channel: usize) -> Option<Arc<Channel>> {
    node.find_channel(channel_id(channel)).await.ok()
}

/// Changes the visitor's standing twice, and then reads it.
async fn change_and_look(common: &Common, node: &Node) -> Option<()> {
    for _ in 0..2 {
        let action = match random() % 12 {
            0..3 => PersonAction::Add,
            3..5 => PersonAction::Remove,
            5..7 => PersonAction::Admit,
            7..9 => PersonAction::Reopen,
            9 => PersonAction::AskToReturn,
            _ => PersonAction::Block(random().is_multiple_of(3)),
        };
        let sending = submit(node, action);
        record(common, |it| &mut it.person_changes, action, sending).await;
    }
    let span = common.features.history.borrow_mut().begin();
    let caught_up = node.catch_up_directory(Consistency::Linearizable);
    caught_up.await.ok()?;
    let standing = standing(node)?;
    note(common, format_args!("{standing:?}"));
    let history = &mut common.features.history.borrow_mut();
    let span = history.end(span);
    history.standings.push((span, standing));
    Some(())
}

async fn submit(node: &Node, action: PersonAction) -> Outcome<(), Refusal> {
    let (server, user) = (server(), VISITOR);
    match action {
        PersonAction::Add => outcome(
            node.change_directory(&AddToServer { server, user }).await,
            |_| None,
        ),
        PersonAction::Remove => Outcome::of(
            node.remove_from_server(server, user)
                .await
                .map_err(Into::into),
        ),
        PersonAction::Block(is_on) => {
            let (blocker, blocked) = (VISITOR, HOST);
            outcome(
                node.change_directory(&SetBlock {
                    blocker,
                    blocked,
                    is_on,
                })
                .await,
                |_| None,
            )
        }
        PersonAction::Admit => {
            let change = ChangeMember {
                user,
                channel: (server, channel_id(PRIVATE).into_bytes()),
                change: Change::Join { head: 0 },
            };
            let admission = sponsored_by(HOST);
            outcome(
                node.change_directory(&AdmitMember { change, admission })
                    .await,
                |it| match it {
                    AdmissionRejection::NotAMember => Some(Refusal::NotAMember),
                    AdmissionRejection::Blocked => Some(Refusal::Blocked),
                    AdmissionRejection::Creation(_) => None,
                },
            )
        }
        PersonAction::Reopen | PersonAction::AskToReturn => {
            let sponsor = if action == PersonAction::Reopen {
                HOST
            } else {
                VISITOR
            };
            let opened = open(node, DIRECT, Some(sponsored_by(sponsor))).await;
            outcome(opened, |it| {
                (*it == CreateRejection::NotAMember).then_some(Refusal::NotAMember)
            })
        }
    }
}

/// Reads the visitor's standing from this node's copy of the directory. No other task runs in between.
fn standing(node: &Node) -> Option<Standing> {
    let (user, server) = (username(VISITOR), server());
    let relation = |channel| {
        node.relation(&user, (server, channel_id(channel).into_bytes()))
            .ok()
    };
    let has_relation = |channel| {
        relation(channel).map(|it| it.rights != 0 || it.member.is_some() && !it.is_former())
    };
    Some(Standing {
        is_member: is_member_by(&node.rules(&user, Scope::Server(server)).ok()?, server),
        is_in: [has_relation(PRIVATE)?, has_relation(DIRECT)?],
        blocks_host: node.block_counts(VISITOR).ok()?.made > 0,
    })
}

/// Lets new guests use the first invitation that is not known to be used up. Sometimes the last guest repeats the request.
async fn accept(common: &Common, node: &Node) -> Option<()> {
    let (invite, last) = {
        let all = &common.features.history.borrow().acceptances;
        let used_up = all
            .iter()
            .filter(|it| matches!(it.outcome, Outcome::Rejected(_)));
        let invite = used_up.map(|it| it.request.invite + 1).max().unwrap_or(0);
        (invite, all.last().map(|it| it.request.clone()))
    };
    let creation = CreateInvite {
        server: server(),
        invite: Invite {
            hash: hash(invite),
            created_ms: 0,
            created_by: Some(HOST.to_owned()),
            expires_ms: None,
            uses_max: Some(USES_MAX),
            uses: 0,
        },
    };
    node.change_directory(&creation).await.ok()?;
    let new = || Acceptance {
        guest: format!("g{}", random()),
        invite,
    };
    let repeat = last.filter(|_| random().is_multiple_of(2));
    for request in [repeat.unwrap_or_else(new), new()] {
        let operation = AcceptInvite {
            server: server(),
            hash: hash(request.invite),
            user: &request.guest,
        };
        let sending = async {
            let used_up =
                |it: &AcceptRejection| (*it == AcceptRejection::UsedUp).then_some(Refusal::UsedUp);
            outcome(node.change_directory(&operation).await, used_up)
        };
        record(common, |it| &mut it.acceptances, request.clone(), sending).await;
    }
    Some(())
}

/// A rename releases an idempotency key, but no external id.
async fn rename_and_create(common: &Common, node: &Node) -> Option<()> {
    let external_id = EXTERNAL_IDS[below(EXTERNAL_IDS.len())];
    let name = format!("n{}", random());
    let update = Update {
        object: Object::Server(create_server(common, node, external_id).await?),
        key: None,
        patch: Patch {
            name: Some(&name),
            ..Patch::default()
        },
    };
    node.update(&update).await.ok()?;
    common.features.history.borrow_mut().renames += 1;
    create_server(common, node, external_id).await.map(drop)
}

async fn create_server(
    common: &Common,
    node: &Node,
    external_id: &'static str,
) -> Option<[u8; 16]> {
    let operation = CreateServerWith {
        server: CreateServer {
            id: keyed_id::of_external(None, external_id).into_bytes(),
            name: external_id,
        },
        external_id: Some(external_id),
        is_members_only: true,
        member: Some(HOST),
    };
    let sending = async { Outcome::of(node.change_directory(&operation).await.map(|it| it.id)) };
    match record(common, |it| &mut it.creations, external_id, sending).await {
        Outcome::Acknowledged(id) => Some(id),
        _ => None,
    }
}

/// Creates a channel, or opens it again. Without an admission, it checks nothing and readmits nobody, as in an import.
async fn open(
    node: &Node,
    channel: usize,
    admission: Option<Admission<'_>>,
) -> Result<Channel, ExecuteError<CreateRejection>> {
    let (external_id, visibility) = CHANNELS[channel];
    let name = ChannelName::parse(external_id).expect("letters are a name");
    let new = NewChannel {
        id: channel_id(channel),
        visibility,
        members: vec![(HOST, 0), (VISITOR, 0)],
    };
    let admitting = Admitting {
        admission,
        external_id: Some(external_id),
        former_users: Vec::new(),
    };
    (node.create_admitting(Uuid::from_bytes(server()), &name, new, admitting)).await
}

/// `refusal` returns `None` for a rejection that no request of these clients may get.
fn outcome<T, R: std::fmt::Debug>(
    result: Result<T, ExecuteError<R>>,
    refusal: fn(&R) -> Option<Refusal>,
) -> Outcome<(), Refusal> {
    match Outcome::of(result) {
        Outcome::Unknown => Outcome::Unknown,
        Outcome::Refused => Outcome::Refused,
        Outcome::Acknowledged(_) => Outcome::Acknowledged(()),
        Outcome::Rejected(it) => {
            Outcome::Rejected(refusal(&it).unwrap_or_else(|| panic!("unexpected {it:?}")))
        }
    }
}

fn sponsored_by(sponsor: &str) -> Admission<'_> {
    Admission {
        sponsor: Some(sponsor),
        manager: None,
    }
}

pub(super) fn hash(invite: u32) -> CodeHash {
    let mut hash = [0; 32];
    hash[..4].copy_from_slice(&invite.to_be_bytes());
    CodeHash(hash)
}

fn server() -> [u8; 16] {
    keyed_id::of_external(None, TEAM).into_bytes()
}

fn channel_id(channel: usize) -> Uuid {
    keyed_id::of_external(Some(Uuid::from_bytes(server())), CHANNELS[channel].0)
}
