//! Random users, grants and requests get the answers of a plain model, and those of a real etcd.

use std::{collections::BTreeMap, time::Instant};

use fastrand::Rng;

use super::{
    model::{KEYS, Model, Token, holds, list, operation, range, text},
    *,
};

const USERS: [&str; 4] = ["root", "ann", "bob", "cy"];
const ROLES: [&str; 5] = ["root", "r1", "r2", "r3", "r4"];

#[derive(Debug)]
struct Step {
    token: Token,
    method: &'static str,
    request: Value,
    via: Via,
    expected: Answer,
}

/// Draws calls, most of which make sense in the state of the model.
struct Generator {
    rng: Rng,
    model: Model,
}

impl Generator {
    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.rng.usize(..from.len())]
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    /// Mostly an ordinary name of `all`, whose first is `root`.
    fn name(&mut self, all: &[&'static str]) -> &'static str {
        match self.rng.u32(..40) {
            0 => "",
            1 | 2 => "root",
            _ => self.pick(&all[1..]),
        }
    }

    fn range(&mut self) -> Value {
        let first = self.rng.usize(..KEYS.len());
        let end = match self.rng.u32(..10) {
            0..4 => "",
            4 => "\0",
            5 => self.pick(&KEYS),
            _ => KEYS.get(first + self.rng.usize(1..5)).unwrap_or(&"\0"),
        };
        json!({"key": KEYS[first], "range_end": end})
    }

    fn operation(&mut self, method: &str, depth: u32) -> Value {
        let mut request = self.range();
        match method {
            "Range" => {
                let flag = self.pick(&["serializable", "count_only", "keys_only"]);
                request[flag] = self.rng.bool().into();
            }
            "DeleteRange" => request["prev_kv"] = self.one_in(3).into(),
            "Put" => {
                let (value, lease) = (self.rng.u8(..).to_string(), self.rng.i64(-2..4).max(0));
                let key = &request["key"];
                return json!({"key": key, "value": value, "lease": lease, "prev_kv": self.one_in(3)});
            }
            _ => {
                (request["target"], request["result"]) = ("VERSION".into(), "GREATER".into());
                request["version"] = 0.into();
                let compare = if self.rng.bool() { vec![request] } else { Vec::new() };
                let [success, failure] = [3, 2].map(|limit| self.branch(limit, depth));
                return json!({"compare": compare, "success": success, "failure": failure});
            }
        }
        request
    }

    fn branch(&mut self, limit: usize, depth: u32) -> Vec<Value> {
        let kinds = [
            ("Range", "request_range"),
            ("Put", "request_put"),
            ("DeleteRange", "request_delete_range"),
            ("Txn", "request_txn"),
        ];
        let ops = (0..self.rng.usize(..limit)).map(|_| {
            let (method, field) = kinds[self.rng.usize(..if depth < 2 { 4 } else { 3 })];
            json!({field: self.operation(method, depth + 1)})
        });
        ops.collect()
    }

    fn use_of_keys(&mut self) -> (&'static str, Value) {
        let id = self.rng.i64(1..4);
        match self.rng.u32(..26) {
            0..3 => ("Watch", json!({"create_request": self.range()})),
            3 | 4 => ("LeaseGrant", json!({"ID": id, "TTL": 100_000})),
            5 => ("LeaseRevoke", json!({"ID": id})),
            6 => ("LeaseKeepAlive", json!({"ID": id})),
            7 => ("LeaseTimeToLive", json!({"ID": id, "keys": !self.one_in(4)})),
            8 => ("LeaseLeases", json!({})),
            _ => loop {
                let method =
                    self.pick(&["Range", "Range", "Put", "Put", "DeleteRange", "Txn", "Txn"]);
                let request = self.operation(method, 0);
                if !writes_a_key_twice(method, &request) {
                    return (method, request);
                }
            },
        }
    }

    fn management(&mut self) -> (&'static str, Value) {
        let (name, role) = (self.name(&USERS), self.name(&ROLES));
        let password = self.pick(&["one", "two", "três"]);

        match self.rng.u32(..60) {
            0..4 => {
                // Root without a password would lock everybody out.
                let options = json!({"no_password": name != "root" && self.one_in(10)});
                ("UserAdd", json!({"name": name, "password": password, "options": options}))
            }
            4 => ("UserDelete", json!({"name": name})),
            5 => ("UserChangePassword", json!({"name": name, "password": password})),
            6..16 => ("UserGrantRole", json!({"user": name, "role": role})),
            16..19 => ("UserRevokeRole", json!({"name": name, "role": self.pick(&ROLES)})),
            19..23 => ("RoleAdd", json!({"name": role})),
            23 => ("RoleDelete", json!({"role": role})),
            24..40 => {
                let mut permission = self.range();
                permission["permType"] = self.pick(&["READ", "WRITE", "READWRITE"]).into();
                if self.one_in(50) {
                    permission["key"] = "".into();
                }
                ("RoleGrantPermission", json!({"name": role, "perm": permission}))
            }
            40 => ("RoleGrantPermission", json!({"name": role})),
            41..47 => {
                let granted = self.rng.choice(self.model.ranges_of(role));
                let granted = granted.map(|(key, end)| json!({"key": key, "range_end": end}));
                let mut request = granted.filter(|_| !self.one_in(4)).unwrap_or(self.range());
                request["role"] = role.into();
                ("RoleRevokePermission", request)
            }
            47..50 => ("UserGet", json!({"name": name})),
            50..54 => ("RoleGet", json!({"role": role})),
            54 | 55 => ("Authenticate", json!({"name": name, "password": password})),
            56 if self.one_in(3) => ("AuthDisable", json!({})),
            _ => (self.pick(&["AuthStatus", "AuthEnable", "UserList", "RoleList"]), json!({})),
        }
    }

    fn next(&mut self) -> (Token, &'static str, Value) {
        if !self.model.is_enabled() && self.one_in(4) {
            let (method, request) = match self.rng.u32(..3) {
                0 => ("UserAdd", json!({"name": "root", "password": "one"})),
                1 => ("UserGrantRole", json!({"user": "root", "role": "root"})),
                _ => ("AuthEnable", json!({})),
            };
            return (Token::None, method, request);
        }

        let manages = self.one_in(3);
        let is_root = self.rng.u32(..10) < if manages { 8 } else { 1 };
        let user = if is_root { "root" } else { self.pick(&USERS[1..]) };
        let logins = self.model.logins();
        let token = match (self.rng.u32(..40), self.model.token_of(user)) {
            (0, _) => Token::None,
            (1, _) => Token::Invented,
            // A recent one, which has not expired.
            (2, _) if logins > 0 => Token::Issued(self.rng.usize(logins.saturating_sub(5)..logins)),
            (_, Some(token)) => token,
            (_, None) => match self.model.password_of(user).filter(|_| self.model.is_enabled()) {
                Some(password) => {
                    return (
                        Token::None,
                        "Authenticate",
                        json!({"name": user, "password": password}),
                    );
                }
                None => self.model.token_of("root").unwrap_or(Token::None),
            },
        };

        let (method, request) = if manages { self.management() } else { self.use_of_keys() };
        (token, method, request)
    }
}

/// A request, and all that are nested in it.
fn flattened<'a>(method: &'a str, request: &'a Value) -> Vec<(&'a str, &'a Value)> {
    let ops = list(request, "success").iter().chain(list(request, "failure")).map(operation);
    ops.flat_map(|(method, op)| flattened(method, op)).chain([(method, request)]).collect()
}

