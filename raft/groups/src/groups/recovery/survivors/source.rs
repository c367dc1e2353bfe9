//! Asks the source of `accord recover` which copy of a group continues.

use std::time::Duration;

use accord_storage::GroupId;
use accord_transport::CallError;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::wire::ChooseCopy;
use super::wire::Chosen;
use super::wire::Question;
use crate::rpc;
use crate::rpc::Request;
use crate::witness::Witness;

/// The timeout for a choice. It covers the survey of the voters and one fsync.
const DEADLINE: Duration = Duration::from_secs(8);

/// Returns the only node whose state of the group matters to this node, if [`Witness::sole_source`] applies.
///
/// # Errors
/// The reason why the choice is not known yet.
pub(crate) async fn sole_source_of(
    witness: &Witness,
    group: GroupId,
) -> Result<Option<NodeId>, Rejection> {
    match witness.sole_source() {
        Some(source) => Ok(chosen(witness, group).await?.or(Some(source))),
        None => Ok(None),
    }
}

/// Returns the node whose old copy continues. The source itself must use [`super::choice`].
///
/// # Errors
/// The reason why the choice is not known yet.
pub async fn chosen(witness: &Witness, group: GroupId) -> Result<Chosen, Rejection> {
    ask(
        witness,
        Question {
            group: group.0,
            withdraws: false,
        },
    )
    .await
}

/// Makes the source choose again, without this node's copy.
///
/// # Errors
/// The reason why the choice is not known yet.
pub async fn withdraw(witness: &Witness, group: GroupId) -> Result<Chosen, Rejection> {
    ask(
        witness,
        Question {
            group: group.0,
            withdraws: true,
        },
    )
    .await
}

async fn ask(witness: &Witness, question: Question) -> Result<Chosen, Rejection> {
    let Some(source) = witness.era().source().and_then(|it| witness.ctx.peer(it)) else {
        return Ok(None);
    };
    match ChooseCopy::call(&source, &question, DEADLINE).await {
        Ok(chosen) => Ok(chosen),
        Err(rpc::Error::Unsupported(_)) => Ok(None),
        Err(rpc::Error::Call(CallError::Refused(why))) => Err(Rejection::of(why)),
        Err(error) => Err(format!(
            "node {}, on which the cluster was recovered, does not respond: {error}",
            source.node()
        )
        .into()),
    }
}
