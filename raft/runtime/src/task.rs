//! Starts tasks through trait objects.
//!
//! Tokio compiles its task machinery several times for each type of future or closure. Boxing costs one allocation per
//! task, and lets all tasks share one copy.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub(crate) type AnyResult = Box<dyn Any + Send>;
pub(crate) type Work = Box<dyn FnOnce() -> AnyResult + Send>;

/// Starts a task on the current runtime. Use it instead of `tokio::spawn`.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(task))
}

/// Erases the type of a future, for a `JoinSet` or a runtime's handle.
pub fn boxed<'a, T>(task: impl Future<Output = T> + Send + 'a) -> Boxed<'a, T> {
    Box::pin(task)
}

/// Starts `work` on a thread that may block on disk I/O.
pub fn blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> Blocking<R> {
    let task = crate::spawn_blocking(Box::new(|| Box::new(work())));
    Blocking(task, PhantomData)
}

/// The result of [`blocking`]. Dropping it does not cancel the work.
pub struct Blocking<R>(JoinHandle<AnyResult>, PhantomData<fn() -> R>);

impl<R: 'static> Future for Blocking<R> {
    type Output = Result<R, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = Pin::new(&mut self.0).poll(context);
        polled.map_ok(|result| *result.downcast().expect("the work returns an R"))
    }
}
