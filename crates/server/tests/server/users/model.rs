//! A plain model of keys, leases, users and roles, after etcd's documentation. It has no intervals: a range is allowed
//! if each key in it is, and there are so few keys that all can be tried.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tonic::Code;

use super::{Answer, BAD_LOGIN, BAD_TOKEN, DENIED, NO_USER, client::printed};

/// The keys of requests, and the ends of their ranges.
pub(super) const KEYS: [&str; 9] = ["\0", "a", "a\0", "ab", "b", "c", "c\0", "d", "e"];

/// What a caller shows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Token {
    None,
    Invented,
    /// That of the successful login with this number.
    Issued(usize),
}

#[derive(Clone, Default)]
struct User {
    password: Option<String>,
    roles: BTreeSet<String>,
}

/// The access for each key and end.
type Role = BTreeMap<(String, String), String>;

#[derive(Clone, Default)]
pub(super) struct Model {
    is_enabled: bool,
    /// How often users and roles have changed.
    changes: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// The user of each token, while it is valid.
    tokens: Vec<Option<String>>,
    /// The lease of each key, or 0.
    keys: BTreeMap<String, i64>,
    leases: BTreeSet<i64>,
}

pub(super) fn text<'a>(message: &'a Value, field: &str) -> &'a str {
    message[field].as_str().unwrap_or_default()
}

pub(super) fn list<'a>(message: &'a Value, field: &str) -> &'a [Value] {
    message[field].as_array().map_or(&[], Vec::as_slice)
}

fn number(message: &Value, field: &str) -> i64 {
    message[field].as_i64().unwrap_or_default()
}

pub(super) fn range(message: &Value) -> (&str, &str) {
    (text(message, "key"), text(message, "range_end"))
}

pub(super) fn holds((first, end): (&str, &str), key: &str) -> bool {
    match end {
        "" => key == first,
        "\0" => key >= first,
        _ => key >= first && key < end,
    }
}

/// The kind of an operation in a transaction, as the name of its method, and its request.
pub(super) fn operation(op: &Value) -> (&'static str, &Value) {
    let kinds = [
        ("Range", "request_range"),
        ("Put", "request_put"),
        ("DeleteRange", "request_delete_range"),
        ("Txn", "request_txn"),
    ];
    kinds.iter().find_map(|(method, field)| Some((*method, op.get(field)?))).expect("a kind")
}

fn unless(is_fine: bool, code: Code, error: &str) -> Result<(), String> {
    if is_fine { Ok(()) } else { Err(printed(code, &format!("etcdserver: {error}"))) }
}

fn precondition(is_fine: bool, error: &str) -> Result<(), String> {
    unless(is_fine, Code::FailedPrecondition, error)
}

fn argument(is_fine: bool, error: &str) -> Result<(), String> {
    unless(is_fine, Code::InvalidArgument, error)
}

impl Model {
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(super) fn logins(&self) -> usize {
        self.tokens.len()
    }

    /// The latest valid token of `user`.
    pub(super) fn token_of(&self, user: &str) -> Option<Token> {
        self.tokens.iter().rposition(|it| it.as_deref() == Some(user)).map(Token::Issued)
    }

    pub(super) fn password_of(&self, user: &str) -> Option<&str> {
        self.users.get(user)?.password.as_deref()
    }

    /// The keys and ends of a role's permissions.
    pub(super) fn ranges_of(&self, role: &str) -> Vec<(String, String)> {
        self.roles.get(role).into_iter().flat_map(Role::keys).cloned().collect()
    }

    /// The error of a call, or some fields of its answer.
    pub(super) fn call(&mut self, token: Token, method: &str, request: &Value) -> Answer {
        if self.is_enabled && method != "Authenticate" {
            let user = match token {
                Token::None => return Err(NO_USER.to_owned()),
                Token::Invented => return Err(BAD_TOKEN.to_owned()),
                Token::Issued(number) => self.tokens[number].as_deref().ok_or(BAD_TOKEN)?,
            };
            if !self.users[user].roles.contains("root") && !self.allows(user, method, request) {
                return Err(DENIED.to_owned());
            }
        }
        if ["Auth", "User", "Role"].iter().any(|prefix| method.starts_with(prefix)) {
            return self.manage(method, request);
        }
        let before = self.keys.clone();
        self.serve(&before, method, request).inspect_err(|_| self.keys = before)
    }

