//! Proves that the checks can fail: each falsification of a correct run's history must be reported.

use std::collections::BTreeMap;
use std::process::Command;
use std::rc::Rc;

use accord_raft::QuotaExceeded;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::channel::StateRejection;
use accord_raft::machine::channel::StateSnapshot;
use accord_raft::machine::channel::TransactRejection;
use accord_raft::machine::channel::Transacted;
use accord_raft::machine::directory::members::Change;
use accord_raft::sim::Bug;
use accord_storage::sim::Loss;
use uuid::Uuid;

use super::STAGE_MS_MAX;
use super::check;
use super::history::Action;
use super::history::AppendRequest;
use super::history::ChannelContents;
use super::history::ChannelCopy;
use super::history::Contents;
use super::history::History;
use super::history::Outcome;
use super::history::PersonAction;
use super::history::QuotaAction;
use super::history::QuotaWrite;
use super::history::Recorded;
use super::history::Standing;
use super::history::Step;
use super::history::Stream;
use super::history::TeamAction;
use super::history::TeamWrite;
use super::history::TransactionRequest;
use super::people;
use super::subscriptions;
use super::workers::AGENT;
use crate::membership::calm_shape;
use crate::run::storm_shape;
use crate::world::Shape;
use crate::world::World;

/// A part of the expected violation, and the change that must cause it.
type Falsification = (&'static str, fn(&mut History));

const UNUSED_POS: Pos = Pos::of(u64::MAX);
const FULL: Outcome<u64, QuotaExceeded> = Outcome::Rejected(QuotaExceeded::StoredBytes(0));
/// Long enough for several workers to outlive their leases.
const STALLS_MS: u64 = 15_000;
/// Far longer than a failover and a drain take without faults.
const DRAIN_MS_MAX: u64 = 15_000;
const LAST_POSTS_MS: u64 = 100;
const EXERCISED: &str = "the run has used every feature";

const STATE: &[Falsification] = &[
    ("an update is lost", |history| {
        applied(history).transaction.conditions = vec![("k0".into(), Some(UNUSED_POS))];
    }),
    ("an acknowledged transaction is not at", |history| {
        rejected(history).outcome = applied(history).outcome.clone();
    }),
    ("a failed transaction was applied", |history| {
        applied(history).outcome = rejected(history).outcome.clone();
    }),
    ("were not applied together", |history| {
        let mut requests = history.transactions.iter_mut();
        let request = requests.find(|it| it.outcome.is_acknowledged() && it.message.is_some());
        request.expect(EXERCISED).message = Some([0; 16]);
    }),
    ("the sums should be", |history| {
        if let Outcome::Acknowledged(Transacted { sums, .. }) = &mut applied(history).outcome {
            sums[0] += 1;
        }
    }),
    ("no state explains the rejection", |history| {
        let mismatch = StateRejection::Mismatch(vec![Some(UNUSED_POS)]);
        rejected(history).outcome = Outcome::Rejected(TransactRejection::State(mismatch));
    }),
    ("overtook an earlier one", |history| {
        applied(history).span = history.begin();
    }),
    ("do not produce", |history| {
        let channel = applied(history).channel;
        history.final_reads[0].channels[channel].state.entries[0].value = "0".into();
    }),
    ("lacks the earlier transaction", |history| {
        let channel = applied(history).channel;
        newest_restore(history).channels[channel].state = StateSnapshot::default();
    }),
];

const MEMBERS: &[Falsification] = &[
    ("no order of the changes", |history| {
        let changes = history.member_changes.iter_mut();
        changes.for_each(|it| it.outcome = Outcome::Refused);
    }),
    ("no order of the changes", |history| {
        history.final_reads[0].user_lists[0].channels[0].1 += 1;
    }),
    ("no order of the changes", |history| {
        let mut changes = history.member_changes.iter_mut();
        let mark = changes
            .find(|it| it.is_batched && it.outcome.is_acknowledged())
            .expect(EXERCISED);
        // No list shows this mark, although its user never leaves the direct conversation.
        (mark.user, mark.channel) = ("u0".to_owned(), 2);
        mark.change = Change::Read { seq: u64::MAX };
    }),
    ("from the restore of backup", |history| {
        // The members of the direct conversation never change.
        newest_restore(history).member_lists[2].clear();
    }),
    ("disagrees with the directory's ban", |history| {
        history.ban_probes[0].is_rejected ^= true;
    }),
    ("disagrees with the directory's ban", |history| {
        history.final_reads[0].ban_probes[0].is_rejected ^= true;
    }),
    ("disagrees with the directory's ban", |history| {
        newest_restore(history).ban_probes[0].is_rejected ^= true;
    }),
];

const STREAMS: &[Falsification] = &[
    ("lacks the acknowledged Append", |history| {
        ended_stream(history).reads[0].1.body = "first0,".into();
    }),
    ("has text that no append 1 wrote", |history| {
        ended_stream(history).reads[0].1.body = "first0,first0,".into();
    }),
    ("has other parts", |history| {
        ended_stream(history).reads[0].1.details = None;
    }),
    ("behind a reused index was accepted", |history| {
        let mut appends = ended_stream(history).appends.iter_mut();
        appends.find(|it| is_reused(it));
        appends.next().expect(EXERCISED).outcome = Outcome::Acknowledged(());
    }),
    ("has the text of the rejected", |history| {
        let mut appends = ended_stream(history).appends.iter_mut();
        let reused = appends.find(|it| is_reused(it)).expect(EXERCISED);
        reused.text = reused.text.replace("other", "first");
    }),
];

const QUOTAS: &[Falsification] = &[
    ("has lost QuotaWrite", |history| {
        history.final_reads[0].quota.messages.pop_first();
    }),
    ("has lost QuotaWrite", |history| {
        newest_restore(history).quota.messages.clear();
    }),
    ("has lost QuotaWrite", |history| {
        let messages = history.final_reads[0].quota.messages.values_mut();
        messages.for_each(|it| it.details = None);
    }),
    ("has a refused or repeated write", |history| {
        let writes = history.quota_writes.iter_mut();
        writes.for_each(|it| it.outcome = FULL);
    }),
    ("has a refused or repeated write", |history| {
        let messages = &mut history.final_reads[0].quota.messages;
        let first = messages.values().next().expect(EXERCISED).clone();
        messages.insert((0, u64::MAX), first);
    }),
    ("refused a write that adds nothing", |history| {
        refuse_repeat(history, |action| matches!(action, QuotaAction::Post(_)));
    }),
    ("refused a write that adds nothing", |history| {
        refuse_repeat(history, |action| matches!(action, QuotaAction::Delete(_)));
    }),
    ("reports the usage", |history| {
        let usage = history.final_reads[0].quota.usage.as_mut();
        usage.expect(EXERCISED).stored_bytes += 1;
    }),
    ("reports the usage", |history| {
        newest_restore(history).quota.usage = None;
    }),
    ("has another quota", |history| {
        newest_restore(history).quota.quota.stored_bytes = None;
    }),
    ("does not follow the quota", |history| {
        let probe = history.quota_probes.iter_mut().find(|it| it.is_full);
        probe.expect(EXERCISED).outcome = Outcome::Acknowledged(1);
    }),
    ("does not follow the quota", |history| {
        history.quota_probes.last_mut().expect(EXERCISED).outcome = FULL;
    }),
];

const PEOPLE: &[Falsification] = &[
    ("for the visitor, no order", |history| {
        revive(history, &[PersonAction::Remove], 0);
    }),
    ("for the visitor, no order", |history| {
        revive(
            history,
            &[
                PersonAction::Remove,
                PersonAction::Add,
                PersonAction::AskToReturn,
            ],
            1,
        );
    }),
    ("for the visitor, no order", |history| {
        history.final_reads[0].people.standing.blocks_host ^= true;
    }),
    ("uses of invitation", |history| {
        history.final_reads[0].people.invites[0].uses += 1;
    }),
    ("has admitted 3 guests", |history| {
        let mut extra = history.acceptances[0].clone();
        (extra.request.guest, extra.outcome) = ("extra".to_owned(), Outcome::Unknown);
        history.acceptances.push(extra);
        let found = &mut history.final_reads[0].people;
        found.members.push("extra".to_owned());
        found.invites[0].uses += 1;
    }),
    ("has lost the guest", |history| {
        let found = &mut newest_restore(history).people;
        (found.members, found.invites) = Default::default();
    }),
    ("has the refused guest", |history| {
        history.final_reads[0]
            .people
            .members
            .push("extra".to_owned());
    }),
    ("for the external id", |history| {
        let servers = &mut history.final_reads[0].people.servers;
        servers.push((servers[0].0.clone(), [0; 16]));
    }),
    ("for the external id", |history| {
        newest_restore(history).people.servers.clear();
    }),
    ("has lost the scheduled", |history| {
        team_write(history, |it| it == TeamAction::Schedule)
            .request
            .author = people::HOST;
        newest_restore(history).team.scheduled.clear();
    }),
    ("has not cancelled", |history| {
        let write = team_write(history, |it| it == TeamAction::Schedule);
        (write.request.author, write.span.ended) = (people::VISITOR, Some(0));
        let id = write.request.id;
        history.final_reads[0].team.scheduled.push(id);
    }),
];

const OVERVIEWS: &[Falsification] = &[
    ("a client's search misses", |history| {
        let all = history.overviews.iter_mut();
        all.for_each(|(_, it)| it.found.clear());
        history
            .team_writes
            .retain(|it| !matches!(it.request.action, TeamAction::Delete(_)));
    }),
    ("a client's preview is older than", |history| {
        let all = history
            .overviews
            .iter_mut()
            .flat_map(|(_, it)| &mut it.previews);
        all.for_each(|it| it.last = None);
    }),
    ("search shows the text of", |history| {
        let deleted = deleted_message(history);
        newest_restore(history).team.overview.found.push(deleted);
    }),
    ("preview shows the text of", |history| {
        let (channel, message) = deleted_message(history);
        history
            .team_writes
            .retain(|it| it.request.action != TeamAction::Post);
        let last = &mut history.final_reads[0].team.overview.previews[channel].last;
        last.as_mut().expect(EXERCISED).message = message;
    }),
    ("is not its last message", |history| {
        history.final_reads[0]
            .team
            .messages
            .iter_mut()
            .for_each(|it| drop(it.pop_last()));
    }),
    ("mentions of", |history| {
        newest_restore(history).team.overview.previews[0].mentions += 1;
    }),
    ("but reads have", |history| {
        let mut phantom = deleted_message(history);
        phantom.1.seq = u64::MAX;
        history.final_reads[0].team.overview.found.push(phantom);
    }),
];

const MESSAGES: &[Falsification] = &[
    ("lacks the acknowledged message", |history| {
        restored_channel(history).head = 0;
    }),
    ("is ahead of the original", |history| {
        restored_channel(history).head = u64::MAX;
    }),
    ("has a gap", |history| {
        restored_channel(history).messages.pop_first();
    }),
    ("and the original Some", |history| {
        restored_post(history).body = "never written".into();
    }),
    ("has lost the text", |history| {
        let post = restored_post(history);
        post.body = "".into();
        let seq = post.seq;
        history.final_reads[0].channels[0].messages.remove(&seq);
    }),
];

const WORKERS: &[Falsification] = &[
    ("has a second answer", |history| {
        let answer = completed_answer(history).clone();
        history.final_reads[0].channels[0]
            .messages
            .insert(u64::MAX, answer);
    }),
    ("has no answer", |history| {
        completed_answer(history).agent = None;
    }),
    ("is not the text of one attempt", |history| {
        let answer = completed_answer(history);
        answer.body = answer.body.repeat(2).into();
    }),
    ("has lost its completion", |history| {
        let details = completed_answer(history).details.get_or_insert_default();
        details.is_interrupted = true;
    }),
    ("lacks the last checkpoint", |history| {
        let lease = history.leases.iter_mut().find(|it| it.checkpoint.is_some());
        lease.expect(EXERCISED).checkpoint = Some("other".to_owned());
    }),
    ("lacks a saved step", |history| {
        let saved = history.leases.iter_mut().filter_map(|it| it.saved.as_mut());
        saved.for_each(BTreeMap::clear);
    }),
    ("has a step that no action saved", |history| {
        let saved = history.leases.iter_mut().find_map(|it| it.saved.as_mut());
        saved.expect(EXERCISED).insert("1".into(), "1".into());
    }),
    ("has another attempt after a release", |history| {
        let mut first = history.leases[0].clone();
        (first.job, first.steps, first.is_orphan) = (Uuid::nil(), Vec::new(), false);
        let mut next = first.clone();
        (next.number, next.attempt) = (first.number + 1, first.attempt + 1);
        first.steps.push(Step {
            action: Action::Release(None),
            span: first.span,
            outcome: Outcome::Acknowledged(()),
        });
        history.leases.extend([first, next]);
    }),
    ("lacks the answer to its question", |history| {
        history
            .leases
            .iter_mut()
            .for_each(|it| it.has_input = false);
    }),
    ("has acted after its end", |history| {
        let step = Step {
            action: Action::Retry,
            span: history.begin(),
            outcome: Outcome::Acknowledged(()),
        };
        history
            .leases
            .iter_mut()
            .for_each(|it| it.steps.push(step.clone()));
    }),
    ("knows a lease of the original", |history| {
        history.restored_leases[0] = true;
    }),
];

const MIRRORS: &[Falsification] = &[
    ("is None, but a read returns Some(Message", |history| {
        mirrored_channel(history).messages.pop_last();
    }),
    ("but a read returns None", |history| {
        let state = &mut mirrored_channel(history).state;
        state.insert("unwritten".into(), ("1".into(), UNUSED_POS));
    }),
    ("it was never delivered", |history| {
        history.comparisons[0].mirror.pop_first();
    }),
    ("it does not exist", |history| {
        let restored = history.comparisons.last_mut().expect(EXERCISED);
        restored.fresh.pop_first();
    }),
];

#[test]
fn every_falsified_history_is_caught() -> Result<(), String> {
    let history = history_without_faults(0)?;
    check::all(&history)?;
    let all = [
        STATE, MEMBERS, STREAMS, WORKERS, QUOTAS, PEOPLE, OVERVIEWS, MESSAGES, MIRRORS,
    ];
    for (expected, falsify) in all.concat() {
        let mut falsified = history.clone();
        falsify(&mut falsified);
        let result = check::all(&falsified);
        let is_caught = result.as_ref().is_err_and(|what| what.contains(expected));
        assert!(is_caught, "expected {expected:?}, got {result:?}");
    }
    Ok(())
}

/// The planted bug's switch affects the whole process, so this test runs itself in another one.
#[test]
fn appends_of_stale_leases_are_caught() {
    const IS_PLANTED: &str = "ACCORD_SIM_UNFENCED";
    const NAME: &str = "features::falsified::appends_of_stale_leases_are_caught";
    if std::env::var_os(IS_PLANTED).is_some() {
        accord_raft::machine::channel::planted::unfence_appends();
        let checked = history_without_faults(STALLS_MS).and_then(|history| check::all(&history));
        return eprintln!("{checked:?}");
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([NAME, "--exact", "--nocapture"]);
    let output = child.env(IS_PLANTED, "1").output().unwrap();
    let reported = String::from_utf8_lossy(&output.stderr);
    assert!(
        reported.contains("is not the text of one attempt"),
        "{reported}"
    );
}

#[test]
fn a_subscription_that_forgets_sleeping_channels_is_caught() {
    for seed in 0..2 {
        assert_eq!(drain_without_leader(seed, None), Ok(()), "seed {seed}");
        let result = drain_without_leader(seed, Some(Bug::ForgottenSleepers));
        let is_caught = (result.as_ref()).is_err_and(|it| it.contains("lacks the last message"));
        assert!(is_caught, "seed {seed}: {result:?}");
    }
}

/// A channel's leader dies with a backlog, and the channel sleeps when the workers start. In odd seeds, it is asleep
/// before that death.
fn drain_without_leader(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 1,
        idle_ms: 400,
        has_agenda: false,
        ..calm_shape(seed, 3, 3, 1)
    });
    accord_raft::sim::plant(bug);
    world.acknowledge(5, STAGE_MS_MAX)?;
    let (common, mut nodes) = (Rc::clone(&world.common), world.ids());
    let channel = super::channels::get(&common, 0);
    let (node, server) = (common.nodes.borrow()[&1].clone(), channel.server);
    common.orders.borrow_mut().on_node(1, async move {
        for scope in [None, Some(server)] {
            subscriptions::create(&node, scope)
                .await
                .expect("the cluster has no fault yet");
        }
    });
    world.acknowledge(200, STAGE_MS_MAX)?;
    let leader = world.leader(channel.group).ok_or("no leader")?;
    world.quieten(&nodes);
    // A post that ends under the next leader would queue the channel there.
    world.pass(LAST_POSTS_MS)?;
    if seed % 2 == 1 {
        world.until("all sleep", STAGE_MS_MAX, |it| it.is_asleep(&nodes))?;
    }
    world.crash(leader, Loss::Unsynced);
    nodes.retain(|node| *node != leader);
    world.until("the others sleep", STAGE_MS_MAX, |it| it.is_asleep(&nodes))?;
    for (id, node) in common.nodes.borrow().clone() {
        let shared = Rc::clone(&common);
        common.orders.borrow_mut().on_node(id, async move {
            subscriptions::spawn_workers(&shared, &node, &shared.features.mirrors);
        });
    }
    subscriptions::drain(&mut world, DRAIN_MS_MAX)
}

