//! What each method needs: every method, on every path, for every kind of caller.

use oarlock_etcd_proto::schema::METHODS;
use tonic::Code;

use super::{
    client::{ENDED, printed, short_name},
    *,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// Any valid user.
    Login,
    /// This access to the keys below `k/`.
    Read,
    Write,
    ReadWrite,
    /// To be the user `reader`, or to have its role.
    Reader,
    Root,
}
use Needs::*;

/// The users, and what each has. `outsider` may do everything with other keys, and `admin` has the role `root`.
const USERS: [(&str, &[Needs]); 6] = [
    ("outsider", &[Login]),
    ("reader", &[Login, Read, Reader]),
    ("writer", &[Login, Write]),
    ("editor", &[Login, Read, Write, ReadWrite]),
    ("admin", &[Login, Read, Write, ReadWrite, Reader, Root]),
    ("root", &[Login, Read, Write, ReadWrite, Reader, Root]),
];

/// Two more callers, who are no users.
const ANONYMOUS: &str = "a caller without credentials";
const IMPOSTOR: &str = "a caller with a bad token";

/// The lease of `k/leased`, and of the keys of locks and elections.
const LEASE: i64 = 7;
/// An id that no member has.
const NO_MEMBER: u64 = 5;

struct Row {
    method: &'static str,
    request: Value,
    needs: Needs,
    /// The calls with which root sets the stage. They may fail if it is set already.
    before: Vec<(&'static str, Value)>,
    /// The error for a caller that has the right, where a success would change the cluster.
    error: Option<String>,
}

fn row(method: &'static str, needs: Needs, request: Value) -> Row {
    Row { method, request, needs, before: Vec::new(), error: None }
}

impl Row {
    fn after(mut self, method: &'static str, request: Value) -> Self {
        self.before.push((method, request));
        self
    }

    fn after_lease(self) -> Self {
        self.after("LeaseGrant", json!({"ID": LEASE, "TTL": 600}))
            .after("Put", json!({"key": "k/leased", "lease": LEASE}))
    }

    fn failing(self, code: Code, text: &str) -> Self {
        Self { error: Some(printed(code, text)), ..self }
    }

    /// The error that `caller` is refused with.
    fn refusal(&self, caller: &str) -> Option<String> {
        let has = |(name, has): &(&str, &[Needs])| *name == caller && has.contains(&self.needs);
        let refusal = match caller {
            _ if self.needs == Nothing || USERS.iter().any(has) => return None,
            ANONYMOUS => NO_USER,
            IMPOSTOR => BAD_TOKEN,
            _ => DENIED,
        };
        // Locks and elections pass every error on with the code `UNKNOWN`.
        let is_of = |it: &&oarlock_etcd_proto::schema::Method| short_name(it) == self.method;
        let is_passed_on = METHODS.iter().find(is_of)?.path.starts_with("/v3");
        Some(if is_passed_on { printed(Code::Unknown, text(refusal)) } else { refusal.to_owned() })
    }

