//! Random changes and requests against a plain model, which asks every permission about every key.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use oarlock_auth::{Access, AuthError, Change, Identity, PasswordHash, ROOT, Users};

use crate::script::change;

/// The keys that begin and end ranges. Words of [`change`].
const BOUNDS: [&str; 10] = ["-", "0", "a", "a\0", "a\0\0", "b", "b/", "b0", "c", "d"];
const USERS: [&str; 4] = ["root", "ann", "bob", "-"];
const ROLES: [&str; 5] = ["root", "one", "two", "three", "-"];

type Range = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    is_enabled: bool,
    changes: u64,
    users: BTreeMap<String, (Option<PasswordHash>, BTreeSet<String>)>,
    roles: BTreeMap<String, BTreeMap<Range, Access>>,
}

fn require(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}

fn contains((from, end): &Range, key: &[u8]) -> bool {
    match &end[..] {
        [] => key == from,
        [0] => key >= &from[..],
        end => key >= &from[..] && key < end,
    }
}

impl Model {
    /// All that the getters of `users` show.
    fn of(users: &Users) -> Self {
        let permissions = |role: &oarlock_auth::Role| {
            role.permissions()
                .map(|it| ((it.key.to_vec(), it.range_end.to_vec()), it.access))
                .collect()
        };
        let user = |user: &oarlock_auth::User| {
            (user.password().cloned(), user.roles().map(str::to_owned).collect())
        };
        Self {
            is_enabled: users.is_enabled(),
            changes: users.revision() - 1,
            users: users.users().map(|(name, it)| (name.to_owned(), user(it))).collect(),
            roles: users.roles().map(|(name, it)| (name.to_owned(), permissions(it))).collect(),
        }
    }

    /// The caller's roles; `None` if it may do everything.
    fn roles_of(&self, caller: &str) -> Result<Option<&BTreeSet<String>>, AuthError> {
        if !self.is_enabled {
            return Ok(None);
        }
        require(!caller.is_empty(), AuthError::UserEmpty)?;
        let (_, roles) = self.users.get(caller).ok_or(AuthError::PermissionDenied)?;
        Ok(Some(roles).filter(|roles| !roles.contains(ROOT)))
    }

    fn check(&self, caller: &str, access: Access, range: &Range) -> Result<(), AuthError> {
        let Some(roles) = self.roles_of(caller)? else { return Ok(()) };
        let allows = |key: &[u8], need: Access| {
            let mut all = roles.iter().flat_map(|role| &self.roles[role]);
            all.any(|(range, has)| contains(range, key) && [need, Access::ReadWrite].contains(has))
        };
        // Rights differ only at a bound, or right behind one.
        let probes = BOUNDS.iter().flat_map(|bound| [key(bound), [key(bound), vec![0]].concat()]);
        let mut keys = probes.filter(|key| contains(range, key)).chain([range.0.clone()]);
        let is_allowed = keys.all(|key| match access {
            Access::ReadWrite => allows(&key, Access::Read) && allows(&key, Access::Write),
            need => allows(&key, need),
        });
        require(is_allowed, AuthError::PermissionDenied)
    }

    fn apply(&mut self, caller: &str, change: Change) -> Result<(), AuthError> {
        use AuthError::*;
        let is_root = self.roles_of(caller)?.is_none();
        if let Change::Login { .. } = change {
            return require(self.is_enabled, NotEnabled);
        }
        require(is_root, PermissionDenied)?;

        let Self { is_enabled, users, roles, .. } = self;
        let mut counts = true;
        match change {
            Change::Enable => {
                require(users.get(ROOT).ok_or(NoRootUser)?.1.contains(ROOT), NoRootRole)?;
                (*is_enabled, counts) = (true, false);
            }
            Change::Disable => counts = std::mem::take(is_enabled),
            Change::AddUser { user, password } => {
                require(!user.is_empty(), UserEmpty)?;
                require(!users.contains_key(&user), UserExists)?;
                users.insert(user, (password, BTreeSet::new()));
            }
            Change::DeleteUser { user } => {
                require(!*is_enabled || user != ROOT, InvalidManagement)?;
                users.remove(&user).ok_or(UserNotFound)?;
            }
            Change::ChangePassword { user, password } => {
                if let Some(old) = &mut users.get_mut(&user).ok_or(UserNotFound)?.0 {
                    *old = password;
                }
            }
            Change::GrantRole { user, role } => {
                let user = users.get_mut(&user).ok_or(UserNotFound)?;
                require(role == ROOT || roles.contains_key(&role), RoleNotFound)?;
                counts = user.1.insert(role);
            }
            Change::RevokeRole { user, role } => {
                require(!*is_enabled || user != ROOT || role != ROOT, InvalidManagement)?;
                require(users.get_mut(&user).ok_or(UserNotFound)?.1.remove(&role), RoleNotGranted)?;
            }
            Change::AddRole { role } => {
                require(!role.is_empty(), RoleEmpty)?;
                require(!roles.contains_key(&role), RoleExists)?;
                roles.insert(role, BTreeMap::new());
            }
            Change::DeleteRole { role } => {
                require(!*is_enabled || role != ROOT, InvalidManagement)?;
                roles.remove(&role).ok_or(RoleNotFound)?;
                for user in users.values_mut() {
                    user.1.remove(&role);
                }
            }
            Change::GrantPermission { role, permission } => {
                let range = (permission.key.to_vec(), permission.range_end.to_vec());
                require(!range.0.is_empty() && contains(&range, &range.0), InvalidManagement)?;
                roles.get_mut(&role).ok_or(RoleNotFound)?.insert(range, permission.access);
            }
            Change::RevokePermission { role, key, range_end } => {
                let role = roles.get_mut(&role).ok_or(RoleNotFound)?;
                role.remove(&(key.to_vec(), range_end.to_vec())).ok_or(PermissionNotGranted)?;
            }
            other => panic!("{other:?}"),
        }

        self.changes += u64::from(counts);
        Ok(())
    }
}

