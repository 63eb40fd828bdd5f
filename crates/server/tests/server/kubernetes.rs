//! What Kubernetes asks of an etcd: the calls of its apiserver (`k8s.io/apiserver/pkg/storage/etcd3`) and of kine's
//! client, in the forms in which they send them. One table has the answers. It is tried with `oarlock`, and with a real
//! etcd.

mod calls;

use std::{path::PathBuf, time::Duration};

use calls::{
    Call::{self, *},
    Caller,
};
use oarlock_tests::{Failure, Flags, Member, Outcome, require, scenario, server_binary};

/// The timeout for one answer. It allows for a heavily loaded machine.
const BOUND: Duration = Duration::from_secs(20);
const COMPACTED: &str = "OutOfRange: etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "OutOfRange: etcdserver: mvcc: required revision is a future revision";

/// What is done, the call, and what the caller reads from the answer. An object is shown as `key=value@revision`, with
/// `#` and its version, and with `+` if it has a lease.
const TABLE: &[(&str, Call, &str)] = &[
    ("a lease for an hour of events", Grant(3660), "3660 s"),
    ("a list of nothing", List("/pods/", 500, 0), "[] of 0, at 1"),
    ("a create", Create("/pods/a", "1"), "done at 2, put"),
    ("a create of what is there", Create("/pods/a", "2"), "refused at 2"),
    ("the same as an update", Update("/pods/a", 0, "2"), "refused at 2, found [/pods/a=1@2#1]"),
    ("a create as an update", Update("/pods/b", 0, "1"), "done at 3, put"),
    ("a third object", Create("/pods/c", "1"), "done at 4, put"),
    ("an object of another kind", Create("/nodes/a", "1"), "done at 5, put"),
    ("an update", Update("/pods/a", 2, "2"), "done at 6, put"),
    ("an update that comes late", Update("/pods/a", 2, "3"), "refused at 6, found [/pods/a=2@6#2]"),
    ("an update of nothing", Update("/pods/none", 2, "1"), "refused at 6, found []"),
    ("a get", Get("/pods/a", 0), "[/pods/a=2@6#2] of 1, at 6"),
    ("a get at a revision", Get("/pods/a", 5), "[/pods/a=1@2#1] of 1, at 6"),
    ("a get of nothing", Get("/pods/none", 0), "[] of 0, at 6"),
    ("a get at a revision to come", Get("/pods/a", 7), FUTURE),
    ("a count", Count("/pods/"), "[] of 3, at 6"),
    ("a list of keys, for their sizes", Keys("/nodes/"), "[/nodes/a=@5#1] of 1, at 6"),
    // The count says whether there is more. Further pages are read at the revision of the first.
    (
        "the first page of a list",
        List("/pods/", 2, 0),
        "[/pods/a=2@6#2, /pods/b=1@3#1] of 3, and more, at 6",
    ),
    ("a delete that comes late", Delete("/pods/c", 3), "refused at 6, found [/pods/c=1@4#1]"),
    ("a delete", Delete("/pods/c", 4), "done at 7, deleted 1"),
    ("a delete of nothing", Delete("/pods/c", 4), "refused at 7, found []"),
    ("the last page", Page("/pods/b\0", "/pods/", 2, 6), "[/pods/c=1@4#1] of 1, at 7"),
    ("the last page as it is now", Page("/pods/b\0", "/pods/", 2, 0), "[] of 0, at 7"),
    ("kine's list at a revision", List("/nodes/", 0, 5), "[/nodes/a=1@5#1] of 1, at 7"),
    ("a list as a stream", Stream("/pods/"), "[/pods/a=2@6#2, /pods/b=1@3#1] of 2, at 7"),
    // Watches begin behind a list, and those with `hasleader` share a stream.
    ("a watch of the pods from the list at 2 on", Watch("/pods/", 3), "watch 0 is created"),
    (
        "what has happened since",
        Next,
        "watch 0: created /pods/b=1@3#1, created /pods/c=1@4#1, changed /pods/a=2@6#2 from /pods/a=1@2#1, \
         deleted /pods/c=@7#0 from /pods/c=1@4#1",
    ),
    (
        "a delete without a condition",
        DeleteAny("/pods/b"),
        "done at 8, found [/pods/b=1@3#1], deleted 1",
    ),
    ("its event", Next, "watch 0: deleted /pods/b=@8#0 from /pods/b=1@3#1"),
    ("a create after a delete", Create("/pods/b", "2"), "done at 9, put"),
    ("its event", Next, "watch 0: created /pods/b=2@9#1"),
    ("a change elsewhere", Update("/nodes/a", 5, "2"), "done at 10, put"),
    ("a cache asks how recent it is", Progress, "all watches are at 10"),
    ("a cache is told without asking", Notified(10), "watch 0 is at 10"),
    // Events go with their lease, all in one revision.
    ("a watch of the events", Watch("/events/", 11), "watch 1 is created"),
    ("a short lease", Grant(2), "2 s"),
    ("an event", CreateLeased("/events/b", "1"), "done at 11, put"),
    ("it is seen", Next, "watch 1: created /events/b=1@11#1+"),
    ("another event", CreateLeased("/events/a", "1"), "done at 12, put"),
    ("it is seen too", Next, "watch 1: created /events/a=1@12#1+"),
    (
        "the lease ends",
        Next,
        "watch 1: deleted /events/a=@13#0 from /events/a=1@12#1+, deleted /events/b=@13#0 from /events/b=1@11#1+",
    ),
    // Of several apiservers, one compacts. Their common key has the revision, and its version says whose turn it is.
    ("a claim on the first turn", Claim(0, "0"), "done at 14, put"),
    (
        "another claim on the same turn",
        Claim(0, "0"),
        "refused at 14, found [compact_rev_key=0@14#1]",
    ),
    ("a watch of the turns", WatchKey("compact_rev_key", 14), "watch 2 is created"),
    ("the turn that was read", Next, "watch 2: created compact_rev_key=0@14#1"),
    ("a claim on the second turn", Claim(1, "9"), "done at 15, put"),
    (
        "everybody learns of it",
        Next,
        "watch 2: changed compact_rev_key=9@15#2 from compact_rev_key=0@14#1",
    ),
    ("the compaction", Compact(9), "done at 15"),
    ("the same again", Compact(9), COMPACTED),
    ("a page of a list that took too long", Page("/pods/a\0", "/pods/", 2, 8), COMPACTED),
    ("a page that is in time", Page("/pods/a\0", "/pods/", 2, 9), "[/pods/b=2@9#1] of 1, at 15"),
    ("a watch that begins too early", Watch("/pods/", 8), "watch 3 is created"),
    ("it ends, and says where to list", Next, "watch 3 is over, history begins at 9"),
    ("an update after that", Update("/pods/b", 9, "3"), "done at 16, put"),
    ("the first watch goes on", Next, "watch 0: changed /pods/b=3@16#2 from /pods/b=2@9#1"),
];

fn check(name: &str, program: impl FnOnce() -> Outcome<PathBuf>) {
    scenario(name, |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec!["--experimental-watch-progress-notify-interval=300ms".to_owned()];
        let mut member = Member::with_binary(scratch.path(), flags, program()?);
        member.start()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut caller = Caller::new(&member.flags.client_url())?;
            for (what, call, expected) in TABLE {
                let answer = tokio::time::timeout(BOUND, caller.answer(call)).await;
                let answer =
                    answer.map_err(|_| Failure::new(format!("no answer to {what}: {call:?}")))?;
                assert_eq!(answer, *expected, "{what}: {call:?}");
            }
            Ok(())
        })
    });
}

#[test]
fn oarlock_gives_kubernetes_the_answers_of_etcd() {
    check("kubernetes", server_binary);
}

/// Proves that the table describes etcd's real behaviour.
#[test]
fn etcd_gives_kubernetes_the_same_answers() {
    let Some(etcd) = require("etcd") else { return };
    check("kubernetes with etcd", || Ok(etcd));
}
