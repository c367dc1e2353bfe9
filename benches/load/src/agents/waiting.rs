//! Many jobs that wait for their askers, each in its own channel, with a checkpoint and an unfinished answer.

use std::time::{Duration, Instant};

use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use accord_jepsen::{ChannelRef, wait_until};
use serde_json::{Value, json};

use super::{Settings, Site, USER, prepare};
use crate::links::Failure;
use crate::percentiles::Percentiles;

/// The directory is always open.
const ALWAYS_OPEN: u64 = 1;
/// Several times the default idle time.
const HIBERNATION_WITHIN: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of questions that are answered in the end, to show that the jobs still exist.
const ANSWERS: usize = 100;

struct Question {
    channel: ChannelRef,
    job: String,
    id: Value,
}

/// Returns whether no channel was awake.
pub(super) async fn run(site: &Site, settings: &Settings, say: Say<'_>) -> Result<bool, Failure> {
    let questions = prepare(settings.waiting_jobs, async |number| {
        ask(site, number).await
    })
    .await?;
    let have_hibernated = || async {
        match awake(site).await.map_err(|error| error.to_string())? {
            0 => Ok(()),
            count => Err(format!("{count} channels are awake")),
        }
    };
    // The samples below report the channels that stay awake.
    let _ = wait_until("hibernation", HIBERNATION_WITHIN, have_hibernated).await;
    let (used, wakes, began) = (site.cpu_time()?, woken(site).await?, Instant::now());
    let mut awake_max = awake(site).await?;
    while began.elapsed() < settings.period {
        moment(SAMPLE_INTERVAL).await;
        awake_max = awake_max.max(awake(site).await?);
    }
    let cores = (site.cpu_time()? - used).div_duration_f64(began.elapsed());
    let wakes = woken(site).await? - wakes;
    say(&format!(
        "{} waiting jobs: at most {awake_max} channels are awake on a node, and {wakes} replicas wake in {:?}. The \
         nodes use {:.2} % of a core",
        questions.len(),
        settings.period,
        100.0 * cores,
    ));
    let mut times = Vec::new();
    for (number, question) in questions.iter().take(ANSWERS).enumerate() {
        times.push(Box::pin(answer(site, number, question)).await?);
    }
    let time = Percentiles::of(times);
    say(&format!(
        "{} answers to their questions reach a worker after p50 {:.1} ms, p99 {:.1} ms",
        time.count, time.p50_ms, time.p99_ms
    ));
    Ok(awake_max == 0 && wakes == 0.0)
}

async fn ask(site: &Site, number: usize) -> Result<Question, Failure> {
    let (api, claim) = (site.api(number), site.start_job(number).await?);
    let text = json!({"index": 0, "text": "I have a plan."});
    site.act(api, &claim, "append", text).await?;
    let question = json!({"checkpoint": {"step": "planned"}, "message": "May I go on?"});
    let response = site.act(api, &claim, "wait", question).await?;
    Ok(Question {
        channel: site.channel(&claim.channel),
        job: claim.job,
        id: response["question"]["id"].clone(),
    })
}

/// Returns the time from the answer's post to the claim of its job.
async fn answer(site: &Site, number: usize, question: &Question) -> Result<Duration, Failure> {
    let (api, began) = (site.api(number), Instant::now());
    let body = json!({"username": USER, "message": "Yes.", "reply_to": question.id});
    let target = question.channel.messages();
    let posted = api.post_json(&target, &body, &[]).await?;
    if posted.status != 201 {
        return Err(format!("cannot answer a question: {}", posted.text()).into());
    }
    let claim = site.claim(api).await?;
    let time = began.elapsed();
    if claim.job != question.job || claim.input.is_none() {
        return Err(format!("job {} did not get its answer", question.job).into());
    }
    site.act(api, &claim, "complete", json!({})).await?;
    Ok(time)
}

/// Returns the largest number of channels that one node keeps open.
async fn awake(site: &Site) -> Result<u64, Failure> {
    let mut open_max = 0;
    for api in &site.apis {
        open_max = open_max.max(api.cluster().await?.groups.open);
    }
    Ok(open_max.saturating_sub(ALWAYS_OPEN))
}

async fn woken(site: &Site) -> Result<f64, Failure> {
    let mut sum = 0.0;
    for api in &site.apis {
        sum += api.metric("accord_groups_woken_total").await?;
    }
    Ok(sum)
}