/// Runs the clients for `ms`, and then until they have used every feature.
fn history_without_faults(ms: u64) -> Result<History, String> {
    let mut world = World::new(Shape {
        clients_per_node: 1,
        has_agenda: false,
        ..storm_shape(0)
    });
    world.pass(ms)?;
    super::exercise(&mut world)?;
    // The second backup from now begins after every feature has been used.
    let backups = |world: &World| world.common.features.history.borrow().backups.len();
    let wanted = backups(&world) + 2;
    world.until("two more backups have ended", STAGE_MS_MAX, |world| {
        backups(world) >= wanted
    })?;
    super::complete_history(&mut world)
}

fn applied(history: &mut History) -> &mut TransactionRequest {
    let mut requests = history.transactions.iter_mut();
    requests
        .find(|it| it.outcome.is_acknowledged())
        .expect(EXERCISED)
}

fn rejected(history: &mut History) -> &mut TransactionRequest {
    let mut requests = history.transactions.iter_mut();
    let is_rejected = |it: &&mut TransactionRequest| matches!(it.outcome, Outcome::Rejected(_));
    requests.find(is_rejected).expect(EXERCISED)
}

fn ended_stream(history: &mut History) -> &mut Stream {
    let mut streams = history.streams.iter_mut();
    streams
        .find(|it| it.appends.iter().any(is_reused))
        .expect(EXERCISED)
}

