//! Changes the type of a state from one program to the next, with and without a new version, and loads every older log,
//! snapshot and backup with every newer program. Each stored value arrives, or the start is refused (V2, V8, V12).
//!
//! `OARLOCK_SEEDS` says which seeds to run.

mod member;
mod program;

use std::collections::BTreeMap;

use fastrand::Rng;

use self::member::{Data, Member, start};
use self::program::{AMOUNT, Field, Program, REMOVED, Record, Type, Value};

/// Of several lengths, and some with the same letters.
const NAMES: [&str; 14] = [
    "n",
    "to",
    "qty",
    "tab",
    "bat",
    "form",
    "from",
    "total",
    "owner",
    "number",
    "address",
    "quantity",
    "reference",
    "description",
];
const TYPES: [Type; 9] = [
    Type::U64,
    Type::U32,
    Type::F64,
    Type::F32,
    Type::Text,
    Type::List,
    Type::Set,
    Type::Optional,
    Type::Nested,
];

/// What was acknowledged, by the id of its field, with the name under which it was written last.
type Values = BTreeMap<u32, (Value, &'static str)>;

struct Run {
    seed: u64,
    random: Rng,
    /// Those that no field has had.
    names: Vec<&'static str>,
    /// Each with whether it follows the documentation, as a change of the one before.
    programs: Vec<(Program, bool)>,
}

#[test]
fn each_stored_value_arrives_or_the_start_is_refused() {
    let chosen = oarlock_sim::seeds::range(300);
    let seeds = chosen.end - chosen.start;
    let (mut started, mut refused) = (0, 0);
    for seed in chosen {
        let mut run =
            Run { seed, random: Rng::with_seed(seed), names: NAMES.into(), programs: Vec::new() };
        run.random.shuffle(&mut run.names);
        for _ in 0..run.random.u32(2..=5) {
            run.draw_program();
        }

        for first in 0..run.programs.len() {
            let mut stored =
                vec![(first, Data::bootstrapped_by(&run.programs[first].0), Values::new())];
            for at in first..run.programs.len() {
                for (writer, data, values) in stored.clone() {
                    match run.load(writer, at, data, values) {
                        Some(more) if writer + 1 >= at && stored.len() < 12 => stored.extend(more),
                        Some(_) => started += 1,
                        None => refused += 1,
                    }
                }
                stored.retain(|(_, _, values)| !values.is_empty());
            }
        }
    }
    assert!(started > seeds && refused > seeds, "{started} started, {refused} refused");
}

impl Run {
    fn field(&mut self) -> Field {
        let name = self.names.pop().expect("there are enough");
        Field {
            id: self.names.len() as u32 + 1,
            name,
            alias: None,
            kind: TYPES[self.random.usize(..TYPES.len())],
        }
    }

    fn draw_program(&mut self) {
        let Some((mut program, _)) = self.programs.last().cloned() else {
            let amount = Field { id: AMOUNT, name: "amount", alias: None, kind: Type::U64 };
            let fields =
                vec![amount, Field { name: REMOVED, ..self.field() }, self.field(), self.field()];
            return self.programs.push((Program { fields, ..Program::default() }, true));
        };
        let mut is_healthy = program.version < 3 && self.random.u8(..4) > 0;
        if is_healthy {
            program.version += 1;
            let removable =
                program.migrations.iter().copied().find(|it| *it > program.removed_migration);
            program.removed_migration =
                removable.filter(|_| self.random.bool()).unwrap_or(program.removed_migration);
            if program.version < 3 && self.random.bool() {
                program.migrations.push(program.version);
            }
        }
        for _ in 0..self.random.u32(..3) {
            let (at, new) = (self.random.usize(..program.fields.len()), self.field());
            let field = &mut program.fields[at];
            match self.random.u8(..5) {
                _ if field.id == AMOUNT => program.fields.push(new),
                _ if field.name == REMOVED => _ = program.fields.remove(at),
                0 if field.alias.is_none() => {
                    (field.alias, field.name) = (Some(field.name), new.name);
                }
                0 | 1 => (field.name, is_healthy) = (new.name, false),
                2 => (_, is_healthy) = (program.fields.remove(at), false),
                _ if field.kind == Type::Nested => {} // `apply_at` treats it in a way of its own
                _ if field.kind == Type::U32 && new.kind != Type::F32 => field.kind = Type::U64,
                3 if field.kind == Type::List => (field.kind, is_healthy) = (Type::Set, false),
                _ => (field.kind, is_healthy) = (new.kind, false),
            }
        }
        self.programs.push((program, is_healthy));
    }

    /// Starts a program on what the `writer` has stored. Unless that is refused, returns what it stores in turn: a log,
    /// and a snapshot, which is also the content of a backup.
    fn load(
        &mut self,
        writer: usize,
        at: usize,
        data: Data,
        mut values: Values,
    ) -> Option<[(usize, Data, Values); 2]> {
        let (program, is_healthy) = self.programs[at].clone();
        let mut member = match start(&program, data.clone()) {
            Ok(member) => member,
            Err(error) => {
                let (seed, error) = (self.seed, error.to_string());
                let must_start = writer == at || writer + 1 == at && is_healthy;
                assert!(!must_start, "seed {seed}: program {at} is refused without need: {error}");
                self.follow_advice(writer, at, data, &error);
                return None;
            }
        };
        self.check(&*member, &program, &mut values, [writer, at]);
        if values.is_empty() && self.random.bool() {
            member.snapshot().expect("the state is fit for serde");
        }
        self.write(&mut *member, &program, &mut values);
        let log = (at, member.data(), values.clone());
        member.snapshot().expect("the state is fit for serde");
        if self.random.bool() {
            self.write(&mut *member, &program, &mut values);
        }
        Some([log, (at, member.data(), values)])
    }

    /// If all changes follow the documentation, going through each version gets any state to the newest.
    fn follow_advice(&self, writer: usize, at: usize, mut data: Data, error: &str) {
        let (seed, steps) = (self.seed, &self.programs[writer + 1..=at]);
        if steps.iter().all(|(_, is_healthy)| *is_healthy) {
            let named = format!("Go through version {},", self.programs[at].0.removed_migration);
            assert!(error.contains(&named), "seed {seed}: {error}");
            for (program, _) in steps {
                data = start(program, data).unwrap_or_else(|it| panic!("seed {seed}: {it}")).data();
            }
        }
    }

    fn check(
        &self,
        member: &dyn Member,
        program: &Program,
        values: &mut Values,
        programs: [usize; 2],
    ) {
        let state = member.state();
        values.retain(|id, (_, name)| *name != REMOVED || state.0.contains_key(id));
        for (id, (value, name)) in values {
            let wanted = match value {
                Value::U64(amount) if *id == AMOUNT => {
                    Value::U64(*amount * 10_u64.pow(program.migrations.len() as u32))
                }
                _ => value.clone(),
            };
            let rule = match () {
                () if *id == AMOUNT => "V12",
                () if wanted == Value::Nested(Some(None)) => "V4",
                () if self.programs[programs[0]].0.version == program.version => "V2",
                () => "V8",
            };
            let (found, seed) = (state.0.get(id).map(Value::meaning), self.seed);
            assert_eq!(
                found,
                Some(wanted.meaning()),
                "{rule}: seed {seed}, `{name}` between {programs:?} of {:?}",
                self.programs
            );
        }
    }

    fn write(&mut self, member: &mut dyn Member, program: &Program, values: &mut Values) {
        let mut command = Record::default();
        for field in &program.fields {
            let small = self.random.u64(2..1000);
            let value = match (field.kind, self.random.bool() && field.id != AMOUNT) {
                _ if self.random.u8(..3) == 0 && !values.is_empty() => continue,
                (Type::U64, true) => Value::U64(self.random.u64(..) | 1),
                (Type::U64 | Type::U32, _) => Value::U64(small),
                (Type::F64, is_fine) => Value::F64(small as f64 + if is_fine { 0.1 } else { 0.0 }),
                (Type::F32, _) => Value::F32(small as f32 + 0.5),
                (Type::Text, _) => Value::Text(format!("text {small}")),
                (Type::List, true) => Value::List(vec![small, 1, small]),
                (Type::List | Type::Set, _) => Value::List(vec![1, small]),
                (Type::Optional, _) => Value::Optional(Some(small)),
                (Type::Nested, is_null) => {
                    Value::Nested(Some(Some(if is_null { 1 } else { small })))
                }
            };
            command.0.insert(field.id, value.clone());
            let is_null = value == Value::Nested(Some(Some(1)));
            values.insert(
                field.id,
                (if is_null { Value::Nested(Some(None)) } else { value }, field.name),
            );
        }
        member.command(&command);
    }
}
