//! Checks that an export has all of a user's writes, and that a deletion removes exactly those.

use accord_raft::DeletionState;

use crate::features::history::History;
use crate::features::history::LeaverRead;
use crate::features::history::Span;

pub(super) fn check(history: &History) -> Result<(), String> {
    for leaver in &history.leavers {
        if (leaver.exported.as_ref()).is_some_and(|it| !it.is_superset(&leaver.written)) {
            return Err(format!("an export lacks a write: {leaver:?}"));
        }
    }
    for (span, read) in &history.leaver_reads {
        check_read(history, *span, read)?;
    }
    for contents in history.contents() {
        for read in &contents.leavers {
            check_read(history, contents.span, read)
                .map_err(|what| format!("on {}, {what}", contents.source))?;
        }
    }
    let mut final_reads = history.final_reads.iter().flat_map(|it| &it.leavers);
    match final_reads.find(|it| history.leavers[it.leaver].is_requested && it.state.is_none()) {
        Some(read) => Err(format!("an acknowledged deletion is lost: {read:?}")),
        None => Ok(()),
    }
}

fn check_read(history: &History, span: Span, read: &LeaverRead) -> Result<(), String> {
    let leaver = &history.leavers[read.leaver];
    let is_finished = matches!(
        read.state,
        Some(DeletionState::Erasing { .. } | DeletionState::Done)
    );
    if is_finished && !read.items.is_disjoint(&leaver.written) {
        return Err(format!(
            "a finished deletion has left data: {read:?}, {leaver:?}"
        ));
    }
    let mut others = history.leavers.iter().flat_map(|it| &it.others);
    match others.find(|(posted, item)| posted.precedes(span) && !read.items.contains(item)) {
        Some((_, item)) => Err(format!("another user's {item:?} is gone")),
        None => Ok(()),
    }
}

#[test]
fn each_fault_of_a_deletion_is_reported() {
    use crate::features::history::Item;
    use crate::features::history::Leaver;

    let (own, other) = (Item::Message(0, 1), Item::Message(0, 2));
    let checked = |exported: &[Item], remaining: &[Item]| {
        let mut history = History::default();
        let posting = history.begin();
        let leaver = Leaver {
            written: [own].into(),
            exported: Some(exported.iter().copied().collect()),
            others: vec![(history.end(posting), other)],
            ..Leaver::default()
        };
        history.leavers.push(leaver);
        let read = LeaverRead {
            leaver: 0,
            state: Some(DeletionState::Done),
            items: remaining.iter().copied().collect(),
        };
        let reading = history.begin();
        history.leaver_reads.push((reading, read));
        check(&history).err()
    };
    assert_eq!(checked(&[own], &[other]), None);
    assert!(checked(&[], &[other]).is_some_and(|it| it.contains("lacks a write")));
    assert!(checked(&[own], &[own, other]).is_some_and(|it| it.contains("has left data")));
    assert!(checked(&[own], &[]).is_some_and(|it| it.contains("is gone")));
}
