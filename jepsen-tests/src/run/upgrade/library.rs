//! A program that uses a client library during an upgrade.
//!
//! It sends `1`, `2`, … to a channel of its own until its input ends. It checks that it receives
//! each once and in order, prints their number and exits with 0.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use super::Failure;
use crate::client::api::{Api, Consistency};
use crate::client::wire::ChannelRef;
use crate::cluster::Cluster;
use crate::world::PROBE_SERVER;

const ENDS_WITHIN: Duration = Duration::from_secs(60);

pub struct Library {
    command: String,
    channel: ChannelRef,
    child: Child,
}

impl Library {
    pub async fn start(command: &str, cluster: &Cluster) -> Result<Self, Failure> {
        let channel = cluster
            .api(1)
            .new_channels(PROBE_SERVER, 1)
            .await?
            .remove(0);
        let urls: Vec<String> = cluster
            .ids()
            .iter()
            .map(|id| cluster.api_url(*id))
            .collect();
        let child = Command::new("sh")
            .args(["-c", &format!("exec {command}")])
            .env("ACCORD_URLS", urls.join(","))
            .env("ACCORD_SERVER", &channel.server)
            .env("ACCORD_CHANNEL", &channel.channel)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            command: command.to_owned(),
            channel,
            child,
        })
    }

    /// Ends the program's input, and compares its count with the channel. Returns a line to report.
    pub async fn finish(self, api: &Api) -> Result<String, Failure> {
        let command = self.command;
        let ended = tokio::time::timeout(ENDS_WITHIN, self.child.wait_with_output()).await;
        let output = ended.map_err(|_| format!("`{command}` did not end"))??;
        let printed = String::from_utf8_lossy(&output.stdout);
        let sent = match printed.trim().parse::<u64>() {
            Ok(sent) if sent > 0 && output.status.success() => sent,
            _ => return Err(format!("`{command}` printed {printed:?}, {}", output.status).into()),
        };
        let log = api
            .read_all(&self.channel, Consistency::Linearizable)
            .await?;
        let texts = log.iter().map(|message| message.message.clone());
        if !texts.eq((1..=sent).map(|number| number.to_string())) {
            let held = log.len();
            return Err(format!(
                "`{command}` sent 1 to {sent}; the channel's {held} messages differ"
            )
            .into());
        }
        Ok(format!(
            "`{command}` sent and received {sent} messages, each once and in order"
        ))
    }
}
