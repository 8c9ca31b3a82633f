//! Where others leave something for a pump. While that is [folded](super::pump) there is only its waker.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Its owner keeps it under a lock.
#[derive(Debug)]
pub(super) enum Mailbox<T> {
    Open(Arc<T>),
    Shut(Waker),
}

impl<T> Mailbox<T> {
    /// Returns it, made anew if it was shut; then also who is to be woken, without the lock.
    pub(super) fn open(&mut self, make: fn() -> T) -> (Arc<T>, Option<Waker>) {
        let open = match self {
            Mailbox::Open(open) => return (open.clone(), None),
            Mailbox::Shut(_) => Arc::new(make()),
        };
        match std::mem::replace(self, Mailbox::Open(open.clone())) {
            Mailbox::Shut(pump) => (open, Some(pump)),
            Mailbox::Open(_) => (open, None),
        }
    }

    /// Shuts it until it is opened; ready if somebody has it, or has left something.
    pub(super) fn poll_opened(
        &mut self,
        cx: &mut Context<'_>,
        is_empty: fn(&T) -> bool,
    ) -> Poll<()> {
        if let Mailbox::Open(open) = self
            && Arc::get_mut(open).is_none_or(|open| !is_empty(open))
        {
            return Poll::Ready(());
        }
        *self = Mailbox::Shut(cx.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::OnceLock;

    #[test]
    fn it_is_not_shut_on_who_has_it_or_on_what_he_has_left() {
        let mut mailbox = Mailbox::<OnceLock<u8>>::Open(Arc::default());
        let stays_open = |mailbox: &mut Mailbox<OnceLock<u8>>| {
            mailbox
                .poll_opened(&mut Context::from_waker(Waker::noop()), |it| it.get().is_none())
                .is_ready()
        };
        for leaves in [false, true] {
            assert!(!stays_open(&mut mailbox));
            let (open, pump) = mailbox.open(OnceLock::new);
            assert!(pump.is_some() && mailbox.open(OnceLock::new).1.is_none());
            assert!(stays_open(&mut mailbox));
            if leaves {
                open.set(1).unwrap();
            }
        }
        assert!(stays_open(&mut mailbox));
    }
}
