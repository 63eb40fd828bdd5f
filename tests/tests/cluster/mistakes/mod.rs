//! The table of an operator's mistakes: each runs against servers, a service and hosts (M9, M11, M13, M14).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use oarlock_raftnode::bootstrap::ask_members_with;
use oarlock_raftnode::transport::TcpOptions;
use oarlock_tests::{Outcome, eventually, scenario};

use crate::util::files;

mod hosts;
mod servers;
mod services;

const BOUND: Duration = Duration::from_mins(1);
/// How long one write or read may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Three sites, each with a directory and an address, whose members replicate one number.
trait Deployment: Sized {
    fn new(root: &Path) -> Outcome<Self>;
    fn dir(&self, site: usize) -> PathBuf;
    /// Makes the call that bootstraps a cluster of the first `founders` sites, or restarts. It may be refused.
    fn bootstrap(&mut self, site: usize, founders: usize) -> Outcome;
    /// Starts a member that was added, or restarts it.
    fn join(&mut self, site: usize) -> Outcome;
    /// Adds a site through the first one, and starts it.
    fn grow(&mut self, site: usize) -> Outcome;
    fn stop(&mut self, site: usize);
    /// Whether the write was acknowledged.
    fn write(&self, site: usize, value: u64) -> bool;
    /// A linearizable read; 0 for an empty state.
    fn read(&self, site: usize) -> Option<u64>;
    /// Whether the member was refused, has ended, or says that it takes no part.
    fn is_out(&mut self, site: usize) -> bool;
    /// Whether the member knows three voters, their directories, and the history.
    fn knows_all(&self, site: usize) -> bool;
    /// Whether the member runs, with or without a leader.
    fn runs(&self, site: usize) -> bool;

    /// Whether the member is out, or refuses all others because it takes them for wiped.
    fn is_apart(&mut self, site: usize) -> bool {
        self.is_out(site)
    }

    fn wipe(&mut self, site: usize) -> Outcome {
        self.stop(site);
        Ok(fs::remove_dir_all(self.dir(site))?)
    }

    /// Copies the directory of a stopped site, and returns the place of the copy.
    fn copy(&self, site: usize) -> Outcome<PathBuf> {
        let copy = self.dir(site).with_extension("copy");
        copy_files(&self.dir(site), &copy)?;
        Ok(copy)
    }

    fn must_write(&self, site: usize, value: u64) -> Outcome {
        eventually("a write", BOUND, || self.write(site, value).then_some(()))
    }

    fn must_hold(&mut self, sites: &[usize], value: u64) -> Outcome {
        for &site in sites {
            assert_eq!(eventually("a read", BOUND, || self.read(site))?, value, "at site {site}");
            assert!(!self.is_out(site), "M14: site {site} gives way");
        }
        Ok(())
    }

    /// Calls the member until it is apart from the others.
    fn must_stay_out(&mut self, site: usize) -> Outcome {
        eventually("the refusal", BOUND, || {
            assert!(!self.write(site, 666), "site {site} acknowledges a write");
            assert_eq!(self.read(site), None, "site {site} answers a read");
            self.is_apart(site).then_some(())
        })
    }

    /// Runs three members that hold 1, of which `founders` have bootstrapped the cluster.
    fn three(&mut self, founders: usize) -> Outcome {
        (0..founders).try_for_each(|site| self.bootstrap(site, founders))?;
        self.must_write(0, 1)?;
        for site in founders..3 {
            self.grow(site)?;
            self.must_hold(&[site], 1)?;
        }
        eventually("a whole cluster", BOUND, || {
            (0..3).all(|site| self.knows_all(site)).then_some(())
        })?;
        self.must_hold(&[0, 1, 2], 1)
    }
}

fn copy_files(from: &Path, to: &Path) -> Outcome {
    for file in files(from)? {
        let copy = to.join(file.strip_prefix(from)?);
        fs::create_dir_all(copy.with_file_name(""))?;
        fs::copy(file, copy)?;
    }
    Ok(())
}

/// [`Deployment::knows_all`], for a member that answers at this peer URL.
fn reports_all(url: String) -> bool {
    ask_members_with(&TcpOptions::new(), &[vec![url]], CALL_TIMEOUT).pop().flatten().is_some_and(
        |known| {
            known.history().is_some()
                && known.voters().filter(|it| known.directory_id(it.id).is_some()).count() == 3
        },
    )
}

fn wiped_founder(sites: &mut impl Deployment, founders: usize) -> Outcome {
    sites.three(founders)?;
    sites.wipe(0)?;
    sites.must_write(1, 2)?;
    sites.bootstrap(0, founders)?;
    sites.must_stay_out(0)?;
    sites.must_hold(&[1, 2], 2)
}

fn one_of_three_founders_is_wiped(sites: &mut impl Deployment) -> Outcome {
    wiped_founder(sites, 3)
}

fn the_founder_of_a_grown_cluster_is_wiped(sites: &mut impl Deployment) -> Outcome {
    wiped_founder(sites, 1)
}

fn a_wiped_founder_starts_before_its_cluster(sites: &mut impl Deployment) -> Outcome {
    sites.three(1)?;
    for site in 0..3 {
        sites.stop(site);
    }
    sites.wipe(0)?;
    sites.bootstrap(0, 1)?;
    sites.must_write(0, 2)?; // nothing tells it that it has run before
    (1..3).try_for_each(|site| sites.join(site))?;
    eventually("the end of the duplicate", BOUND, || sites.is_out(0).then_some(()))?;
    sites.stop(0);
    sites.bootstrap(0, 1)?;
    sites.must_stay_out(0)?;
    sites.must_hold(&[1, 2], 1)
}

