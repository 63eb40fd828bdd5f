//! The alarm `CORRUPT`, raised when a comparison of the members' states finds a difference.

use oarlock_kv::{
    command,
    pb::{AlarmChange, AlarmMember, command::Op},
};
use oarlock_raftnode::status::Difference;

use super::*;
use crate::tasks::corruption::raise_alarms;
use crate::wait::wait_until;

/// The result of the last comparison, and how often the task has polled it.
#[derive(Clone, Default)]
struct Found(Arc<Mutex<(Option<Difference>, u32)>>);

impl Found {
    fn set(&self, index: u64, members: Vec<u64>) {
        let mut difference = Difference::default();
        (difference.index, difference.term, difference.members) = (index, TERM, members);
        self.0.lock().0 = Some(difference);
    }

    /// Waits until the task has polled the result, and acted on it.
    async fn seen(&self) {
        let asked = self.0.lock().1;
        wait_until("the task polls", async || self.0.lock().1 >= asked + 4).await;
    }
}

#[tokio::test]
async fn a_member_whose_state_differs_raises_the_alarm_once() {
    let (fake, found) = (Fake::new(), Found::default());
    let asked = found.clone();
    let ask = move || {
        let mut found = asked.0.lock();
        found.1 += 1;
        found.0.clone()
    };
    let raising = tokio::spawn(raise_alarms(fake.clone(), ask, Duration::from_millis(1)));
    let raised = || fake.kv().with(|store| store.alarms().collect::<Vec<_>>());
    let alarm = |member_id| AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
    found.set(7, vec![1, 99]);
    found.seen().await;
    assert_eq!(raised(), [alarm(1)], "member 99 was removed");

    let clear = AlarmChange { alarm: Some(alarm(1)), raised: false };
    fake.propose(command::encode(Op::Alarm(clear)).expect("valid")).await.expect("applied");
    found.seen().await;
    assert_eq!(raised(), [], "somebody cleared it, and no comparison came since");

    fake.0.vitals.lock().leader = 2;
    found.set(9, Vec::new());
    found.seen().await;
    assert_eq!(raised(), [], "the leader raises it");
    fake.0.vitals.lock().leader = 1;
    fake.0.vitals.lock().term = TERM + 1;
    found.seen().await;
    assert_eq!(raised(), [], "it may have been mended since the term before");
    fake.0.vitals.lock().term = TERM;
    found.seen().await;
    assert_eq!(raised(), [alarm(0)], "nobody can tell who is damaged");
    raising.abort();
}
