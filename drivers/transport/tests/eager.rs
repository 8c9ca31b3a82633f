//! Tasks that begin on their maker's thread. A process of its own: the end of any mesh would end that.

use dunix_transport::eager;
use std::{sync::mpsc, thread, time::Duration};

#[test]
fn a_task_begins_at_once_as_long_as_its_runtime_lives() {
    let (runtime, (tell, told)) = (tokio::runtime::Runtime::new().unwrap(), mpsc::channel());
    let handle = runtime.handle().clone();
    let (go, gone) = tokio::sync::oneshot::channel::<()>();
    let (went, has_gone) = mpsc::channel::<bool>();
    let kept = went.clone();
    eager::spawn(&handle, async move { went.send(gone.await.is_ok()).unwrap() });
    eager::spawn(&handle, async move { kept.send(std::future::pending().await).unwrap() });
    assert_eq!(handle.metrics().num_alive_tasks(), 0, "nobody is woken for what waits");
    go.send(()).unwrap();
    assert_eq!(has_gone.recv_timeout(Duration::from_secs(60)), Ok(true));

    eager::spawn(&handle, async move {
        tell.send(thread::current().id()).unwrap();
        tokio::task::yield_now().await;
        tell.send(thread::current().id()).unwrap();
    });
    let own = thread::current().id();
    assert_eq!(told.try_recv(), Ok(own));
    assert_ne!(told.recv_timeout(Duration::from_secs(60)).unwrap(), own);
    eager::shut_down(runtime);
    let last = has_gone.recv_timeout(Duration::from_secs(60));
    assert_eq!(last, Err(mpsc::RecvTimeoutError::Disconnected), "what waits ends with it");
    eager::spawn(&handle, async move { assert_ne!(thread::current().id(), own) });
}