fn a_majority_is_wiped_beside_a_survivor(sites: &mut impl Deployment) -> Outcome {
    sites.three(3)?;
    (0..2).try_for_each(|site| sites.wipe(site))?;
    (0..2).try_for_each(|site| sites.bootstrap(site, 3))?;
    (0..2).try_for_each(|site| sites.must_stay_out(site))?;
    assert!(!sites.is_out(2), "the only copy gives way");
    Ok(())
}

fn a_reset_overlooks_one_disk(sites: &mut impl Deployment) -> Outcome {
    sites.three(3)?;
    sites.stop(2);
    (0..2).try_for_each(|site| sites.wipe(site))?;
    (0..2).try_for_each(|site| sites.bootstrap(site, 3))?;
    sites.must_write(0, 2)?;
    sites.must_hold(&[0, 1], 2)?;
    sites.bootstrap(2, 3)?;
    sites.must_stay_out(2)?;
    sites.must_hold(&[0, 1], 2)
}

fn the_list_of_founders_grows(sites: &mut impl Deployment) -> Outcome {
    sites.bootstrap(0, 1)?;
    sites.must_write(0, 1)?;
    (1..3).try_for_each(|site| sites.bootstrap(site, 3))?;
    (1..3).try_for_each(|site| sites.must_stay_out(site))?;
    sites.must_hold(&[0], 1)
}

fn a_member_gets_the_disk_of_another(sites: &mut impl Deployment) -> Outcome {
    sites.three(3)?;
    let (one, other, aside) = (sites.dir(0), sites.dir(1), sites.dir(0).with_extension("aside"));
    let swap = || {
        [(&one, &aside), (&other, &one), (&aside, &other)]
            .iter()
            .try_for_each(|(from, to)| fs::rename(from, to))
    };
    for site in 0..2 {
        sites.stop(site);
    }
    swap()?;
    sites.bootstrap(0, 3)?;
    eventually("the refusal", BOUND, || sites.is_out(0).then_some(()))?;
    sites.stop(0);
    swap()?;
    (0..2).try_for_each(|site| sites.bootstrap(site, 3))?;
    sites.must_hold(&[0, 1, 2], 1)
}

fn a_member_gets_an_old_copy_of_its_disk(sites: &mut impl Deployment) -> Outcome {
    sites.three(3)?;
    sites.stop(0);
    let copy = sites.copy(0)?;
    sites.bootstrap(0, 3)?;
    sites.must_write(0, 2)?;
    sites.must_hold(&[0, 1, 2], 2)?;
    sites.wipe(0)?;
    fs::rename(copy, sites.dir(0))?;
    sites.bootstrap(0, 3)?;
    // Only a leader remembers what a member has acknowledged (M1). Under another one, the copy catches up.
    eventually("a refusal, or the present state", BOUND, || {
        let read = sites.read(0).inspect(|value| assert_eq!(*value, 2, "a stale read"));
        (read.is_some() || sites.is_out(0)).then_some(())
    })?;
    sites.must_hold(&[1, 2], 2)
}

fn a_member_gets_a_copy_of_its_first_boot(sites: &mut impl Deployment) -> Outcome {
    sites.bootstrap(0, 3)?;
    eventually("the bootstrap", BOUND, || sites.runs(0).then_some(()))?;
    sites.stop(0);
    let copy = sites.copy(0)?;
    sites.three(3)?;
    check_copy_stays_out(sites, &copy)
}

/// Reverts site 0 to `copy`. Once that is noticed, it stays out, even if no peer runs that could tell it again (M19).
fn check_copy_stays_out(sites: &mut impl Deployment, copy: &Path) -> Outcome {
    // An election at the wrong moment lets the copy catch up unnoticed (M1), so there are several attempts.
    for value in 2..7 {
        // One of the others becomes the leader, and remembers that site 0 has the value.
        sites.stop(0);
        sites.must_write(1, value)?;
        sites.bootstrap(0, 3)?;
        sites.must_hold(&[0], value)?;

        sites.wipe(0)?;
        copy_files(copy, &sites.dir(0))?;
        sites.bootstrap(0, 3)?;
        eventually("a refusal, or a read", BOUND, || {
            (sites.is_out(0) || sites.read(0).is_some()).then_some(())
        })?;
        if !sites.is_out(0) {
            continue;
        }

        for site in 0..3 {
            sites.stop(site);
        }
        sites.bootstrap(0, 3)?;
        return eventually("a refusal without peers (M19)", BOUND, || {
            sites.is_out(0).then_some(())
        });
    }
    panic!("M1: the copy is never noticed");
}

fn run<D: Deployment>(name: &str, mistake: fn(&mut D) -> Outcome) {
    scenario(name, |scratch| mistake(&mut D::new(scratch.path())?));
}

macro_rules! table {
    ($($mistake:ident),*) => {$(
        mod $mistake {
            #[test]
            fn servers() {
                super::run::<super::servers::Servers>("mistaken-servers", super::$mistake);
            }

            #[test]
            fn services() {
                super::run::<super::services::Services>("mistaken-services", super::$mistake);
            }

            #[test]
            fn hosts() {
                super::run::<super::hosts::Hosts>("mistaken-hosts", super::$mistake);
            }
        }
    )*};
}

table!(
    one_of_three_founders_is_wiped,
    the_founder_of_a_grown_cluster_is_wiped,
    a_wiped_founder_starts_before_its_cluster,
    a_majority_is_wiped_beside_a_survivor,
    a_reset_overlooks_one_disk,
    the_list_of_founders_grows,
    a_member_gets_the_disk_of_another,
    a_member_gets_an_old_copy_of_its_disk,
    a_member_gets_a_copy_of_its_first_boot
);
