//! The runtime, as the threads that read the kernel's requests may use it.

use dunix_transport::eager;
use std::{ops::Deref, panic::resume_unwind, pin::Pin};
use tokio::{
    runtime::Handle,
    task::{JoinHandle, spawn_blocking},
};

/// A [`Handle`] that lets no [escort](dunix_fuse::is_escort) start a thread of the pool.
#[derive(Clone)]
pub(crate) struct Tasks(pub(crate) Handle);

impl Tasks {
    /// As [`Handle::spawn`]. Boxed, so that the runtime's code is compiled for each type of result, not for each task.
    pub(crate) fn spawn<R: Send + 'static>(
        &self,
        task: impl Future<Output = R> + Send + 'static,
    ) -> JoinHandle<R> {
        self.0.spawn(Box::pin(task) as Pin<Box<dyn Future<Output = R> + Send>>)
    }

    /// As [`eager::spawn`], but for an escort: that may starve with a peer's connection in its hands.
    pub(crate) fn spawn_eagerly(&self, task: impl Future<Output = ()> + Send + 'static) {
        if dunix_fuse::is_escort() { drop(self.spawn(task)) } else { eager::spawn(&self.0, task) }
    }

    /// As [`Handle::spawn_blocking`].
    pub(crate) fn spawn_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> JoinHandle<R> {
        let work: Box<dyn FnOnce() -> R + Send> = Box::new(work);
        if !dunix_fuse::is_escort() {
            return self.0.spawn_blocking(work);
        }
        let done = async { spawn_blocking(work).await };
        // Its task fails as that of the work did.
        self.spawn(async { done.await.unwrap_or_else(|error| resume_unwind(Box::new(error))) })
    }
}

impl Deref for Tasks {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.0
    }
}
