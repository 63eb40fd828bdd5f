//! Runs the examples, which assert their own results.

#[test]
fn the_counter_counts() {
    counter_tls::counter::main().expect("it counts");
}

#[path = "../../examples/counter_tls.rs"]
mod counter_tls;

#[test]
fn counters_with_certificates_count_together() {
    counter_tls::main().expect("it counts");
}

#[path = "../../examples/counter_upgrade.rs"]
mod counter_upgrade;

/// Levels are raised only while every member reads the next ones (L1). A program does not start on a log that it cannot
/// read (L4). The state machine knows the level of what it gets (L8).
#[test]
fn the_counter_gets_a_second_command_while_it_counts() {
    counter_upgrade::main().expect("it goes on");
}

#[path = "../../examples/own_loop.rs"]
mod own_loop;

#[test]
fn a_loop_of_one_s_own_applies_each_thing_once() {
    own_loop::main().expect("it does");
}

#[path = "../../examples/own_core.rs"]
mod own_core;

#[test]
fn cores_that_are_driven_by_hand_keep_their_lines_through_a_power_cut() {
    own_core::main().expect("the example succeeds");
}

#[path = "../../examples/key_value.rs"]
mod key_value;

#[test]
fn keys_written_through_two_members_are_read_from_the_third() {
    key_value::main().expect("it answers");
}

#[path = "../../examples/shared_port.rs"]
mod shared_port;

#[test]
fn a_service_shares_its_port_as_the_guide_shows() {
    shared_port::main().expect("the example succeeds");
    let mut parts = include_str!("../../../../docs/guide/node.md").split("```");
    let shown = parts.find_map(|part| part.strip_prefix("rust")).expect("the guide has code");
    assert!(include_str!("../../examples/shared_port.rs").contains(shown));
}
