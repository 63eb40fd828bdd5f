//! The commit of a command that `Config::sync_commits_of` chooses is durable before it has any effect (O44).

use crate::support::sim::Sim;

/// Member 1 leads, and every disk holds `command`. Nobody knows yet that it is committed.
fn appended(command: &str) -> Sim {
    let is_chosen = |command: &[u8]| command == b"revoke";
    let mut sim = Sim::new_with(3, 1, |config| config.sync_commits_of(is_chosen));
    sim.elect(1);
    sim.settle();
    sim.propose(1, command);
    sim.deliver_and_write();
    sim
}

/// Lets a member hear of the commit, and apply, but not write. Returns whether it has applied the command.
fn applies_before_its_write(sim: &mut Sim, id: u64) -> bool {
    sim.deliver_all();
    if id != 1 {
        sim.persist(1);
        sim.tick(1);
        sim.deliver_all();
    }
    assert_eq!(sim.core(id).vitals().commit, sim.core(1).durable_index());
    while sim.apply(id) {}
    !sim.lines(id).is_empty()
}

#[test]
fn a_chosen_command_is_applied_only_when_its_commit_is_durable() {
    for id in [1, 2] {
        assert!(applies_before_its_write(&mut appended("write"), id), "every command waits");
        let mut sim = appended("revoke");
        assert!(!applies_before_its_write(&mut sim, id), "O44: revoke on member {id}");
        sim.work(id);
        assert_eq!(sim.lines(id), ["revoke"]);
    }
}

#[test]
fn so_is_one_that_was_uncommitted_at_the_start() {
    let mut sim = appended("revoke");
    sim.crash(2, 0);
    assert!(!applies_before_its_write(&mut sim, 2), "O44");
    sim.work(2);
    assert_eq!(sim.lines(2), ["revoke"]);
}
