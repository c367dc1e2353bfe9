//! Threads of load that stay where they are, one on each processor.
//!
//! The kernel moves a thread that waits for its processor only now and then, at its ticks, while another processor
//! may be idle. Two threads of load that met on one would read a message one after the other.

use rustix::thread::CpuSet;
use rustix::thread::sched_getaffinity;
use rustix::thread::sched_setaffinity;

/// Keeps the calling thread on a processor that no other of so many threads is given. Where there are fewer threads
/// than processors, the kernel is free to place them.
pub fn settle(index: usize, threads: usize) {
    let Ok(allowed) = sched_getaffinity(None) else {
        return;
    };
    let mut processors = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor));
    if allowed.count() as usize == threads
        && let Some(processor) = processors.nth(index)
    {
        let mut alone = CpuSet::new();
        alone.set(processor);
        // Otherwise the kernel goes on moving it, which is slower and no harm.
        let _ = sched_setaffinity(None, &alone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::thread;

    /// Where so many threads may run, each as a list.
    fn settled(threads: usize) -> Vec<Vec<usize>> {
        let settle = |index| {
            settle(index, threads);
            let allowed = sched_getaffinity(None).unwrap();
            let processors = 0..CpuSet::MAX_CPU;
            processors.filter(|p| allowed.is_set(*p)).collect()
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..threads)
                .map(|index| scope.spawn(move || settle(index)))
                .collect();
            let settled = threads.into_iter().map(|thread| thread.join().unwrap());
            settled.collect()
        })
    }

    #[test]
    fn each_thread_has_a_processor_of_its_own() {
        let allowed = sched_getaffinity(None).unwrap().count() as usize;
        let settled = settled(allowed);
        assert!(settled.iter().all(|processors| processors.len() == 1));
        let different: BTreeSet<_> = settled.into_iter().collect();
        assert_eq!(different.len(), allowed);
    }

    #[test]
    fn other_numbers_of_threads_are_left_to_the_kernel() {
        let allowed = sched_getaffinity(None).unwrap().count() as usize;
        let settled = settled(allowed + 1);
        assert!(settled.iter().all(|processors| processors.len() == allowed));
    }
}