/// Such a transaction may be refused before its caller is looked at.
fn writes_a_key_twice(method: &str, request: &Value) -> bool {
    let mut writes = flattened(method, request);
    writes.retain(|(method, _)| ["Put", "DeleteRange"].contains(method));
    let writers_of = |key| writes.iter().filter(|(_, op)| holds(range(op), key)).count();
    writes.iter().any(|(method, op)| *method == "Put" && writers_of(text(op, "key")) > 1)
}

/// The calls that etcd 3.5.30 is known to answer differently.
fn differs_in_etcd(model: &Model, token: Token, method: &str, request: &Value) -> bool {
    // What a range without keys needs depends on the shape of etcd's interval tree.
    let is_empty = |request| !holds(range(request), text(request, "key"));
    match method {
        // etcd checks a watch with an open end as one of its first key.
        "Watch" => {
            let watch = &request["create_request"];
            is_empty(watch) || watch["range_end"] == "\0"
        }
        // Of several permissions with one key, etcd replaces only the first, and adds a second copy of any other.
        "RoleGrantPermission" => {
            let (key, end) = range(&request["perm"]);
            let mut granted = model.ranges_of(text(request, "name"));
            granted.retain(|(other, _)| other == key);
            granted.len() > 1 && granted.iter().any(|(_, other)| other == end)
        }
        // etcd asks for no credentials in a transaction that names no key.
        "Txn" if matches!(token, Token::None) && !request.to_string().contains("key") => true,
        // etcd takes a caller without credentials for the user without a name, who may ask for itself.
        "UserGet" => matches!(token, Token::None) && request["name"] == "",
        "Range" | "DeleteRange" | "Txn" => flattened(method, request)
            .iter()
            .any(|(_, op)| is_empty(op) || list(op, "compare").iter().any(is_empty)),
        _ => false,
    }
}