fn completed_answer(history: &mut History) -> &mut Message {
    let channels = history.final_reads[0].channels.iter_mut();
    let mut messages = channels.flat_map(|it| it.messages.values_mut());
    let is_completed = |it: &&mut Message| {
        let has_ended = it.details.as_ref().is_none_or(|it| !it.is_interrupted);
        it.agent.as_deref() == Some(AGENT) && it.reply_to.is_some() && has_ended
    };
    messages.find(is_completed).expect(EXERCISED)
}

fn mirrored_channel(history: &mut History) -> &mut ChannelCopy {
    let mut channels = history.comparisons[0].mirror.values_mut();
    channels
        .find(|it| !it.messages.is_empty())
        .expect(EXERCISED)
}

fn is_reused(append: &AppendRequest) -> bool {
    append.outcome == Outcome::Rejected(ChangeRejection::IndexReused)
}

/// Adds a late repeat of an acknowledged write, which the full server refuses.
fn refuse_repeat(history: &mut History, is_wanted: fn(&QuotaAction) -> bool) {
    let mut writes = history.quota_writes.iter();
    let found = writes.find(|it| it.outcome.is_acknowledged() && is_wanted(&it.action));
    let original = found.expect(EXERCISED).clone();
    let span = history.begin();
    history.quota_writes.push(QuotaWrite {
        span,
        outcome: FULL,
        ..original
    });
}

