//! The posts and reads between the steps, and at the end of a round.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::history::{Answer, ChannelLogs, Event};
use super::{Failure, Operator};
use crate::{Api, Consistency, Message, Response};

/// Between steps, many nodes cannot answer. The workload does not wait for their refusals.
const PROBE_WITHIN: Duration = Duration::from_millis(300);

impl Operator<'_> {
    /// Posts to every channel, and reads every channel on every running node, whether or not it is ready.
    pub(super) async fn probe(&mut self) {
        let apis = self.cluster.apis(&self.running());
        self.post_to_all(&apis, PROBE_WITHIN).await;
        let pairs = apis
            .iter()
            .flat_map(|api| (0..self.channels.len()).map(move |channel| (api, channel)));
        let reads =
            pairs.map(|(api, channel)| timeout(PROBE_WITHIN, self.read_newest(api, channel)));
        let answers = join_all(reads).await.into_iter().flatten().flatten();
        self.history.extend(answers.map(Event::Read));
    }

    /// Posts to every channel and reads it whole on every member. Fails if any request does.
    pub(super) async fn read_everything(&mut self) -> Result<Vec<ChannelLogs>, Failure> {
        let apis = self.cluster.apis(&self.cluster.ids());
        if let Some(failure) = self.post_to_all(&apis, super::STEP_WITHIN).await.pop() {
            return Err(failure);
        }
        let mut channels = Vec::new();
        for (index, channel) in self.channels.iter().enumerate() {
            let mut logs = Vec::new();
            for api in &apis {
                let messages = api.read_all(channel, Consistency::Linearizable).await?;
                logs.push(Answer {
                    messages: messages
                        .into_iter()
                        .map(|it| (it.seq, it.message))
                        .collect(),
                    ..self.read_newest(api, index).await?
                });
            }
            let replicas = apis[0].channel_view(&channel.channel).await?.replicas;
            channels.push(ChannelLogs {
                replicas: replicas.into_iter().collect(),
                logs,
            });
        }
        Ok(channels)
    }

    /// Posts once to each channel, through the nodes in turn. Returns the failures.
    async fn post_to_all(&mut self, apis: &[Api], within: Duration) -> Vec<Failure> {
        self.batches += 1;
        let pairs = apis
            .iter()
            .cycle()
            .skip(self.batches)
            .zip(0..self.channels.len());
        let results = join_all(pairs.map(|(api, channel)| self.post(api, channel, within))).await;
        let mut failures = Vec::new();
        for result in results {
            match result {
                Ok(answer) => self.history.push(Event::Acknowledged(answer)),
                Err(failure) => failures.push(failure),
            }
        }
        failures
    }

    async fn post(&self, api: &Api, channel: usize, within: Duration) -> Result<Answer, Failure> {
        let text = format!("post {}.{channel}", self.batches);
        let body = json!({ "username": "ann", "message": text });
        let path = self.channels[channel].messages();
        let response = timeout(within, api.post_json(&path, &body, &[])).await??;
        let message = Message {
            message: text,
            ..response.json()?
        };
        answer(api, channel, &response, vec![message])
    }

    async fn read_newest(&self, api: &Api, channel: usize) -> Result<Answer, Failure> {
        let path = self.channels[channel].messages() + "?limit=20&consistency=stale";
        let response = api.get(&path).await?;
        answer(api, channel, &response, response.json()?)
    }
}

fn answer(
    api: &Api,
    channel: usize,
    response: &Response,
    messages: Vec<Message>,
) -> Result<Answer, Failure> {
    Ok(Answer {
        node: api.node(),
        channel,
        era: response
            .header("accord-era")
            .ok_or("a response has no era")?
            .to_owned(),
        messages: messages
            .into_iter()
            .map(|it| (it.seq, it.message))
            .collect(),
    })
}
