//! Users, roles and permissions, as a client sees them.
#![expect(clippy::print_stderr, reason = "seeds, and what was compared, are shown with the result")]

use std::{path::PathBuf, process::Command, time::Duration};

use oarlock_tests::{
    Cluster, Failure, Flags, Member, Outcome, Scratch, eventually, require, scenario,
};
use serde_json::{Value, json};

pub(crate) mod client;
use client::{Answer, Client, Via};

mod earlier_data;
mod encoding;
mod followers;
mod keys;
mod model;
mod own_work;
mod random;
mod secrets;
mod starting;
mod table;
mod tokens;
mod watches;

const BOUND: Duration = Duration::from_secs(20);

pub(crate) const CHEAP_HASHES: &str = "--bcrypt-cost=4";

pub(crate) const NO_USER: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
pub(crate) const BAD_TOKEN: &str =
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
pub(crate) const DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const BAD_LOGIN: &str = "rpc error: code = InvalidArgument desc = \
    etcdserver: authentication failed, invalid user ID or password";
const OLD_REVISION: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";

/// An access as etcd names it, a key, and the end of its range.
pub(crate) type Grant<'a> = (&'a str, &'a str, &'a str);

/// Starts a member, and waits until it can have users.
fn start(scratch: &Scratch, extra: &[&str]) -> Outcome<Member> {
    let mut flags = Flags::new(scratch.path(), "m1")?;
    flags.extra = [&[CHEAP_HASHES], extra].concat().into_iter().map(str::to_owned).collect();
    let mut member = Member::new(scratch, flags)?;
    member.start()?;
    await_level(&member)?;
    Ok(member)
}

/// Waits until the cluster is upgraded to the level that has users.
pub(crate) fn await_level(member: &Member) -> Outcome {
    let is_upgraded = || member.metric("oarlock_machine_level").is_ok_and(|level| level >= 3.0);
    eventually("machine level 3", BOUND, || is_upgraded().then_some(()))
}

/// The etcd on the `PATH`, if it checks all that 3.5.30 does. Earlier ones leave many calls open.
fn recent_etcd() -> Option<PathBuf> {
    let program = require("etcd")?;
    let printed = Command::new(&program).arg("--version").output().expect("etcd runs").stdout;
    let printed = String::from_utf8_lossy(&printed);
    let version = printed.split_whitespace().nth(2).expect("etcd Version: 3.5.30");
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    let is_known = matches!(numbers[..], [3, 5, patch] if patch >= 30);
    if !is_known {
        oarlock_tests::skip("etcd 3.5.30 or a later 3.5");
    }
    is_known.then_some(program)
}

pub(crate) fn start_etcd(scratch: &Scratch, program: PathBuf) -> Outcome<Member> {
    let mut flags = Flags::new(scratch.path(), "etcd")?;
    flags.extra = [CHEAP_HASHES, "--unsafe-no-fsync"].map(str::to_owned).into();
    let mut etcd = Member::with_binary(scratch.path(), flags, program);
    etcd.start()?;
    Ok(etcd)
}

fn password(user: &str) -> String {
    format!("{user}-Sesame")
}

/// Adds `root`, and enables users. Returns a client that is logged in as `root`.
pub(crate) fn enable(member: &Member) -> Outcome<Client> {
    let anybody = Client::of(member)?;
    anybody.must("UserAdd", json!({"name": "root", "password": password("root")}))?;
    anybody.must("UserGrantRole", json!({"user": "root", "role": "root"}))?;
    anybody.must("AuthEnable", json!({}))?;
    anybody.login("root")
}

/// What the tests ask often.
impl Client {
    /// A client on the same connection, with a new token of `user`.
    pub(crate) fn login(&self, user: &str) -> Outcome<Self> {
        let answer =
            self.must("Authenticate", json!({"name": user, "password": password(user)}))?;
        Ok(self.with_token(answer["token"].as_str()))
    }

    /// Adds a user, with a role of the same name that has `grants`. Returns a client that is logged in as this user.
    pub(crate) fn add_user(&self, name: &str, grants: &[Grant<'_>]) -> Outcome<Self> {
        self.must("UserAdd", json!({"name": name, "password": password(name)}))?;
        self.must("RoleAdd", json!({"name": name}))?;
        self.must("UserGrantRole", json!({"user": name, "role": name}))?;
        for grant in grants {
            self.must("RoleGrantPermission", permission(name, *grant))?;
        }
        self.login(name)
    }

    /// Writes a key. Returns only whether that was refused.
    pub(crate) fn put(&self, key: &str) -> Result<(), String> {
        self.call("Put", json!({"key": key, "value": "v"})).map(drop)
    }

    /// Reads a key. Returns whether it exists.
    pub(crate) fn has(&self, key: &str) -> Result<bool, String> {
        Ok(self.call("Range", json!({"key": key}))?["count"] == 1)
    }
}

/// The request that grants a permission to a role.
fn permission(role: &str, (access, key, end): Grant<'_>) -> Value {
    json!({"name": role, "perm": {"permType": access, "key": key, "range_end": end}})
}

/// Asserts that a call was refused with exactly this code and text.
#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(answer: Result<T, String>, expected: &str) {
    assert_eq!(answer.expect_err(expected), expected);
}
