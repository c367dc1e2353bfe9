//! P35: a read returns the state at its position, the bank keeps its total, and all replicas agree.

use super::Findings;
use super::model::Model;
use super::records::Records;
use crate::checker::Property::P35;
use crate::history::state::{ACCOUNTS, Kind};

pub(super) fn check(records: &Records<'_>, model: &Model<'_>, findings: &mut Findings<'_>) {
    let last = model.commits().last().map(|it| it.pos).unwrap_or_default();
    for read in &records.reads {
        let (node, pos) = (read.node, read.state.pos);
        let mut add = |what: &str| {
            let what = format!("a read on node {node} at {pos} {what}");
            findings.add(P35, (read.invoked, read.returned), &what);
        };
        if let Some(what) = model.difference(pos, &read.prefix, &read.state.values) {
            add(&what);
        }
        if pos > last && !records.kind.has_retention() {
            add(&format!("is beyond the last commit, at {last}"));
        }
    }
    if records.kind == Kind::Bank {
        check_totals(records, findings);
    }
    let hashes = &records.hashes;
    if hashes.is_empty() {
        findings.leave_unchecked(P35, "no replica reported its hash");
    } else if hashes
        .iter()
        .any(|it| (it.1, it.2) != (hashes[0].1, hashes[0].2))
    {
        let what = format!("the replicas end with the log indexes and hashes {hashes:?}");
        findings.add(P35, (0, 0), &what);
    }
}

/// Does not depend on the model. The first transaction opens the accounts.
fn check_totals(records: &Records<'_>, findings: &mut Findings<'_>) {
    let Some(setup) = records.transactions.values().next() else {
        return;
    };
    let opening = setup.transaction.body.set.values();
    let expected: i64 = opening.filter_map(|value| value.as_i64()).sum();
    for read in &records.reads {
        let values = read.state.values.iter();
        let accounts = values.filter(|(key, _)| key.starts_with(ACCOUNTS));
        let total: i64 = accounts.filter_map(|(_, it)| it.value.as_i64()).sum();
        if total != expected {
            let pos = read.state.pos;
            let what = format!("the accounts hold {total} at {pos}, instead of {expected}");
            findings.add(P35, (read.invoked, read.returned), &what);
        }
    }
}
