//! Sends a subscription's events to an endpoint, with the signatures of an agent's webhook.

use std::collections::BTreeMap;
use std::sync::Arc;

use accord_raft::Pool;
use bytes::Bytes;

use super::super::http::Client;
use super::super::retry::Failure;
use super::super::retry::FailureKind;
use super::signed_headers;
use crate::config::push::PushConfig;
use crate::config::secret::Secret;
use crate::config::secret::SecretError;

/// The endpoints of this node's configuration, by name.
pub struct PushEndpoints(BTreeMap<String, Arc<PushEndpoint>>);

pub struct PushEndpoint {
    pub config: PushConfig,
    /// The requests in flight.
    pub slots: Arc<Pool>,
    secret: Secret,
    client: Client,
}

#[derive(Debug, thiserror::Error)]
#[error("endpoint \"{endpoint}\": {source}")]
pub struct PushEndpointError {
    endpoint: String,
    source: SecretError,
}

impl PushEndpoints {
    /// Reads the endpoints' secrets.
    ///
    /// # Errors
    /// Fails if a secret is missing or invalid.
    pub fn start(configs: &[PushConfig]) -> Result<PushEndpoints, PushEndpointError> {
        let mut client = None;
        let start = |config: &PushConfig| {
            let secret =
                config
                    .webhook
                    .secret
                    .read_signing()
                    .map_err(|source| PushEndpointError {
                        endpoint: config.name.clone(),
                        source,
                    })?;
            let endpoint = PushEndpoint {
                config: config.clone(),
                slots: Pool::new(config.concurrency),
                secret,
                client: client.get_or_insert_with(Client::new).clone(),
            };
            Ok((config.name.clone(), Arc::new(endpoint)))
        };
        configs
            .iter()
            .map(start)
            .collect::<Result<_, _>>()
            .map(PushEndpoints)
    }

    /// Returns each endpoint's name and signing secret.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, &Secret)> {
        self.0.iter().map(|(name, it)| (name.as_str(), &it.secret))
    }

    /// Finds an endpoint that the subscriptions of a server, or with `None` those of the cluster, may use.
    pub fn find(&self, name: &str, server: Option<[u8; 16]>) -> Option<&Arc<PushEndpoint>> {
        self.0.get(name).filter(|it| it.config.allows(server))
    }
}

impl PushEndpoint {
    /// Makes one attempt. Any 2xx status is a success, whatever its body.
    pub async fn send(&self, id: String, attempt: u32, body: Bytes) -> Result<(), Failure> {
        let headers = signed_headers(&self.secret, id, attempt, &body);
        let (url, timeouts) = (&self.config.webhook.endpoint, &self.config.webhook.timeouts);
        let sending = self.client.post(None, url, timeouts, headers, body);
        match tokio::time::timeout(timeouts.total, sending).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(failure)) if matches!(failure.kind, FailureKind::Status(200..300)) => Ok(()),
            Ok(Err(failure)) => Err(failure),
            Err(_) => {
                let detail = format!("no response within {} ms", timeouts.total.as_millis());
                Err(Failure::new(FailureKind::Timeout, detail))
            }
        }
    }
}
