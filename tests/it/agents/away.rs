//! A server that is not there is waited for.

use accord_jepsen::agents::{Endpoint, Script};
use accord_jepsen::{Api, Consistency, wait_until};
use serde_json::Value;

use super::{closed, cluster, reply_to, single_node, with_replies};
use crate::support::{SOON, run};

/// Waits until one of these nodes has a job that waits for an agent which is away.
async fn until_away(apis: &[Api]) {
    let line = "accord_agent_jobs_away{agent=\"ask\"} 1\n";
    let waiting = wait_until("the jobs that wait", SOON, || async {
        for api in apis {
            let metrics = api.get("/metrics").await;
            if metrics.is_ok_and(|metrics| metrics.text().contains(line)) {
                return Ok(());
            }
        }
        Err(format!("no node has {line}"))
    });
    waiting.await.unwrap();
}

#[test]
fn an_answer_comes_when_the_server_is_back_under_any_leader() {
    run(180, async {
        // A channel is notified after a sixtieth of the time.
        let (socket, ask) = closed("ask", "attempts_max = 1\naway_timeout_ms = 300000");
        let cluster = cluster(&ask.replace("attempts_max = 4\n", "")).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let leader = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
        let others: Vec<Api> = cluster
            .others(leader)
            .iter()
            .map(|it| cluster.api(*it))
            .collect();
        let other = &others[0];
        let command = other.post(&channel, "ann", "/ask why?").await.unwrap();
        until_away(&[cluster.api(leader)]).await;

        // Nothing is spent, so that one attempt is enough.
        let path = format!("{}/jobs/{}", channel.path(), command.id);
        let job: Value = other.get(&path).await.unwrap().json().unwrap();
        assert_eq!(job["state"], "pending");
        assert_eq!(job["attempt"], 0);
        let notice = wait_until("what the channel is told", SOON, || async {
            let all = other.read_all(&channel, Consistency::Linearizable).await;
            let all = all.map_err(|error| error.to_string())?;
            all.get(1).cloned().ok_or_else(|| "nothing".to_owned())
        });
        let notice = notice.await.unwrap();
        assert!(
            notice.message.starts_with("I cannot be reached"),
            "{notice:?}"
        );
        assert_eq!((notice.username.as_str(), notice.reply_to), ("ask", None));

        cluster.kill(leader).unwrap();
        until_away(&others).await;
        let endpoint = Endpoint::behind(socket.listen(64).unwrap(), Script::Kind).unwrap();
        let all = with_replies(other, &channel, 1).await;
        let reply = reply_to(&all, &command);
        assert_eq!(reply.message, Endpoint::answer_to(&command.id));
        assert_eq!(endpoint.ledger()[&command.id].calls, 1);
    });
}

#[test]
fn it_is_not_waited_for_without_end_and_not_for_what_is_cancelled() {
    run(120, async {
        let (_socket, ask) = closed("ask", "away_timeout_ms = 3000");
        let cluster = single_node(&ask).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let cancelled = api.post(&channel, "ann", "/ask one").await.unwrap();
        let path = format!("{}/jobs/{}", channel.path(), cancelled.id);
        let answer = api.send("DELETE", &path, &[], "").await.unwrap();
        assert_eq!(answer.status, 204);
        let given_up = api.post(&channel, "ann", "/ask two").await.unwrap();
        let all = with_replies(&api, &channel, 1).await;
        let expected = "No answer after 1 attempt: no connection: connection refused, for 3 s.";
        assert_eq!(reply_to(&all, &given_up).message, expected);
    });
}
