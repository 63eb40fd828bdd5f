//! Checks the delivery of envelopes, and `pause` and `stop`.

use std::sync::Arc;
use std::thread;

use bytes::Bytes;

use super::member::{Message, RECEIVER, SENDER, connected_pair};
use super::{Check, TransportFixture};
use crate::{Envelope, Lane};

pub(super) fn checks<F: TransportFixture>() -> Vec<Check<F>> {
    vec![
        Check::new(
            "envelopes arrive intact, in order, once",
            envelopes_arrive_intact_in_order_once,
        ),
        Check::new("send never waits", send_never_waits),
        Check::new("a stopped peer is reported", a_stopped_peer_is_reported),
        Check::new("callers never run the handler", callers_never_run_the_handler),
        Check::new("pause drops both directions", pause_drops_both_directions),
        Check::new("stop ends all calls", stop_ends_all_calls),
    ]
}

fn envelopes_arrive_intact_in_order_once<F: TransportFixture>(fixture: &mut F) {
    /// Few enough for any queue.
    const ENVELOPES: u8 = 32;
    let (sender, receiver) = connected_pair(fixture);
    for (lane, last) in [(Lane::Message, "after the messages"), (Lane::Append, "after the appends")]
    {
        let numbered = |number: u8| {
            let payloads = vec![vec![number; number.into()].into(), Bytes::new(), "end".into()];
            Message { from: SENDER, lane, head: vec![number].into(), payloads }
        };
        let sent: Vec<Message> = (0..ENVELOPES).map(numbered).collect();
        let envelope = |message: Message| {
            Envelope::new(RECEIVER, lane, message.head).with_payloads(message.payloads)
        };
        for batch in sent.chunks(4) {
            sender.transport.send(batch.iter().cloned().map(envelope).collect());
        }
        sender.deliver(&receiver, last);
        let mut arrived = std::mem::take(&mut receiver.state().messages);
        arrived.retain(|message| message.head.len() == 1);
        assert_eq!(arrived, sent, "other envelopes arrived than were sent");
    }
}

fn send_never_waits<F: TransportFixture>(fixture: &mut F) {
    /// More than the usual queues and socket buffers hold.
    const ENVELOPES: usize = 10_000;
    const PAYLOAD: &[u8] = &[0; 2048];
    let (sender, receiver) = connected_pair(fixture);
    receiver.state().blocks_messages = true;
    let transport = Arc::clone(&sender.transport);
    let envelope =
        Envelope::new(RECEIVER, Lane::Append, "flood").with_payloads(vec![PAYLOAD.into()]);
    let flood = thread::spawn(move || {
        for _ in 0..ENVELOPES {
            transport.send(vec![envelope.clone()]);
        }
    });
    sender.wait_for("`send` to return while the receiver is blocked", || flood.is_finished());
    flood.join().expect("`send` panicked");
}

fn a_stopped_peer_is_reported<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    sender.state().unreachable.clear();
    drop(receiver);
    sender.wait_for("a call of `unreachable`", || {
        sender.send_on_both_lanes(RECEIVER, "lost");
        sender.state().unreachable.contains(&RECEIVER)
    });
    sender.wait_for("`active_since` to end", || sender.transport.active_since(RECEIVER).is_none());
}

/// The caller may hold a lock that the handler needs.
fn callers_never_run_the_handler<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    let _ = sender.send_snapshot(RECEIVER, 0, std::io::empty()).wait();
    receiver.transport.stop();
    sender.assert_not_heard(&receiver, "to a stopped member");
    sender.transport.remove_peer(RECEIVER);
    for member in [sender, receiver] {
        let was_called = member.state().was_called_on_suite_thread;
        assert!(!was_called, "a handler ran on the thread that called the transport");
    }
}

fn pause_drops_both_directions<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    sender.transport.pause();
    sender.assert_not_heard(&receiver, "from a paused member");
    sender.transport.resume();
    receiver.transport.pause();
    sender.assert_not_heard(&receiver, "to a paused member");
    receiver.transport.resume();
    sender.deliver(&receiver, "after the pause");
}

fn stop_ends_all_calls<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    receiver.add(&sender);
    receiver.transport.stop();
    receiver.transport.stop();
    let calls = receiver.state().calls;
    sender.assert_not_heard(&receiver, "to a stopped member");
    receiver.assert_not_heard(&sender, "from a stopped member");
    assert_eq!(receiver.state().calls, calls, "the handler was called after `stop`");
}
