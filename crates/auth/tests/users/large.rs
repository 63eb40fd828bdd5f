//! Users with many roles, and roles with many permissions.

use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_auth::{Access, Identity, Users};

use crate::script::{ENABLED, change, run, users};

const ROLES: usize = 30;
const KEYS: usize = 60;

fn apply(users: &mut Users, line: &str) {
    let change = change(line);
    let most = users.bytes() + users.added_bytes(&change);
    let _ = users.apply(&Identity::Server, &change); // a random change may be refused
    assert!(users.bytes() <= most, "{line}");
}

/// Whether one of ann's permissions allows `access` to the key with this number and to all keys up to the next.
fn is_granted(users: &Users, access: Access, number: usize) -> bool {
    let key = format!("{number:02}");
    let roles = users.user("ann").expect("she stays").roles().filter_map(|role| users.role(role));
    roles.flat_map(|role| role.permissions()).any(|permission| {
        let has_key = permission.key <= key && key < permission.range_end;
        has_key && [access, Access::ReadWrite].contains(&permission.access)
    })
}

#[test]
fn checks_between_changes_see_exactly_the_present_permissions() {
    let mut outcomes = [0; 2];
    for seed in 0..6 {
        let mut rng = Rng::with_seed(seed);
        let mut users = Users::default();
        for line in ["user root", "grant root root", "user ann", "enable"] {
            apply(&mut users, line);
        }
        let roles = if seed % 2 == 0 { ROLES } else { 2 };
        for role in 0..roles {
            apply(&mut users, &format!("role r{role}"));
            apply(&mut users, &format!("grant ann r{role}"));
        }

        for _ in 0..200 {
            let role = rng.usize(..roles);
            let from = rng.usize(..KEYS);
            let len = if rng.u8(..8) == 0 { 12 } else { rng.usize(1..3) };
            let range = format!("{from:02} {:02}", from + len);
            let line = match rng.u8(..20) {
                0 => format!("revoke ann r{role}"),
                1..3 => format!("grant ann r{role}"),
                3..8 => format!("forbid r{role} {range}"),
                _ => format!("permit r{role} {} {range}", ["r", "w", "rw"][rng.usize(..3)]),
            };
            let before = users.clone();
            apply(&mut users, &line);

            // The copy shares nodes with the changed state, and must not notice.
            for users in [&users, &before].repeat(6) {
                let access = if rng.bool() { Access::Read } else { Access::Write };
                let first = if rng.bool() { from } else { rng.usize(..KEYS) };
                let longest = if rng.u8(..4) == 0 { KEYS } else { 3 };
                let end = (first + rng.usize(1..=longest)).min(99);
                let expected = (first..end).all(|number| is_granted(users, access, number));

                let [key, range_end] = [first, end].map(|number| format!("{number:02}"));
                let rights = users.rights(&Identity::by_name("ann")).expect("she is known");
                let checked = rights.check(access, key.as_bytes(), range_end.as_bytes());
                assert_eq!(checked.is_ok(), expected, "seed {seed}: {key} to {end} after {line}");
                outcomes[usize::from(expected)] += 1;
            }
        }
        assert_eq!(Users::decode(&users.encode()).map(|it| it.bytes()), Ok(users.bytes()));
    }
    assert!(outcomes.iter().all(|count| *count > 2000), "denied and allowed: {outcomes:?}");
}

/// The deadline is for a cost that grows with the square of the permissions, which takes many minutes.
#[test]
fn neither_revocations_nor_ranges_across_roles_visit_all_permissions() {
    const RANGES: usize = 20_000;
    let deadline = Instant::now() + Duration::from_mins(1);
    let range = |number: usize| format!("x{number:05} x{:05}", number + 1);
    let may_write = |users: &Users, from: usize, to: usize| {
        assert!(Instant::now() < deadline, "from {from} to {to}");
        let [key, end] = [from, to].map(|number| format!("x{number:05}"));
        let rights = users.rights(&Identity::by_name("ann")).expect("she is known");
        rights.check(Access::Write, key.as_bytes(), end.as_bytes()).is_ok()
    };

    let mut users = users(&format!("{ENABLED}; role r0; role r1; grant ann r0; grant ann r1"));
    for number in 0..RANGES {
        run(&mut users, &format!("permit r{} rw {}", number % 2, range(number)));
    }
    for number in 0..RANGES {
        assert!(may_write(&users, number, RANGES));
        assert!(!may_write(&users, number, RANGES + 1));
    }

    for number in 0..RANGES - 1 {
        let (verb, access) = if number % 3 == 0 { ("forbid", "") } else { ("permit", "r") };
        run(&mut users, &format!("{verb} r{} {access} {}", number % 2, range(number)));
        assert!(!may_write(&users, number, number + 1));
        assert!(may_write(&users, number + 1, number + 2));
    }
}

/// A check that crosses many permissions leaves a shortcut for later ones.
#[test]
fn a_range_across_roles_ends_at_each_gap_whatever_was_checked_before() {
    const RANGES: usize = 400;
    for seed in 0..10 {
        let mut rng = Rng::with_seed(seed);
        let mut users = users(&format!("{ENABLED}; role r0; role r1; grant ann r0; grant ann r1"));
        let mut granted = Vec::new();
        for number in 0..RANGES {
            let access = *["r", "w"].get(rng.usize(..100)).unwrap_or(&"rw");
            let range = format!("x{number:03} x{:03}", number + 1);
            run(&mut users, &format!("permit r{} {access} {range}", number % 2));
            granted.push(access);
        }

        let rights = users.rights(&Identity::by_name("ann")).expect("she is known");
        for _ in 0..1000 {
            let (access, letter) = [(Access::Read, 'r'), (Access::Write, 'w')][rng.usize(..2)];
            let from = rng.usize(..RANGES);
            let to = rng.usize(from + 1..=RANGES);
            let expected = granted[from..to].iter().all(|granted| granted.contains(letter));

            let [key, end] = [from, to].map(|number| format!("x{number:03}"));
            let checked = rights.check(access, key.as_bytes(), end.as_bytes());
            assert_eq!(checked.is_ok(), expected, "seed {seed}: {access:?} from {key} to {end}");
        }
    }
}

#[test]
fn only_a_hash_that_is_longer_than_bcrypts_counts_as_added() {
    let mut users = users(ENABLED);
    let password = |len| change(&format!("passwd ann {}", "x".repeat(len)));
    assert_eq!(users.added_bytes(&password(60)), 0);

    let most = users.bytes() + users.added_bytes(&password(1_000_000));
    users.apply(&Identity::Server, &password(1_000_000)).expect("any bytes are a hash");
    assert!(users.bytes() < most + 60, "{} bytes, of which {most} were judged", users.bytes());
}

#[test]
fn long_names_and_keys_count_in_full_and_are_shown_in_part() {
    let long = "é".repeat(50_000);
    let mut users = Users::default();
    for line in [format!("role {long}"), format!("permit {long} r {long} -")] {
        apply(&mut users, &line);
        assert!(change(&line).to_string().len() < 2000);
    }
    assert!(users.bytes() > 200_000);

    apply(&mut users, &format!("unrole {long}"));
    assert_eq!(users.bytes(), 0);
}
