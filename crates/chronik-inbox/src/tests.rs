//! Tests that no item is lost or reordered, no wake-up is missed, and both sides notice a disconnect.

use std::collections::VecDeque;
use std::thread;

use proptest::prelude::*;

use super::*;

#[test]
fn every_senders_items_arrive_in_its_order() {
    const SENDERS: usize = 4;
    const ITEMS: usize = 20_000;

    let (sender, mut inbox) = inbox(16);
    let senders: Vec<_> = (0..SENDERS)
        .map(|number| {
            let sender = sender.clone();
            thread::spawn(move || {
                for item in 0..ITEMS {
                    sender.send((number, item)).expect("the inbox is open");
                }
            })
        })
        .collect();

    drop(sender);
    let mut next = [0; SENDERS];
    while let Ok((number, item)) = inbox.recv() {
        assert_eq!(item, next[number]);
        next[number] += 1;
    }

    assert_eq!(next, [ITEMS; SENDERS]);
    for sender in senders {
        sender.join().expect("it sent everything");
    }
}

/// Each item is sent only after the previous one was received, so the receiver parks repeatedly.
#[test]
fn a_parked_receiver_is_woken_by_every_item() {
    let (there, mut here) = inbox(1);
    let (back, mut answers) = inbox(1);
    let echo = thread::spawn(move || {
        while let Ok(item) = here.recv() {
            back.send(item).expect("the receiver is alive");
        }
    });
    for item in 0..20_000 {
        there.try_send(item).expect("the queue has capacity");
        assert_eq!(answers.recv_timeout(Duration::from_secs(30)), Ok(item));
    }

    drop(there);
    echo.join().expect("it ended with its sender");
}

#[test]
fn a_full_queue_rejects_and_returns_the_item() {
    let (sender, mut inbox) = inbox(2);
    sender.try_send(1).expect("the queue has capacity");
    sender.try_send(2).expect("the queue has capacity");
    assert_eq!(sender.try_send(3), Err(TrySendError::Full(3)));
    assert_eq!(inbox.try_recv(), Ok(1));

    sender.try_send(3).expect("the queue has capacity");
    drop(sender);
    assert_eq!(inbox.recv(), Ok(2));
    assert_eq!(inbox.recv(), Ok(3));
    assert_eq!(inbox.recv(), Err(RecvError));
    assert_eq!(inbox.try_recv(), Err(TryRecvError::Disconnected));
}

#[test]
fn a_blocked_sender_sees_the_disconnect() {
    let (sender, mut inbox) = inbox(1);
    sender.send(1).expect("the queue has capacity");
    let waiting = {
        let sender = sender.clone();
        thread::spawn(move || (sender.send(2), sender.send(3)))
    };
    assert_eq!(inbox.recv(), Ok(1));
    assert_eq!(inbox.recv(), Ok(2));

    drop(inbox);
    let (second, third) = waiting.join().expect("the sender returns");
    assert_eq!(second, Ok(()));

    // The third item may have been enqueued before the queue closed.
    assert!(third.is_ok() || third == Err(SendError(3)));
    assert_eq!(sender.try_send(4), Err(TrySendError::Disconnected(4)));
}

#[test]
fn recv_timeout_expires() {
    let (sender, mut inbox) = inbox::<u8>(1);
    let timeout = Err(RecvTimeoutError::Timeout);
    assert_eq!(inbox.recv_timeout(Duration::ZERO), timeout);
    assert_eq!(inbox.recv_timeout(Duration::from_millis(1)), timeout);
    assert_eq!(inbox.try_recv(), Err(TryRecvError::Empty));
    drop(sender);
    let disconnected = Err(RecvTimeoutError::Disconnected);
    assert_eq!(inbox.recv_timeout(Duration::from_secs(30)), disconnected);
}

/// An unreceived item may hold the queue's own sender.
#[test]
fn items_may_hold_a_sender() {
    struct Holder(#[expect(dead_code, reason = "it is only dropped")] Sender<Holder>);
    let (sender, inbox) = inbox(1);
    let held = sender.clone();
    assert!(sender.try_send(Holder(held)).is_ok());
    drop(inbox);
}

proptest! {
    /// One thread, any order of steps: the queue behaves like a list that is drained in batches.
    #[test]
    fn it_is_a_bounded_queue(steps in prop::collection::vec(any::<bool>(), 1..200), capacity in 1_usize..8) {
        let (sender, mut inbox) = inbox(capacity);
        let (mut waiting, mut taken, mut next) = (VecDeque::new(), VecDeque::new(), 0_u32);
        for sends in steps {
            if sends {
                let fits = waiting.len() < capacity;
                prop_assert_eq!(sender.try_send(next).is_ok(), fits);
                if fits {
                    waiting.push_back(next);
                }
                next += 1;
            } else {
                if taken.is_empty() {
                    taken = std::mem::take(&mut waiting);
                }
                let expected = taken.pop_front().ok_or(TryRecvError::Empty);
                prop_assert_eq!(inbox.try_recv(), expected);
            }
        }
    }
}

#[test]
fn a_full_queue_has_a_bounded_reserve_that_keeps_the_order() {
    let (sender, mut inbox) = inbox(2);
    assert_eq!(
        [1, 2, 0].map(|it| sender.try_send(it).is_ok()),
        [true, true, false]
    );

    sender.send_reserved(3).expect("the receiver exists");
    assert_eq!(
        [4, 0].map(|it| sender.try_send_reserved(it).is_ok()),
        [true, false]
    );
    assert!(std::iter::from_fn(|| inbox.try_recv().ok()).eq(1..=4));
}
