//! The time from a command's post to the response of a waiting claim, beside the latency of a plain post.

use std::time::{Duration, Instant};

use accord_jepsen::ChannelRef;
use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use futures_util::future::try_join;
use serde_json::json;

use super::{AGENT, Settings, Site, USER, prepare};
use crate::links::Failure;
use crate::percentiles::Percentiles;

/// Enough for every node to lead some.
const CHANNELS: usize = 7;
/// Precedes both kinds of post. The claim reaches all nodes meanwhile.
const IDLE: Duration = Duration::from_millis(10);

pub(super) async fn run(site: &Site, settings: &Settings, say: Say<'_>) -> Result<(), Failure> {
    let channels = prepare(CHANNELS, async |number| site.create_channel(number).await).await?;
    let mut times = Vec::new();
    for number in 0..CHANNELS + settings.commands {
        times.push(Box::pin(round(site, &channels[number % CHANNELS], number)).await?);
    }
    // The first round in each channel elects its leader.
    let (posts, claims): (Vec<_>, Vec<_>) = times.into_iter().skip(CHANNELS).unzip();
    let (post, claim) = (Percentiles::of(posts), Percentiles::of(claims));
    say(&format!(
        "{} commands: a waiting worker has the job after p50 {:.2} ms, p99 {:.2} ms. A plain post takes p50 {:.2} ms, \
         p99 {:.2} ms. The ratios are {:.1} and {:.1}",
        claim.count,
        claim.p50_ms,
        claim.p99_ms,
        post.p50_ms,
        post.p99_ms,
        claim.p50_ms / post.p50_ms,
        claim.p99_ms / post.p99_ms,
    ));
    Ok(())
}

/// Returns the latency of a plain post, and the time from a command's post to its claim.
async fn round(
    site: &Site,
    channel: &ChannelRef,
    number: usize,
) -> Result<(Duration, Duration), Failure> {
    // Successive rounds use every pair of nodes.
    let (asker, worker) = (site.api(number), site.api(number / site.apis.len()));
    let post = async |text: &str| {
        moment(IDLE).await;
        let began = Instant::now();
        asker.post(channel, USER, text).await?;
        Ok::<_, Failure>(began)
    };
    let plain = post("a plain message").await?.elapsed();
    let claiming = async { Ok((site.claim(worker).await?, Instant::now())) };
    let command = format!("/{AGENT} go");
    let ((claim, claimed), began) = try_join(claiming, post(&command)).await?;
    let reply = json!({"message": "done"});
    site.act(worker, &claim, "complete", reply).await?;
    Ok((plain, claimed - began))
}
