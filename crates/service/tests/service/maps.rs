//! Whether a member reads its log through memory maps.

use crate::support::{Sites, Tally, started, total};

#[test]
fn the_log_is_mapped_unless_the_setup_forbids_it() {
    let Some(()) = oarlock_ports::require_proc() else { return };
    for mmap in [true, false] {
        let sites = Sites::new(1);
        let setup = || sites.at::<Tally>(0).raftnode(|node| node.mmap(mmap));
        started(setup().found(&sites.urls)).propose(1).wait().expect("it is applied");
        let node = started(setup().found(&sites.urls));
        assert_eq!(total(&node), 1);
        let dir = sites.dir(0).canonicalize().expect("it exists");
        let maps = std::fs::read_to_string("/proc/self/maps").expect("reads");
        assert_eq!(maps.contains(&*dir.to_string_lossy()), mmap);
    }
}