    fn allows(&self, user: &str, method: &str, request: &Value) -> bool {
        let may = |access, range| self.may(user, access, range);
        let may_all_of = |access, lease: i64| {
            lease == 0 || self.keys_of(lease).iter().all(|key| self.may(user, access, (key, "")))
        };
        match method {
            "Range" => may("READ", range(request)),
            "Watch" => may("READ", range(&request["create_request"])),
            "Put" | "DeleteRange" => {
                may("WRITE", range(request))
                    && (request["prev_kv"] != true || may("READ", range(request)))
                    && may_all_of("WRITE", number(request, "lease"))
            }
            "Txn" => {
                let ops = list(request, "success").iter().chain(list(request, "failure"));
                list(request, "compare").iter().all(|compare| may("READ", range(compare)))
                    && ops.map(operation).all(|(method, op)| self.allows(user, method, op))
            }
            "LeaseGrant" => true,
            "LeaseRevoke" | "LeaseKeepAlive" => may_all_of("WRITE", number(request, "ID")),
            "LeaseTimeToLive" => {
                request["keys"] != true || may_all_of("READ", number(request, "ID"))
            }
            "LeaseLeases" => self.leases.iter().all(|lease| may_all_of("READ", *lease)),
            "UserGet" => request["name"] == user,
            "RoleGet" => self.users[user].roles.contains(text(request, "role")),
            _ => false,
        }
    }

    /// A gap between permissions begins at one of [`KEYS`], or right after one. A range without keys counts as its
    /// first key.
    fn may(&self, user: &str, access: &str, asked: (&str, &str)) -> bool {
        let permissions = self.users[user].roles.iter().filter_map(|role| self.roles.get(role));
        let granted: Vec<_> = permissions.flatten().filter(|it| it.1.contains(access)).collect();
        let probes = KEYS.iter().flat_map(|key| [(*key).to_owned(), format!("{key}\0")]);
        probes
            .filter(|key| key == asked.0 || holds(asked, key))
            .all(|key| granted.iter().any(|((first, end), _)| holds((first, end), &key)))
    }

    fn keys_of(&self, lease: i64) -> Vec<&String> {
        self.keys.iter().filter(|(_, its)| **its == lease).map(|(key, _)| key).collect()
    }

    /// Every compare asks whether a key exists, and sees the keys `before` the outermost transaction.
    fn serve(&mut self, before: &BTreeMap<String, i64>, method: &str, request: &Value) -> Answer {
        let count = self.keys.keys().filter(|key| holds(range(request), key)).count();
        let id = number(request, "ID");
        let known = |is_known| unless(is_known, Code::NotFound, "requested lease not found");

        Ok(match method {
            "Range" => json!({"count": count}),
            "Watch" => match range(&request["create_request"]) {
                (key, end) if holds((key, end), key) => json!({"created": true, "canceled": false}),
                _ => return Err("mvcc: watcher range is empty".to_owned()),
            },
            "Put" => {
                let lease = number(request, "lease");
                known(lease == 0 || self.leases.contains(&lease))?;
                self.keys.insert(text(request, "key").to_owned(), lease);
                json!({})
            }
            "DeleteRange" => {
                self.keys.retain(|key, _| !holds(range(request), key));
                json!({"deleted": count})
            }
            "Txn" => {
                let exists = |compare| before.keys().any(|key| holds(range(compare), key));
                let succeeded = list(request, "compare").iter().all(exists);
                let ops = list(request, if succeeded { "success" } else { "failure" });
                for (method, op) in ops.iter().map(operation) {
                    self.serve(before, method, op)?;
                }
                json!({"succeeded": succeeded})
            }

            "LeaseGrant" => {
                precondition(self.leases.insert(id), "lease already exists")?;
                json!({"ID": id})
            }
            "LeaseRevoke" => {
                known(self.leases.remove(&id))?;
                self.keys.retain(|_, lease| *lease != id);
                json!({})
            }
            "LeaseKeepAlive" => json!({"ID": id}),
            "LeaseTimeToLive" if request["keys"] == true => json!({"keys": self.keys_of(id)}),
            "LeaseTimeToLive" => json!({"keys": []}),
            "LeaseLeases" => {
                json!({"leases": self.leases.iter().map(|id| json!({"ID": id})).collect::<Value>()})
            }
            _ => panic!("the model has no {method}"),
        })
    }

    fn user(&mut self, name: &str) -> Result<&mut User, String> {
        precondition(self.users.contains_key(name), "user name not found")?;
        Ok(self.users.get_mut(name).expect("checked"))
    }

    fn role(&mut self, name: &str) -> Result<&mut Role, String> {
        precondition(self.roles.contains_key(name), "role name not found")?;
        Ok(self.roles.get_mut(name).expect("checked"))
    }

