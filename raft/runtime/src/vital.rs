//! Supervision of vital tasks and threads: those that a node cannot work without.
//!
//! If such a task panicked unnoticed, other tasks would wait for it forever while the node looked alive to
//! its peers. So its panic exits the process, as a disk failure does, and the process supervisor restarts
//! the node. A task that serves one request is not vital: its panic fails only that request.
//!
//! Pass each name as a string literal. The tests find the names in the source and plant a panic in each
//! task.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::{Boxed, boxed};

/// Runs `work`; a panic exits the process.
pub fn run<T>(name: &'static str, work: impl FnOnce() -> T) -> T {
    let worked = catch_unwind(AssertUnwindSafe(|| {
        #[cfg(feature = "planted-bugs")]
        crate::planted::panic_in(name);
        work()
    }));
    worked.unwrap_or_else(|panic| {
        end(name, "panicked");
        resume_unwind(panic)
    })
}

/// Runs a task; a panic exits the process.
pub fn task<'a, T: 'a>(
    name: &'static str,
    task: impl Future<Output = T> + Send + 'a,
) -> Boxed<'a, T> {
    supervise(name, boxed(task))
}

fn supervise<'a, T: 'a>(name: &'static str, mut task: Boxed<'a, T>) -> Boxed<'a, T> {
    boxed(std::future::poll_fn(move |context| {
        run(name, || task.as_mut().poll(context))
    }))
}

/// Runs a task for the lifetime of the node. If the task returns while `may_end` is false, the process exits.
pub async fn lifelong(
    name: &'static str,
    task: impl Future<Output = ()> + Send,
    may_end: impl FnOnce() -> bool,
) {
    self::task(name, task).await;
    if !may_end() {
        end(name, "exited unexpectedly");
    }
}

fn end(name: &str, how: &str) {
    let reason = format!("vital task {name} {how}");
    tracing::error!(reason, "exiting after a fatal error");
    crate::fatal(&reason);
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::EXIT_CODE_FATAL;

    /// Names what a process that was started by the test below is to do.
    const CASE: &str = "ACCORD_TEST_VITAL";
    const NAME: &str = "work";

    #[test]
    fn a_panic_and_an_end_before_its_time_end_the_process() {
        if let Ok(case) = std::env::var(CASE) {
            return do_it(&case);
        }
        for (case, expected) in [
            ("panic in a thread", EXIT_CODE_FATAL),
            ("panic in a task", EXIT_CODE_FATAL),
            ("end", EXIT_CODE_FATAL),
            ("end when it may", 0),
        ] {
            let mut again = Command::new(std::env::current_exe().unwrap());
            let this = "vital::tests::a_panic_and_an_end_before_its_time_end_the_process";
            again.args(["--exact", this]).env(CASE, case);
            let status = again.stdout(Stdio::null()).stderr(Stdio::null()).status();
            assert_eq!(status.unwrap().code(), Some(expected), "{case}");
        }
    }

    fn do_it(case: &str) {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.unwrap();
        match case {
            "panic in a thread" => run(NAME, || panic!("planted")),
            "panic in a task" => {
                let panics = async {
                    tokio::task::yield_now().await;
                    panic!("planted");
                };
                runtime.block_on(task(NAME, panics));
            }
            "end" => runtime.block_on(lifelong(NAME, async {}, || false)),
            _ => runtime.block_on(lifelong(NAME, async {}, || true)),
        }
    }
}
