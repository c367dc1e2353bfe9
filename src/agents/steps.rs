//! Reads a job's saved steps for a request, and shows them to workers that read only the checkpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use accord_raft::HeldJob;
use accord_raft::Node;
use accord_raft::Permit;
use accord_raft::Share;
use serde_json::value::RawValue;
use serde_json::value::to_raw_value;

use super::retry::Failure;

/// The steps are in memory by themselves and within the checkpoint, and the request holds both again.
const COPIES: usize = 4;
/// The longest wait for memory. The lease has begun, and the caller may hold the memory of the state.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);

pub type Steps = BTreeMap<String, Box<RawValue>>;
type Object<'a> = BTreeMap<String, &'a RawValue>;

/// Reserves the memory for a job's steps, and then reads them.
pub async fn read(node: &Node, held: &HeldJob) -> Result<(Steps, Option<Permit>), Failure> {
    let totals = held.detail.work.fields.steps;
    if totals.count == 0 {
        return Ok((Steps::new(), None));
    }
    let unreadable = || Failure::internal("this node could not read the job's steps");
    let share = Share::of_server(Some(&held.channel.server));
    let mut memory = node.read_memory(share, Some(MEMORY_WAIT_MAX));
    let reserved = memory.wait_for(COPIES * totals.bytes).await;
    reserved.map_err(|_| unreadable())?;
    let found = node.job_steps(held).await.map_err(|_| unreadable())?;
    let parse = |(name, json)| Some((name, RawValue::from_string(json).ok()?));
    let steps: Option<Steps> = found.into_iter().map(parse).collect();
    Ok((steps.ok_or_else(unreadable)?, Some(memory.permit)))
}

/// Adds the steps to the member that the checkpoint names in `steps_in`. Returns `None` if it names no object.
pub fn merge(checkpoint: &RawValue, steps: &Steps) -> Option<Box<RawValue>> {
    let mut members: Object<'_> = serde_json::from_str(checkpoint.get()).ok()?;
    let name: String = serde_json::from_str(members.get("steps_in")?.get()).ok()?;
    let own = members.remove(&name).map_or("{}", RawValue::get);
    let mut all: Object<'_> = serde_json::from_str(own).ok()?;
    for (name, value) in steps {
        all.entry(name.clone()).or_insert(value);
    }
    let all = to_raw_value(&all).ok()?;
    members.insert(name, &all);
    to_raw_value(&members).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_merged_only_into_the_named_object_whose_entries_win() {
        let steps = serde_json::from_str(r#"{"a":1e400,"b":null}"#).unwrap();
        for (checkpoint, expected) in [
            (
                r#"{"steps_in":"s"}"#,
                Some(r#"{"s":{"a":1e400,"b":null},"steps_in":"s"}"#),
            ),
            (
                r#"{"s":{"a":2},"steps_in":"s"}"#,
                Some(r#"{"s":{"a":2,"b":null},"steps_in":"s"}"#),
            ),
            (r#"{"s":[],"steps_in":"s"}"#, None),
            (r#"{"steps_in":1}"#, None),
            (r#"{"s":{}}"#, None),
            ("7", None),
        ] {
            let merged = merge(serde_json::from_str(checkpoint).unwrap(), &steps);
            assert_eq!(merged.as_deref().map(RawValue::get), expected);
        }
    }
}
