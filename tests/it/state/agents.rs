//! Webhook agents with `state` and `serial`.

use accord_jepsen::agents::http::{Request, answer};
use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use super::{transact, values};
use crate::agents::{reply_to, with_replies};
use crate::support::{SOON, options, run, started};

/// A cluster whose agent `/rules` calls the test.
struct Rules {
    cluster: Cluster,
    api: Api,
    channel: ChannelRef,
    listener: TcpListener,
    _secret: tempfile::NamedTempFile,
}

/// A request that awaits its response.
struct Call {
    stream: TcpStream,
    key: String,
    body: Value,
}

impl Rules {
    async fn start(nodes: u64) -> Rules {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "hush").unwrap();
        let extra = format!(
            "\n[[agent]]\nname = 'rules'\nkind = 'webhook'\nurl = 'http://{}/'\nsecret_file = {:?}\n\
             state = true\nserial = true\nattempts_max = 5\nbackoff_ms = 20\n",
            listener.local_addr().unwrap(),
            secret.path()
        );
        let cluster = started(ClusterOptions {
            extra,
            ..options(nodes)
        })
        .await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        Rules {
            cluster,
            api,
            channel,
            listener,
            _secret: secret,
        }
    }

    async fn call(&self) -> Call {
        loop {
            let (mut stream, _) = self.listener.accept().await.unwrap();
            // A node connects before it claims an attempt, and may then send nothing.
            if let Ok(request) = Request::read(&mut stream).await {
                let key = request.header("idempotency-key").unwrap().to_owned();
                assert_eq!(request.header("webhook-id"), Some(&*key));
                let body = serde_json::from_slice(&request.body).unwrap();
                return Call { stream, key, body };
            }
        }
    }
}

impl Call {
    async fn respond(&mut self, status: &str, state: Value) {
        let body = json!({"message": "done", "state": state}).to_string();
        // The node may have been killed.
        let _ = answer(&mut self.stream, status, "application/json", "", &body).await;
    }

    /// Appends the command's text to the key `_log`, without a condition.
    async fn append(&mut self) {
        let log = self.body["state"]["values"]["_log"]["value"]
            .as_str()
            .unwrap_or("");
        let log = format!("{log}{}", self.body["text"].as_str().unwrap());
        self.respond("200 OK", json!({"set": {"_log": log}})).await;
    }
}

#[test]
fn a_serial_agent_applies_each_command_once_and_in_order_through_a_failover() {
    run(180, async {
        let it = Rules::start(3).await;
        for (text, user) in "abcdef".chars().zip(["ada", "ada", "bea"].iter().cycle()) {
            it.api
                .post(&it.channel, user, &format!("/rules {text}"))
                .await
                .unwrap();
        }
        it.call().await.respond("500 Oops", Value::Null).await;
        it.call().await.append().await;
        let mut interrupted = it.call().await;
        let leader = it.api.leader_of(&it.channel, SOON).await.unwrap();
        it.cluster.kill(leader).unwrap();
        interrupted.append().await;
        let api = it.cluster.api(it.cluster.others(leader)[0]);
        let serve = async {
            let mut repeated = it.call().await;
            assert_eq!(
                (&repeated.key, &repeated.body),
                (&interrupted.key, &interrupted.body)
            );
            repeated.append().await;
            loop {
                it.call().await.append().await;
            }
        };
        tokio::select! {
            _ = with_replies(&api, &it.channel, 6) => {}
            () = serve => {}
        }
        assert_eq!(values(&api, &it.channel).await, json!({"_log": "abcdef"}));
    });
}

#[test]
fn failed_conditions_cause_a_new_call_with_fresh_state_and_a_new_key() {
    run(120, async {
        let it = Rules::start(1).await;
        let (api, channel) = (&it.api, &it.channel);
        let command = api.post(channel, "ada", "/rules go").await.unwrap();
        let mut first = it.call().await;
        assert_eq!(first.body["state"], json!({"pos": "0", "values": {}}));
        transact(api, channel, json!({"set": {"n": 5}})).await;
        first
            .respond("200 OK", json!({"if": {"n": null}, "set": {"lost": 1}}))
            .await;
        let mut second = it.call().await;
        assert_eq!(
            second.body["state"],
            json!({"pos": "1.1", "values": {"n": {"value": 5, "version": "1.1"}}})
        );
        second
            .respond("200 OK", json!({"if": {"n": "9"}, "set": {"lost": 1}}))
            .await;
        let mut third = it.call().await;
        assert!(first.key != second.key && second.key != third.key && third.key != first.key);
        third
            .respond("200 OK", json!({"if": {"n": "1.1"}, "add": {"n": 1}}))
            .await;
        assert_eq!(
            reply_to(&with_replies(api, channel, 1).await, &command).message,
            "done"
        );

        let mut replies = 1;
        for (state, calls, cause) in [
            (
                json!({"if": {"n": null}, "set": {"lost": 1}}),
                5,
                "conditions on the state failed",
            ),
            (
                json!({"set": {"lost": 1}, "add": {"n": i64::MAX}}),
                1,
                "does not fit into 64 bits",
            ),
            (json!({"set": {"": 1}}), 5, "is invalid"),
        ] {
            let command = api.post(channel, "ada", "/rules go").await.unwrap();
            for _ in 0..calls {
                it.call().await.respond("200 OK", state.clone()).await;
            }
            replies += 1;
            let all = with_replies(api, channel, replies).await;
            assert!(reply_to(&all, &command).message.contains(cause), "{all:?}");
        }
        assert_eq!(values(api, channel).await, json!({"n": 6}));
    });
}
