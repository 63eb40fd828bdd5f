//! One host in this process, for orders of commands that a cluster meets only by chance.

use oarlock_host::{Host, HostBuilder};
use oarlock_ranges::machine::Outcome;
use oarlock_ranges::machines::Ranges;
use oarlock_ranges::store::{FIRST_RANGE, Store};
use tempfile::TempDir;

use crate::Result;
use crate::cluster::{eventually, require};

fn lone_host() -> Result<(TempDir, Host<Ranges>)> {
    let dir = tempfile::tempdir()?;
    let host = HostBuilder::new(1, dir.path())
        .hosts([(1, "http://127.0.0.1:7001")])
        .listen("127.0.0.1:0")
        .start(Ranges::new(Store::open(dir.path(), true)?))?;
    host.create(FIRST_RANGE, [1])?;
    Ok((dir, host))
}

/// Proposes all commands to the first range before it waits, so that they may share a batch.
fn propose<const N: usize>(
    host: &Host<Ranges>,
    commands: [&'static str; N],
) -> Result<Vec<Outcome>> {
    let node = host.group(FIRST_RANGE)?;
    let pending = commands.map(|command| node.propose(command));
    pending.into_iter().map(|it| Ok(it.wait()?.output)).collect()
}

fn remove(host: &Host<Ranges>, range: u64) -> Result {
    host.remove(range)?;
    eventually(|| require(host.status().removals == 0, "the range is not destroyed"))
}

#[test]
fn commands_behind_a_split_change_nothing() -> Result {
    let (_dir, host) = lone_host()?;
    let outcomes = propose(&host, ["put x 1", "split m 2", "split m 2", "split t 3", "put x 2"])?;
    assert_eq!(outcomes[..2], [Outcome::Done; 2]);
    assert_eq!(outcomes[2..], [Outcome::WrongRange; 3]);
    let reader = host.machines().store.read()?;
    assert_eq!((reader.owner("x")?, reader.get("x")?), (Some(2), Some("1".into())));
    assert_eq!(host.groups(), [FIRST_RANGE, 2]);
    Ok(())
}

#[test]
fn a_split_onto_the_id_of_a_removed_range_keeps_the_keys() -> Result {
    let (_dir, host) = lone_host()?;
    propose(&host, ["put a 1", "put m 1", "put x 1", "split t 2"])?;
    remove(&host, 2)?;
    assert_eq!(host.machines().store.read()?.key_count()?, 2);
    assert!(propose(&host, ["split m 2"]).is_err());
    eventually(|| Ok(host.rename_child(FIRST_RANGE).map(drop)?))?;
    eventually(|| require(host.groups().len() == 2, "the range has not split"))?;
    let reader = host.machines().store.read()?;
    assert_eq!((reader.key_count()?, reader.get("m")?), (2, Some("1".into())));
    assert_eq!(reader.owner("m")?, Some(host.groups()[1]));
    Ok(())
}

#[test]
fn keys_that_a_range_has_or_awaits_are_refused_to_others() -> Result {
    let (_dir, host) = lone_host()?;
    propose(&host, ["split m 2"])?;
    remove(&host, 2)?;
    let reserve = |range, bounds: &str| host.machines().reserve(range, bounds.parse()?);
    assert!(!reserve(3, "k p")?);
    assert!(reserve(3, "m t")?);
    assert!(reserve(3, "m p")?); // the earlier snapshot may still be restored
    assert!(!reserve(4, "p t")?);
    assert!(reserve(4, "t ")?);
    Ok(())
}
