//! Two versions of one service in one cluster.

use std::time::Duration;

use oarlock_service::raftnode::Levels;
use oarlock_service::{Error, Node, Service};
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites, fails, impatient, started, wait_for};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Old {
    sum: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Add { step: u64 },
}

impl Service for Old {
    type Command = OldCommand;
    type Output = u64;
    fn apply(&mut self, OldCommand::Add { step }: OldCommand) -> u64 {
        self.sum += step;
        self.sum
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct New {
    sum: u64,
    #[serde(default)]
    resets: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum NewCommand {
    Reset,
    Add {
        step: u64,
        #[serde(default)]
        twice: bool,
    },
}

impl Service for New {
    type Command = NewCommand;
    type Output = u64;
    const VERSION: u32 = 1;
    fn apply(&mut self, command: NewCommand) -> u64 {
        match command {
            NewCommand::Add { step, twice } => self.sum += step << u32::from(twice),
            NewCommand::Reset => (self.sum, self.resets) = (0, self.resets + 1),
        }
        self.sum
    }
    fn version(command: &NewCommand) -> u32 {
        u32::from(!matches!(command, NewCommand::Add { twice: false, .. }))
    }
}

fn hasty(node: &Node<New>) -> Node<New> {
    node.with_timeout(Duration::from_millis(300))
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_new_command_waits_until_the_last_member_is_upgraded() {
    let sites = Sites::new(3);
    let mut old = sites.found::<Old>(3);
    old[0].propose(OldCommand::Add { step: 1 }).wait().expect("it is applied");
    let mut upgrade = |site: usize| {
        let node = old.pop().expect("the member of this site");
        node.handle().snapshot_now(BOUND).wait().expect("a snapshot of the old state");
        drop(node);
        started(sites.at::<New>(site).found(&sites.urls))
    };
    let new = [upgrade(2), upgrade(1)];
    assert_eq!(new[0].propose(NewCommand::Add { step: 2, twice: false }).wait().ok(), Some(3));
    let held = hasty(&new[0]).propose(NewCommand::Add { step: 2, twice: true }).wait();
    assert!(matches!(held, Err(Error::Version { needed: 1, .. })), "V2: {held:?}");
    let held = fails(held, &sites.urls[0]);
    assert!(held.is_definite(), "{held:?}");
    assert!(!held.to_string().contains("level"), "{held}");
    fails(new[0].encode(&NewCommand::Reset), &sites.urls[0]);

    let waiting = new[0].propose(NewCommand::Add { step: 5, twice: true });
    let last = upgrade(0);
    assert_eq!(waiting.wait().ok(), Some(13));
    assert_eq!(last.propose(NewCommand::Reset).wait().ok(), Some(0));
    drop(last);
    let back = sites.at::<Old>(0).found(&sites.urls).wait();
    fails(back, "the service is at version 1, and this member has only version 0");
}

#[test]
fn a_joiner_of_an_older_version_is_told_so_and_not_added() {
    let sites = Sites::new(2);
    let new = started(sites.at::<New>(0).open_joins().found(&sites.urls[..1]));
    new.propose(NewCommand::Reset).wait().expect("it is applied");
    let joined = impatient(sites.at::<Old>(1)).join(&sites.urls).wait();
    assert!(matches!(joined, Err(Error::TooOld { needed: 1, own: 0 })), "{joined:?}");
    assert_eq!(new.handle().cluster().members().len(), 1);
}

#[test]
fn a_held_member_also_names_the_others_that_lack_the_version() {
    let sites = Sites::new(2);
    let mut old = sites.found::<Old>(2);
    old.pop();
    let held = started(sites.at::<New>(1).max_version(0).found(&sites.urls));
    held.read(|_| ()).wait().expect("both members are connected");
    let error = fails(hasty(&held).propose(NewCommand::Reset).wait(), &sites.urls[1]);
    assert!(error.to_string().contains(&format!("{} has version 0", sites.urls[0])), "{error}");
}

#[test]
fn a_held_version_keeps_the_way_back_open_also_through_a_snapshot() {
    let sites = Sites::new(1);
    let new = started(sites.at::<New>(0).max_version(0).found(&sites.urls));
    new.propose(NewCommand::Add { step: 4, twice: false }).wait().expect("an old command");
    fails(hasty(&new).propose(NewCommand::Reset).wait(), "has version 0");
    new.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    new.propose(NewCommand::Add { step: 1, twice: false }).wait().expect("an old command");
    drop(new);
    assert_eq!(sites.found::<Old>(1)[0].read(|old| old.sum).wait().ok(), Some(5));
}

#[test]
fn max_version_holds_the_library_level_of_a_member_that_has_run_but_not_of_a_new_one() {
    let sites = Sites::new(2);
    let earlier_release = sites.at::<Old>(0).config(|it| it.max_levels(Levels::new(7, 0)));
    let first = started(earlier_release.found(&sites.urls[..1]));
    first.handle().publish(&sites.urls[0], Vec::new()).wait().expect("it has run");
    drop(first);

    let held = started(sites.at::<New>(0).max_version(0).found(&sites.urls[..1]));
    assert_eq!(held.handle().level_status().reads, Levels::new(7, 0), "L1");
    drop(held);

    let first = started(sites.at::<Old>(0).found(&sites.urls[..1]));
    wait_for("the secret", || (first.handle().levels().library == 8).then_some(()));
    first.invite(&sites.urls[1]).wait().expect("it is invited");
    let joiner = started(sites.at::<New>(1).max_version(0).join(&sites.urls[..1]));
    assert_eq!(joiner.handle().level_status().reads, Levels::new(8, 0), "L1");
}