/// Adds these changes at the end, and then a read in which the visitor still has a channel.
fn revive(history: &mut History, actions: &[PersonAction], channel: usize) {
    for &request in actions {
        let (span, outcome) = (history.begin(), Outcome::Acknowledged(()));
        let span = history.end(span);
        history.person_changes.push(Recorded {
            request,
            span,
            outcome,
        });
    }
    let standing = Standing {
        is_member: actions.contains(&PersonAction::Add),
        is_in: [0, 1].map(|it| it == channel),
        ..history.final_reads[0].people.standing
    };
    let span = history.begin();
    let span = history.end(span);
    history.standings.push((span, standing));
}

fn team_write(
    history: &mut History,
    is_wanted: fn(TeamAction) -> bool,
) -> &mut Recorded<TeamWrite, u64, ()> {
    let mut writes = history.team_writes.iter_mut();
    writes
        .find(|it| it.outcome.is_acknowledged() && is_wanted(it.request.action))
        .expect(EXERCISED)
}

/// Returns a deleted message with a text, and its channel.
fn deleted_message(history: &mut History) -> (usize, Message) {
    let deletion = team_write(history, |it| matches!(it, TeamAction::Delete(_)));
    let (channel, Outcome::Acknowledged(seq)) =
        (deletion.request.channel, deletion.outcome.clone())
    else {
        unreachable!("the deletion was acknowledged");
    };
    let mut message = history.final_reads[0].team.messages[channel][&seq].clone();
    message.body = "deleted".into();
    (channel, message)
}

fn newest_restore(history: &mut History) -> &mut Contents {
    let restores = history.restores.iter_mut();
    &mut restores.max_by_key(|it| it.0.number).expect(EXERCISED).1
}

fn restored_channel(history: &mut History) -> &mut ChannelContents {
    &mut newest_restore(history).channels[0]
}

/// Returns a restored message that belongs to no stream and no transaction.
fn restored_post(history: &mut History) -> &mut Message {
    let requests = history.transactions.iter();
    let ids: Vec<_> = requests.filter_map(|it| it.message).collect();
    let mut messages = restored_channel(history).messages.values_mut();
    messages
        .find(|it| it.details.is_none() && !ids.contains(&it.id))
        .expect(EXERCISED)
}
