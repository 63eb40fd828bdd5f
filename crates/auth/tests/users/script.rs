//! Changes as lines of text.

use bytes::Bytes;
use oarlock_auth::{Access, Change, Identity, PasswordHash, Permission, TokenHash, Users};

/// `root` and `ann`, who may read and write from `a` to `c`, with users enabled.
pub(crate) const ENABLED: &str = "user root top; grant root root; user ann apple; role shop; permit shop rw a c; \
    grant ann shop; enable";

/// One change. `-` is the empty word, and `0` a zero byte.
pub(crate) fn change(line: &str) -> Change {
    let word = |word| match word {
        "-" => "",
        "0" => "\0",
        other => other,
    };
    let words: Vec<&str> = line.split_whitespace().map(word).collect();
    let name = |at: usize| words[at].to_owned();
    let hash = |word: &&str| PasswordHash::new(word.as_bytes());

    match words[0] {
        "enable" => Change::Enable,
        "disable" => Change::Disable,
        "user" => Change::AddUser { user: name(1), password: words.get(2).map(hash) },
        "unuser" => Change::DeleteUser { user: name(1) },
        "passwd" => Change::ChangePassword { user: name(1), password: hash(&words[2]) },
        "grant" => Change::GrantRole { user: name(1), role: name(2) },
        "revoke" => Change::RevokeRole { user: name(1), role: name(2) },
        "role" => Change::AddRole { role: name(1) },
        "unrole" => Change::DeleteRole { role: name(1) },
        "permit" => {
            let access = match words[2] {
                "r" => Access::Read,
                "w" => Access::Write,
                _ => Access::ReadWrite,
            };
            Change::GrantPermission {
                role: name(1),
                permission: Permission::new(access, words[3], words[4]),
            }
        }
        "forbid" => Change::RevokePermission {
            role: name(1),
            key: Bytes::from(name(2)),
            range_end: name(3).into(),
        },
        "login" => Change::Login { token: TokenHash([b'Z'; 32]), issued: 1_700_000_000 },
        _ => panic!("unknown change: {line}"),
    }
}

/// Makes changes, which are separated by `;` and have to succeed.
pub(crate) fn run(users: &mut Users, lines: &str) {
    for line in lines.split(';') {
        users
            .apply(&Identity::Server, &change(line))
            .unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

pub(crate) fn users(lines: &str) -> Users {
    let mut users = Users::default();
    run(&mut users, lines);
    users
}
