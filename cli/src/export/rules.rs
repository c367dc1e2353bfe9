//! Reads the grants and bans of a server or a channel.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;

use super::lines::Object;
use super::{is_unknown_path, read_list};
use crate::error::Error;
use crate::nodes::Nodes;
use accord_common::config::rights::Right;

/// A user in a list of members, grants or bans.
#[derive(Clone, Deserialize, Serialize)]
pub struct Rule {
    pub username: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<Right>>,
    #[serde(default, skip_serializing)]
    pub banned: bool,
}

/// Reads `grants` or `bans`. Returns `None` if the caller may not.
pub async fn read(nodes: &Nodes, path: &str, list: &str) -> Result<Option<Vec<Rule>>, Error> {
    match read_list(nodes, &format!("{path}/{list}")).await {
        Err(error) if is_refused(&error) => Ok(None),
        rules => rules.map(Some),
    }
}

/// Returns whether the caller lacks a right, or the cluster a feature.
pub fn is_refused(error: &Error) -> bool {
    matches!(error.status(), Some(401 | 403 | 405 | 501)) || is_unknown_path(error)
}

/// Adds the grants and bans of all users but `members` to a line. Returns whether the caller may read them.
pub async fn add(
    nodes: &Nodes,
    path: &str,
    members: &[Object],
    line: &mut Object,
) -> Result<bool, Error> {
    let names = members.iter().filter_map(|member| member.get("username"));
    let names = names.map(|name| serde_json::from_str(name.get()));
    let names: BTreeSet<String> = names.collect::<Result<_, _>>()?;
    for list in ["grants", "bans"] {
        let Some(mut rules) = read(nodes, path, list).await? else {
            return Ok(false);
        };
        rules.retain(|rule| !names.contains(&rule.username));
        if !rules.is_empty() {
            line.insert(list.to_owned(), to_raw_value(&rules)?);
        }
    }
    Ok(true)
}