/// Draws the steps of a run: 1,500, or 50,000 with `OARLOCK_LONG`. `OARLOCK_SEED` repeats a run.
fn script(leave_out: fn(&Model, Token, &str, &Value) -> bool) -> Vec<Step> {
    let count = if std::env::var_os("OARLOCK_LONG").is_some() { 50_000 } else { 1500 };
    let seed = oarlock_tests::seeds::first().unwrap_or_else(|| fastrand::u64(..1 << 32));
    eprintln!("OARLOCK_SEED={seed}");
    let mut generator = Generator { rng: Rng::with_seed(seed), model: Model::default() };
    let mut steps = Vec::new();
    while steps.len() < count {
        let (token, method, request) = generator.next();
        if !leave_out(&generator.model, token, method, &request) {
            let expected = generator.model.call(token, method, &request);
            let via = *Via::ALL.get(generator.rng.usize(..8)).unwrap_or(&Via::Grpc);
            steps.push(Step { token, method, request, via, expected });
        }
    }
    let mut outcomes = BTreeMap::new();
    for step in &steps {
        *outcomes.entry(step.expected.as_ref().err().map_or("", String::as_str)).or_insert(0) += 1;
    }
    eprintln!("{outcomes:#?}");
    assert!(outcomes[""] > count / 5 && outcomes[DENIED] > count / 50, "too uniform");
    steps
}

/// Leaves out what differs between two servers, and empty values, and sorts lists that have no order.
fn normalized(value: &Value) -> Value {
    let Value::Object(fields) = value else { return value.clone() };
    let kept = fields.iter().filter_map(|(name, value)| {
        let value = match (name.as_str(), value) {
            ("cluster_id" | "member_id" | "raft_term" | "token" | "TTL", _) => return None,
            (_, Value::Array(elements)) => {
                let mut elements: Vec<_> = elements.iter().map(normalized).collect();
                if ["perm", "keys", "leases"].contains(&name.as_str()) {
                    elements.sort_by_key(Value::to_string);
                }
                elements.into()
            }
            _ => normalized(value),
        };
        let defaults = [json!(0), json!(false), json!(""), json!([]), json!({}), json!("READ")];
        (!defaults.contains(&value)).then_some((name, value))
    });
    kept.collect()
}

/// Sends all steps, and checks each answer against the model. Returns the answers.
fn play(member: &Member, steps: &[Step], via: fn(&Step) -> Via) -> Outcome<Vec<Answer>> {
    let (client, begun) = (Client::of(member)?, Instant::now());
    let (mut tokens, mut answers) = (Vec::<String>::new(), Vec::new());
    for (number, step) in steps.iter().enumerate() {
        let token = match step.token {
            Token::None => None,
            Token::Invented => Some("AAAAAAAAAAAAAAAA.1"),
            Token::Issued(number) => Some(tokens[number].as_str()),
        };
        let answer =
            client.with_token(token).via(via(step)).call(step.method, step.request.clone());
        tokens.extend(answer.iter().filter_map(|it| it["token"].as_str()).map(str::to_owned));
        let answer = answer.map(|answer| normalized(&answer));
        let is_expected = match (&answer, &step.expected) {
            (Ok(answer), Ok(expected @ Value::Object(fields))) => {
                fields.keys().all(|field| answer[field] == normalized(expected)[field])
            }
            (answer, expected) => answer == expected,
        };
        if !is_expected {
            let name = &member.flags.name;
            return Err(Failure::new(format!("{name} answers {answer:?} to {number}: {step:?}")));
        }
        answers.push(answer);
    }
    eprintln!("{}: {} operations in {:?}", member.flags.name, steps.len(), begun.elapsed());
    Ok(answers)
}

#[test]
fn answers_are_those_of_a_model() {
    scenario("users beside a model", |scratch| {
        play(&start(scratch, &[])?, &script(|_, _, _, _| false), |step| step.via).map(drop)
    });
}

#[test]
fn answers_are_those_of_etcd() {
    let Some(program) = recent_etcd() else { return };
    scenario("users beside etcd", |scratch| {
        let steps = script(differs_in_etcd);
        let (here, there) = std::thread::scope(|scope| {
            let there = scope.spawn(|| play(&start_etcd(scratch, program)?, &steps, |_| Via::Grpc));
            let here = start(scratch, &[]).and_then(|member| play(&member, &steps, |it| it.via));
            (here, there.join().expect("no panic"))
        });
        for (number, (there, here)) in there?.into_iter().zip(here?).enumerate() {
            assert_eq!(here, there, "here and in etcd, {number}: {:?}", steps[number]);
        }
        Ok(())
    });
}
