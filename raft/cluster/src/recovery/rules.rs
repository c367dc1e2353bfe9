//! What a replica without a memory may conclude from the other voters' answers. Pure.

use accord_transport::NodeId;

/// How often in a row a recovering replica must reach a confirmed read index.
///
/// Once is not enough: the leader may still count an acknowledgement that was given before the loss,
/// and commit with it an entry above the first index. By the time that the first index is applied
/// here, a leader has found out how short this log is, and counts only what is here; so the second
/// index covers all that was ever committed with forgotten help.
pub(crate) const CONFIRMATIONS: usize = 2;

/// The term M up to which everything is promised already, or the voters that have not reported their terms.
///
/// All other voters must have answered, not only a majority: the only one that knows of a vote that
/// was forgotten may be the candidate that it was given to, and the only one that knows of an
/// acknowledgement the leader.
pub(crate) fn promised_term(
    others: &[NodeId],
    reported: impl Fn(NodeId) -> Option<u64>,
) -> Result<u64, Vec<NodeId>> {
    let silent = others
        .iter()
        .copied()
        .filter(|node| reported(*node).is_none());
    let silent: Vec<NodeId> = silent.collect();
    if others.is_empty() || !silent.is_empty() {
        return Err(silent);
    }
    let terms = others.iter().filter_map(|node| reported(*node));
    Ok(terms.max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_term_counts_once_all_have_answered() {
        let reported = |node| match node {
            1 => Some(4),
            2 => Some(9),
            _ => None,
        };
        assert_eq!(promised_term(&[1, 2], reported), Ok(9));
        assert_eq!(promised_term(&[1, 2, 3], reported), Err(vec![3]));
        // Nobody else had a copy: what is lost is lost, and must not look recovered.
        assert_eq!(promised_term(&[], reported), Err(vec![]));
    }
}
