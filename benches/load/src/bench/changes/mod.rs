//! The cases for edits, reactions, streams and search. Each measures its operation and a baseline of plain
//! posts under the same conditions, and checks the results that it reads.

mod pipeline;
mod reads;
mod search;
mod writes;

use std::io;

use serde::de::DeserializeOwned;

use super::BenchError;
use super::cluster::Cluster;
use super::figures::Values;
use super::workload::Crew;
use super::workload::Pace;
use super::workload::Workload;
use crate::http::Client;
use crate::http::Failure;
use crate::http::REQUEST_TIMEOUT;
use crate::tls::Trust;
use pipeline::Pipeline;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Writes,
    EditedPage,
    FinishedStream,
    Search,
}

impl Subject {
    /// Returns how many times the case runs for the measured time.
    pub fn phases(self) -> u32 {
        match self {
            Subject::Writes => 4,
            Subject::EditedPage | Subject::FinishedStream => 1,
            Subject::Search => 3,
        }
    }
}

pub async fn run(
    subject: Subject,
    load: &Workload,
    cluster: &Cluster,
) -> Result<Values, BenchError> {
    match subject {
        Subject::Writes => writes::rates(load, cluster).await,
        Subject::EditedPage => reads::edited_page(load, cluster).await,
        Subject::FinishedStream => reads::finished_stream(load, cluster).await,
        Subject::Search => search::rate(load, cluster).await,
    }
}

/// Returns why the cluster cannot run these cases, if it refuses an edit.
pub async fn refusal(cluster: &Cluster) -> Result<Option<String>, BenchError> {
    let channel = Target::create(cluster).await?;
    let client = channel.client();
    let messages = format!("{}/messages", channel.path);
    let post = client.post(
        &messages,
        r#"{"username":"u0","message":"a"}"#,
        None,
        REQUEST_TIMEOUT,
    );
    post.await.map_err(request_failed)?;
    let message = format!("{messages}/1?username=u0");
    match client
        .patch(&message, r#"{"message":"b"}"#, REQUEST_TIMEOUT)
        .await
    {
        Ok(_) => Ok(None),
        Err(Failure::Refused {
            status: 401 | 403, ..
        }) => Ok(Some("edits need anonymous_manage".to_owned())),
        Err(Failure::Refused {
            status: 404 | 405 | 501,
            ..
        }) => Ok(Some(
            "the cluster runs an older version, or its upgrade is not finalized".to_owned(),
        )),
        Err(failure) => Err(request_failed(failure)),
    }
}

/// A new channel.
#[derive(Clone)]
struct Target {
    path: String,
    /// The nodes' addresses, beginning with the channel's leader.
    nodes: Vec<String>,
    trust: Option<Trust>,
}

impl Target {
    async fn create(cluster: &Cluster) -> Result<Target, BenchError> {
        let channel = cluster.channels(&[Crew::talkers(1, 1)]).await?.remove(0);
        let mut nodes = cluster.nodes.clone();
        nodes.rotate_left(cluster.leader(&channel).await?.unwrap_or(0));
        Ok(Target {
            path: channel.path,
            nodes,
            trust: cluster.trust.clone(),
        })
    }

    /// Returns a client of the leader.
    fn client(&self) -> Client {
        Client::new(0, &self.nodes[0], self.trust.as_ref())
    }

    /// Opens a socket as the given user, and runs `work` with it on a thread of its own, which starts at once.
    fn with_socket<T: Send + 'static>(
        &self,
        user: usize,
        load: &Workload,
        work: impl FnOnce(&mut Pipeline) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T, BenchError>> {
        let target = self.clone();
        let window = match load.crews[0].pace {
            Pace::Closed { window } => window as usize,
            Pace::Rate { .. } => 1,
        };
        let thread = tokio::task::spawn_blocking(move || {
            let address = &target.nodes[user % target.nodes.len()];
            let path = format!("{}/connect?username=u{user}&receive=false", target.path);
            work(&mut Pipeline::open(
                address,
                &path,
                target.trust.as_ref(),
                window,
            )?)
        });
        async {
            let result = thread
                .await
                .map_err(io::Error::other)
                .and_then(|result| result);
            result.map_err(BenchError::Load)
        }
    }
}

/// Returns `bytes` of words that need no escaping in JSON. Texts of different numbers differ.
fn text(number: u64, bytes: usize) -> String {
    let start = format!("{number} ");
    let words = "The quick brown Fox jumps over the lazy dog "
        .chars()
        .cycle();
    start.chars().chain(words).take(bytes).collect()
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, BenchError> {
    serde_json::from_slice(body).map_err(|error| BenchError::Checks(error.to_string()))
}

fn request_failed(failure: Failure) -> BenchError {
    BenchError::Load(io::Error::other(failure))
}
