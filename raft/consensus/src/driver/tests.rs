//! The driver on a real store, with peers that never answer. The protocol is tested in `core/tests`.

use std::time::Duration;

use std::sync::mpsc;

use accord_machine::Kind;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Options;
use accord_storage::Store;
use accord_transport::Peer;
use tokio::task::yield_now;

use super::*;
use crate::applier::NoListeners;
use crate::bootstrap::bootstrap;
use crate::opening::ConsensusOptions;
use crate::payload::BLANK;
use crate::proposal::ProposeError;

const NODE: NodeId = 2;
const FIRST: LogId = LogId { term: 0, index: 0 };
const SECOND: LogId = LogId { term: 1, index: 1 };

struct Replica {
    driver: Arc<Driver>,
    group: storage::Group,
    peers: Vec<Peer>,
    store: Store,
    _dir: tempfile::TempDir,
}

impl Replica {
    /// On node 2. The first of the voters leads term 1.
    async fn open(voters: &[NodeId], may_resume: bool) -> Replica {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Options::new(dir.path(), "test", NODE)).unwrap();
        let group = store.group(GroupId(7)).unwrap();
        bootstrap(NODE, &group, voters).await.unwrap();
        let options = ConsensusOptions {
            node: NODE,
            election_timeout: Duration::from_secs(10),
            heartbeat: Duration::from_secs(1),
            snapshot_after_entries: 1_000,
            snapshot_keep_entries: 1_000,
            fast_path: true,
        };
        let peers = vec![Peer::silent(1), Peer::silent(3)];
        let links = peers.clone();
        let peer = Arc::new(move |node| links.iter().find(|it| it.node() == node).cloned());
        let parts = ReplicaParts::new(
            &options,
            Kind::Channel,
            group.clone(),
            Arc::new(NoListeners),
            peer,
        );
        parts.learn(|knowledge| knowledge.is_on_fast_path = true);
        let driver = Driver::open(&parts, &Membership::single(voters), may_resume)
            .unwrap()
            .unwrap();
        Replica {
            driver,
            group,
            peers,
            store,
            _dir: dir,
        }
    }

    /// A request of node 1, which has the entry after the first on its disk. None if it is declined.
    async fn accept(
        &self,
        prev: LogId,
        commit: LogId,
        entries: usize,
    ) -> Option<Result<LearnsOfCommits, storage::Error>> {
        let request = FastAppend {
            leader: 1,
            term: 1,
            prev,
            commit,
            durable: 1,
            payloads: vec![BLANK; entries],
        };
        let (sender, answer) = oneshot::channel();
        self.driver
            .accept(&request, sender, |sender, answer| drop(sender.send(answer)))
            .ok()?;
        Some(answer.await.unwrap())
    }

    fn propose(&self) -> bool {
        self.driver.propose(&BLANK, Responder::new(drop)).is_ok()
    }

    fn vote(&self) -> (u64, NodeId, bool) {
        let vote = self.group.vote().unwrap();
        (vote.term, vote.node, vote.committed)
    }

    fn detached(&self) -> Vec<NodeId> {
        self.driver.inspect(|core| core.detached().to_vec())
    }
}

#[tokio::test]
async fn a_follower_with_listeners_applies_what_two_disks_hold() {
    let replica = Replica::open(&[1, NODE, 3], false).await;
    let mut progress = replica.driver.parts.published.progress();
    assert_eq!(
        replica.accept(FIRST, FIRST, 1).await,
        Some(Ok(LearnsOfCommits::ByItself))
    );
    progress.wait_for(|it| it.applied_next == 2).await.unwrap();
    drop(progress);
    assert_eq!(
        replica.accept(SECOND, FIRST, 1).await,
        Some(Ok(LearnsOfCommits::Later))
    );
    assert_eq!(replica.group.applied(), Some(SECOND));
}