fn pick(rng: &mut Rng, words: &[&'static str]) -> &'static str {
    words[rng.usize(..words.len())]
}

fn key(bound: &str) -> Vec<u8> {
    match bound {
        "-" => Vec::new(),
        "0" => vec![0],
        other => other.into(),
    }
}

fn random_change(rng: &mut Rng) -> String {
    let [user, role, access] =
        [&USERS[..], &ROLES, &["r", "w", "rw"]].map(|words| pick(rng, words));
    let [key, end] = [(); 2].map(|()| pick(rng, &BOUNDS));
    match rng.u8(..64) {
        0..6 => "enable".into(),
        6 => "disable".into(),
        7..11 => format!("user {user} {}", pick(rng, &["", "-", "first"])),
        11 => format!("unuser {user}"),
        12..14 => format!("passwd {user} second"),
        14..22 => format!("grant {user} {role}"),
        22..24 => format!("revoke {user} {}", pick(rng, &[role, ROOT])),
        24..29 => format!("role {role}"),
        29 => format!("unrole {role}"),
        30..50 => format!("permit {role} {access} {key} {end}"),
        50..60 => format!("forbid {role} {key} {end}"),
        60..62 => "grant root root".into(),
        _ => "login".into(),
    }
}

#[test]
fn changes_and_checks_give_the_answers_of_a_plain_model() {
    let (mut errors, mut judged) = (BTreeSet::new(), [0; 2]);
    for seed in 0..60 {
        let (mut rng, mut users, mut model) =
            (Rng::with_seed(seed), Users::default(), Model::default());
        for _ in 0..300 {
            let caller = if rng.u8(..8) > 0 { ROOT } else { pick(&mut rng, &["ann", "bob", ""]) };
            let (line, before) = (random_change(&mut rng), users.clone());
            let outcome = users.apply(&Identity::by_name(caller), &change(&line));
            assert_eq!(
                outcome,
                model.apply(caller, change(&line)),
                "seed {seed}: {caller}: {line:?}"
            );
            assert_eq!(Model::of(&users), model, "seed {seed}: {line:?}");
            errors.extend(outcome.err().map(|error| error.to_string()));

            let is_same = users == before;
            assert!(
                is_same || outcome.is_ok(),
                "seed {seed}: {line:?} was refused, and has an effect"
            );
            assert_eq!(users.generation() > before.generation(), !is_same, "seed {seed}: {line:?}");
            assert_eq!(users.digest() == before.digest(), is_same, "seed {seed}: {line:?}");
            if !is_same {
                assert_eq!(
                    Users::decode(&users.encode()).as_ref(),
                    Ok(&users),
                    "seed {seed}: {line:?}"
                );
            }

            for _ in 0..8 {
                let caller = pick(&mut rng, &["ann", "bob", "ann", "bob", ROOT, ""]);
                let access = Access::from_number(rng.i32(0..3)).expect("one of three");
                let range = (key(pick(&mut rng, &BOUNDS)), key(pick(&mut rng, &BOUNDS)));
                let rights = users.rights(&Identity::by_name(caller));
                let checked = rights.and_then(|rights| rights.check(access, &range.0, &range.1));
                let expected = model.check(caller, access, &range);
                assert_eq!(
                    checked, expected,
                    "seed {seed}: {caller} {access:?} {range:?} with {model:?}"
                );
                if rights.is_ok_and(|rights| !rights.is_root()) {
                    judged[usize::from(checked.is_ok())] += 1;
                }
            }
        }
    }
    assert_eq!(errors.len(), 13, "all but an old revision: {errors:?}");
    assert!(judged.iter().all(|count| *count > 2000), "denied and allowed: {judged:?}");
}
