//! Searches for an order of requests that have no positions, such as changes to the directory.
//!
//! At the end of each request, it keeps every state that some order of the requests so far can produce. A change with an
//! unknown outcome may apply at any later time.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::fmt::Debug;

use crate::features::history::Span;

pub(super) trait Model: Copy + Debug + Ord {
    type Action: Copy + Debug;

    /// Returns whether `action` is a read of this state.
    fn fits(self, action: Self::Action) -> bool;

    /// Returns the next state, or `None` unless `action` is a change that this state accepts.
    fn after(self, action: Self::Action) -> Option<Self>;
}

pub(super) struct Request<'a, A> {
    pub source: &'a str,
    pub span: Span,
    pub action: A,
}

/// A possible state, and the unfinished requests that it already includes.
type Candidate<S> = (S, BTreeSet<usize>);

/// Fails unless some order of the requests explains all their results.
pub(super) fn linearize<S: Model>(
    first: S,
    requests: &[Request<'_, S::Action>],
) -> Result<(), String> {
    let ends = requests.iter().enumerate();
    let ends = ends.filter_map(|(index, it)| Some((it.span.ended?, index)));
    let mut unfinished: BTreeSet<usize> = (0..requests.len()).collect();
    let mut candidates = vec![(first, BTreeSet::new())];
    for (now, ending) in ends.collect::<BTreeSet<_>>() {
        let running = unfinished.iter().copied();
        let running: Vec<_> = running
            .filter(|it| requests[*it].span.began < now)
            .collect();
        let next = finish(&candidates, ending, &running, requests);
        if next.is_empty() {
            let Request { source, action, .. } = &requests[ending];
            let states: BTreeSet<S> = candidates.iter().map(|it| it.0).collect();
            return Err(format!(
                "no order of the changes explains {action:?} from {source}, after {states:?}"
            ));
        }
        candidates = next;
        unfinished.remove(&ending);
    }
    Ok(())
}

/// Applies running requests to the candidates in every order, until they include the request `ending`.
fn finish<S: Model>(
    candidates: &[Candidate<S>],
    ending: usize,
    running: &[usize],
    requests: &[Request<'_, S::Action>],
) -> Vec<Candidate<S>> {
    // A candidate adds nothing if another has its state, and differs only by using fewer unknown changes.
    let covers = |other: &BTreeSet<usize>, own: &BTreeSet<usize>| {
        let mut extra = own.difference(other);
        other.is_subset(own) && extra.all(|it| requests[*it].span.ended.is_none())
    };
    let mut visited = BTreeMap::<S, Vec<BTreeSet<usize>>>::new();
    let mut queue = VecDeque::from(candidates.to_vec());
    let mut finished = Vec::new();
    while let Some((state, mut included)) = queue.pop_front() {
        let others = visited.entry(state).or_default();
        if others.iter().any(|other| covers(other, &included)) {
            continue;
        }
        others.push(included.clone());
        // A read changes nothing, so including it as early as possible loses no order.
        let fits = |it: &&usize| state.fits(requests[**it].action);
        included.extend(running.iter().filter(fits));
        if included.remove(&ending) {
            finished.push((state, included));
            continue;
        }
        for index in running.iter().filter(|it| !included.contains(it)) {
            if let Some(next) = state.after(requests[*index].action) {
                let included = included.iter().chain([index]).copied().collect();
                queue.push_back((next, included));
            }
        }
    }
    finished
}