    /// The same in etcd 3.5.30.
    fn refusal_in_etcd(&self, caller: &str) -> Option<String> {
        match (self.method, self.refusal(caller)) {
            ("Status", _) => row("Status", Root, json!({})).refusal(caller),
            ("Defragment" | "Hash" | "HashKV" | "Snapshot", Some(refusal)) => {
                Some(printed(Code::Unknown, &text(&refusal).replace("etcdserver", "auth")))
            }
            ("Observe", Some(_)) => Some(ENDED.to_owned()),
            (_, refusal) => refusal,
        }
    }
}

fn text(error: &str) -> &str {
    error.split_once(" desc = ").map_or(error, |(_, text)| text)
}

fn rows_of_keys() -> Vec<Row> {
    let (key, all) = (json!({"key": "k/a"}), json!({"key": "k/", "range_end": "k0"}));
    let with = |request: &Value, flag: &str| {
        let mut request = request.clone();
        request[flag] = true.into();
        request
    };
    let future = "etcdserver: mvcc: required revision is a future revision";
    vec![
        row("Range", Read, key.clone()),
        row("Range", Read, with(&all, "serializable")),
        row("Range", Read, with(&all, "count_only")),
        row("Range", Root, json!({"key": "k/", "range_end": "\0", "limit": 1})),
        row("RangeStream", Read, all.clone()),
        row("RangeStream", Read, with(&all, "serializable")),
        row("Put", Write, key.clone()),
        row("Put", ReadWrite, with(&key, "prev_kv")),
        row("DeleteRange", Write, all.clone()).after("Put", key.clone()),
        row("DeleteRange", ReadWrite, with(&all, "prev_kv")).after("Put", key.clone()),
        row("Txn", Read, json!({"compare": [all]})),
        row("Txn", Read, json!({"failure": [{"request_range": with(&all, "serializable")}]})),
        row("Txn", Write, json!({"failure": [{"request_put": key}]})),
        row("Txn", ReadWrite, json!({"compare": [key], "success": [{"request_put": key}]})),
        row("Compact", Root, json!({"revision": 1 << 30})).failing(Code::OutOfRange, future),
        row("Watch", Read, json!({"create_request": all})),
    ]
}

fn rows_of_leases() -> Vec<Row> {
    let lease = json!({"ID": LEASE});
    let candidate = json!({"name": "k/election", "lease": LEASE});
    let election = json!({"name": "k/election"});
    // No key has this create revision, so the leader stays.
    let former =
        json!({"leader": {"name": "k/election", "key": "k/election/7", "rev": 1, "lease": LEASE}});
    let elected = |row: Row| row.after_lease().after("Campaign", candidate.clone());
    vec![
        row("LeaseGrant", Login, json!({"TTL": 600})),
        row("LeaseRevoke", Write, lease.clone()).after_lease(),
        row("LeaseKeepAlive", Write, lease.clone()).after_lease(),
        row("LeaseTimeToLive", Login, lease),
        row("LeaseTimeToLive", Read, json!({"ID": LEASE, "keys": true})),
        row("LeaseLeases", Read, json!({})),
        row("Lock", ReadWrite, json!({"name": "k/lock", "lease": LEASE}))
            .after("Unlock", json!({"key": "k/lock/7"})),
        row("Unlock", Write, json!({"key": "k/lock/7"})).after("Put", json!({"key": "k/lock/7"})),
        row("Campaign", ReadWrite, candidate.clone())
            .after("DeleteRange", json!({"key": "k/election/7"})),
        elected(row("Leader", Read, election.clone())),
        row("Observe", Read, election),
        row("Proclaim", ReadWrite, former.clone()).failing(Code::Unknown, "election: not leader"),
        row("Resign", ReadWrite, former),
    ]
}

fn rows_of_the_cluster(id: &Value, peer_url: &str) -> Vec<Row> {
    let member = json!({"ID": NO_MEMBER});
    let not_found = |row: Row| row.failing(Code::NotFound, "etcdserver: member not found");
    let alarm = |action| json!({"action": action, "memberID": id, "alarm": "NOSPACE"});
    vec![
        row("MemberList", Login, json!({})),
        row("MemberList", Login, json!({"linearizable": true})),
        row("MemberAdd", Root, json!({"peerURLs": [peer_url], "isLearner": true}))
            .failing(Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        row("MemberUpdate", Root, json!({"ID": id, "peerURLs": [peer_url]})),
        not_found(row("MemberRemove", Root, member.clone())),
        not_found(row("MemberPromote", Root, member)),
        row("Status", Login, json!({})),
        row("Alarm", Login, json!({"action": "GET"})),
        row("Alarm", Root, alarm("ACTIVATE")).after("Alarm", alarm("DEACTIVATE")),
        row("Alarm", Root, alarm("DEACTIVATE")).after("Alarm", alarm("ACTIVATE")),
        row("Defragment", Root, json!({})),
        row("Hash", Root, json!({})),
        row("HashKV", Root, json!({})),
        row("Snapshot", Root, json!({})),
        row("MoveLeader", Root, json!({"targetID": id})),
    ]
}

fn rows_of_users() -> Vec<Row> {
    let (name, role) = (json!({"name": "x"}), json!({"role": "x"}));
    let user = json!({"name": "x", "password": "p"});
    let (give, take) = (json!({"user": "x", "role": "x"}), json!({"name": "x", "role": "x"}));
    let (grant, revoke) = (permission("x", ("READ", "a", "")), json!({"role": "x", "key": "a"}));
    let own = json!({"name": "reader", "password": password("reader")});
    vec![
        row("Authenticate", Nothing, own.clone()),
        row("AuthEnable", Root, json!({})),
        row("AuthStatus", Root, json!({})),
        row("UserList", Root, json!({})),
        row("RoleList", Root, json!({})),
        row("UserGet", Reader, json!({"name": "reader"})),
        row("RoleGet", Reader, json!({"role": "reader"})),
        row("UserGet", Root, json!({"name": "root"})),
        row("UserDelete", Root, name.clone()).after("UserAdd", user.clone()),
        row("UserAdd", Root, user).after("UserDelete", name.clone()),
        row("RoleDelete", Root, role.clone()).after("RoleAdd", name.clone()),
        row("RoleAdd", Root, name).after("RoleDelete", role),
        row("UserRevokeRole", Root, take.clone()).after("UserGrantRole", give.clone()),
        row("UserGrantRole", Root, give).after("UserRevokeRole", take),
        row("RoleRevokePermission", Root, revoke.clone())
            .after("RoleGrantPermission", grant.clone()),
        row("RoleGrantPermission", Root, grant).after("RoleRevokePermission", revoke),
        row("UserChangePassword", Root, own), // not even one's own
        row("AuthDisable", Root, json!({})),
    ]
}

fn rows(id: &Value, peer_url: &str) -> Vec<Row> {
    let all =
        [rows_of_keys(), rows_of_leases(), rows_of_the_cluster(id, peer_url), rows_of_users()];
    all.into_iter().flatten().collect()
}

/// The method, the request and the refusal of each row, for a caller without a login. A member that is starting shows
/// its status to anybody, as it does its metrics.
pub(super) fn refusals_without_a_login(peer_url: &str) -> Vec<(&'static str, Value, String)> {
    let rows = rows(&json!(NO_MEMBER), peer_url).into_iter().filter(|row| row.method != "Status");
    rows.filter_map(|row| row.refusal(ANONYMOUS).map(|refusal| (row.method, row.request, refusal)))
        .collect()
}

#[test]
fn every_method_has_a_row() {
    let rows = rows(&Value::Null, "");
    for method in METHODS {
        let has_row = rows.iter().any(|row| row.method == short_name(method));
        assert!(has_row, "nothing says who may call {}", method.path);
    }
}

/// The index of the last applied entry aside, everything that a call can change.
fn state(root: &Client) -> Outcome<Vec<Value>> {
    let calls = [
        ("Range", json!({"key": "\0", "range_end": "\0"})),
        ("LeaseLeases", json!({})),
        ("MemberList", json!({})),
        ("Alarm", json!({})),
        ("AuthStatus", json!({})),
    ];
    let mut state = Vec::new();
    for (method, request) in calls {
        let mut answer = root.must(method, request)?;
        answer["leases"] = answer["leases"].as_array().map(Vec::len).into(); // etcd's have no order
        state.push(answer);
    }
    Ok(state)
}

/// Tries every row with every caller, and lists all answers that are not as expected.
fn check(member: &Member, via: Via, is_etcd: bool) -> Outcome {
    let refusal = if is_etcd { Row::refusal_in_etcd } else { Row::refusal };
    let mut root = enable(member)?;
    root.add_user("outsider", &[("READWRITE", "\0", "k/"), ("READWRITE", "k0", "\0")])?;
    for (name, access) in [("reader", "READ"), ("writer", "WRITE"), ("editor", "READWRITE")] {
        root.add_user(name, &[(access, "k/", "k0")])?;
    }
    root.add_user("admin", &[])?;
    root.must("UserGrantRole", json!({"user": "admin", "role": "root"}))?;
    let log_in = |root: &Client| {
        // A token's form is valid, and its index is applied: etcd would wait for that.
        let others = [(ANONYMOUS, None), (IMPOSTOR, Some("AAAAAAAAAAAAAAAA.1"))];
        let others = others.map(|(name, token)| Ok((name, root.with_token(token))));
        let users = USERS.map(|(name, _)| Ok((name, root.login(name)?)));
        others.into_iter().chain(users).collect::<Outcome<Vec<_>>>()
    };
    let mut callers = log_in(&root)?;
    let id = root.must("Status", json!({}))?["header"]["member_id"].clone();

    let mut wrong = Vec::new();
    for row in rows(&id, &member.flags.peer_url()) {
        let Row { method, request, .. } = &row;
        if is_etcd && *method == "RangeStream" {
            continue; // it is from 3.7
        }
        let prepare = |root: &Client| {
            for (method, request) in &row.before {
                drop(root.call(method, request.clone()));
            }
        };
        let mut attempt = |(name, caller): &(&str, Client), expected: Option<String>| {
            let error = caller.via(via).call(method, request.clone()).err();
            if error != expected {
                wrong.push(format!("{method} {request} by {name}: {error:?}, not {expected:?}"));
            }
        };
        let (refused, allowed): (Vec<_>, Vec<_>) =
            (0..callers.len()).partition(|&at| refusal(&row, callers[at].0).is_some());
        prepare(&root);
        let before = state(&root)?;
        for at in refused {
            attempt(&callers[at], refusal(&row, callers[at].0));
        }
        assert_eq!(state(&root)?, before, "after the refusals of {method} {request}");
        for at in allowed {
            prepare(&root);
            attempt(&callers[at], row.error.clone());
            if matches!(*method, "AuthDisable" | "UserChangePassword") {
                root.must("AuthEnable", json!({}))?;
                root = root.login("root")?;
                callers = log_in(&root)?;
            }
        }
    }
    if wrong.is_empty() { Ok(()) } else { Err(Failure::new(wrong.join("\n"))) }
}

#[test]
fn each_method_needs_its_right_in_plain_grpc() {
    scenario("rights in gRPC", |scratch| check(&start(scratch, &[])?, Via::Grpc, false));
}

#[test]
fn each_method_needs_its_right_in_compressed_grpc() {
    scenario("rights in gzip", |scratch| check(&start(scratch, &[])?, Via::Gzip, false));
}

#[test]
fn each_method_needs_its_right_in_json() {
    scenario("rights in JSON", |scratch| check(&start(scratch, &[])?, Via::Json, false));
}

#[test]
fn the_rows_are_those_of_etcd() {
    let Some(program) = recent_etcd() else { return };
    scenario("rights in etcd", |scratch| check(&start_etcd(scratch, program)?, Via::Grpc, true));
}