    fn end_tokens_of(&mut self, user: &str) {
        for token in &mut self.tokens {
            drop(token.take_if(|its| its == user));
        }
    }

    fn manage(&mut self, method: &str, request: &Value) -> Answer {
        let [name, role, password] = ["name", "role", "password"].map(|it| text(request, it));

        match method {
            "Authenticate" => {
                precondition(self.is_enabled, "authentication is not enabled")?;
                let known = self.users.get(name).ok_or(BAD_LOGIN)?.password.as_deref();
                let text = "auth: authentication failed, password was given for no password user";
                if known.ok_or_else(|| printed(Code::Unknown, text))? != password {
                    return Err(BAD_LOGIN.to_owned());
                }
                self.tokens.push(Some(name.to_owned()));
                Ok(json!({}))
            }
            "AuthStatus" => {
                Ok(json!({"enabled": self.is_enabled, "authRevision": self.changes + 1}))
            }
            "UserGet" => Ok(json!({"roles": self.user(name)?.roles})),
            "UserList" => Ok(json!({"users": self.users.keys().collect::<Vec<_>>()})),
            "RoleList" => Ok(json!({"roles": self.roles.keys().collect::<Vec<_>>()})),
            "RoleGet" => {
                let shown = self.role(role)?.iter().map(|((key, end), access)| {
                    json!({"permType": access, "key": key, "range_end": end})
                });
                Ok(json!({"perm": shown.collect::<Value>()}))
            }
            _ => {
                self.changes += u64::from(self.change(method, request)?);
                Ok(json!({}))
            }
        }
    }

    /// Returns whether the change counts for the revision.
    fn change(&mut self, method: &str, request: &Value) -> Result<bool, String> {
        let [name, role, password] = ["name", "role", "password"].map(|it| text(request, it));
        let is_enabled = self.is_enabled;
        let keeps_root =
            |takes_root: bool| argument(!(is_enabled && takes_root), "invalid auth management");
        let owned = |(key, end): (&str, &str)| (key.to_owned(), end.to_owned());

        match method {
            "AuthEnable" => {
                let root = self.users.get("root");
                precondition(root.is_some(), "root user does not exist")?;
                let has_role = root.is_some_and(|root| root.roles.contains("root"));
                precondition(has_role, "root user does not have root role")?;
                self.is_enabled = true;
                return Ok(false);
            }
            "AuthDisable" => {
                self.tokens.fill(None);
                return Ok(std::mem::take(&mut self.is_enabled));
            }

            "UserAdd" => {
                argument(!name.is_empty(), "user name is empty")?;
                precondition(!self.users.contains_key(name), "user name already exists")?;
                let password = (request["options"]["no_password"] != true).then(|| password.into());
                self.users.insert(name.to_owned(), User { password, roles: BTreeSet::new() });
            }
            "UserDelete" => {
                keeps_root(name == "root")?;
                self.user(name)?;
                self.users.remove(name);
                self.end_tokens_of(name);
            }
            "UserChangePassword" => {
                if let Some(old) = &mut self.user(name)?.password {
                    password.clone_into(old);
                }
                self.end_tokens_of(name);
            }
            "UserGrantRole" => {
                self.user(text(request, "user"))?;
                if role != "root" {
                    self.role(role)?;
                }
                return Ok(self.user(text(request, "user"))?.roles.insert(role.to_owned()));
            }
            "UserRevokeRole" => {
                keeps_root(name == "root" && role == "root")?;
                precondition(
                    self.user(name)?.roles.remove(role),
                    "role is not granted to the user",
                )?;
            }

            "RoleAdd" => {
                argument(!name.is_empty(), "role name is empty")?;
                precondition(!self.roles.contains_key(name), "role name already exists")?;
                self.roles.insert(name.to_owned(), Role::new());
            }
            "RoleDelete" => {
                keeps_root(role == "root")?;
                self.role(role)?;
                self.roles.remove(role);
                for user in self.users.values_mut() {
                    user.roles.remove(role);
                }
            }
            "RoleGrantPermission" => {
                let permission = &request["perm"];
                argument(!permission.is_null(), "permission not given")?;
                let (key, end) = range(permission);
                argument(!key.is_empty() && holds((key, end), key), "invalid auth management")?;
                self.role(name)?.insert(owned((key, end)), text(permission, "permType").to_owned());
            }
            "RoleRevokePermission" => {
                let was_granted = self.role(role)?.remove(&owned(range(request))).is_some();
                precondition(was_granted, "permission is not granted to the role")?;
            }
            _ => panic!("the model has no {method}"),
        }
        Ok(true)
    }
}