#[tokio::test]
async fn a_granted_vote_is_in_the_store() {
    let replica = Replica::open(&[1, NODE, 3], false).await;
    let request = FastVoteRequest {
        candidate: 3,
        term: 4,
        last: FIRST,
        commit: FIRST,
    };
    assert!(replica.driver.grant(request, None).is_none());
    replica
        .driver
        .grant(request, Some(1))
        .unwrap()
        .wait()
        .await
        .unwrap();
    assert_eq!(replica.vote(), (4, 3, false));
}

#[tokio::test]
async fn an_elected_leader_answers_its_proposals() {
    let replica = Replica::open(&[NODE], false).await;
    assert!(replica.driver.campaign(NODE).unwrap().await);
    assert_eq!(replica.vote(), (2, NODE, true));
    let (sender, answer) = oneshot::channel();
    let responder = Responder::new(|proposal| drop(sender.send(proposal)));
    assert!(replica.driver.propose(&BLANK, responder).is_ok());
    assert!(answer.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_campaign_is_lost_with_the_links_or_with_the_end() {
    let ends: [fn(&Replica); 2] = [
        |it| it.peers.iter().for_each(Peer::lose),
        |it| it.driver.end(),
    ];
    for end in ends {
        let replica = Replica::open(&[1, NODE, 3], false).await;
        let has_won = replica.driver.campaign(1).unwrap();
        end(&replica);
        assert!(!has_won.await);
        assert_eq!(replica.vote(), (2, NODE, false), "full Raft must find it");
    }
}

#[tokio::test]
async fn no_follower_is_sent_what_the_store_does_not_take() {
    let replica = Replica::open(&[NODE, 1, 3], true).await;
    let (sender, answer) = mpsc::sync_channel(1);
    let responder = Responder::new(move |proposal| sender.send(proposal).unwrap());
    assert!(replica.driver.propose(&BLANK, responder).is_ok());
    replica.store.clone().close().await.unwrap();
    // Each request under way holds the driver weakly.
    let requests = Arc::weak_count(&replica.driver);
    assert!(requests >= 2);
    assert!(!replica.propose());
    assert_eq!(Arc::weak_count(&replica.driver), requests);
    assert_eq!(
        answer.try_recv().unwrap().unwrap_err(),
        ProposeError::Unknown
    );
}

#[tokio::test]
async fn a_follower_of_a_closed_store_refuses_and_ends() {
    let replica = Replica::open(&[1, NODE, 3], false).await;
    replica.store.clone().close().await.unwrap();
    assert_eq!(
        replica.accept(FIRST, FIRST, 1).await,
        Some(Err(storage::Error::Closed))
    );
    assert_eq!(replica.accept(SECOND, FIRST, 0).await, None);
}

/// It would wait for ever for its rows.
#[tokio::test]
async fn a_replica_that_cannot_write_what_it_applies_ends() {
    let replica = Replica::open(&[1, NODE, 3], false).await;
    replica.accept(FIRST, FIRST, 1).await.unwrap().unwrap();
    replica.store.clone().close().await.unwrap();
    while replica.accept(SECOND, SECOND, 0).await.is_some() {}
    assert_eq!(replica.group.applied(), Some(FIRST));
}

#[tokio::test]
async fn a_follower_is_detached_with_its_link_and_readmitted_from_the_store() {
    let replica = Replica::open(&[NODE, 1, 3], true).await;
    replica.peers[0].lose();
    assert!(replica.propose());
    while replica.detached().is_empty() {
        yield_now().await;
    }
    replica.peers[0].set_recovers(true);
    replica.peers[0].find();
    assert!(
        replica.driver.is_replicating(),
        "a node that recovers counts as gone"
    );
    replica.peers[0].set_recovers(false);
    assert!(!replica.driver.is_replicating());
    assert!(!replica.driver.readmit(1, LogId { term: 1, index: 4 }));
    assert!(replica.driver.readmit(1, FIRST));
    assert_eq!(replica.detached(), []);
}
