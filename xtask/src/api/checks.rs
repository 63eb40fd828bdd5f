//! Turns each public item into code that compiles only while the item keeps its form.
//!
//! A check is one item of Rust, mostly a function `f` that is never called. `tests/api/src/lib.rs` gives each a scope
//! of its own, and defines `is` and `any`.

use super::docs::{Docs, definition, identifier};
use super::is_unstable;
use super::spell::{Params, Speller, angled};
use rustdoc_types::{
    Attribute, Enum, Function, GenericBound, GenericParamDefKind, Generics, Id, Impl, Item,
    ItemEnum, StructKind, Trait, Type, VariantKind,
};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Marks the place of [`Check::bound`] in [`Check::code`].
pub(super) const BOUNDS: &str = "$bounds";

/// Traits that stable Rust cannot name, and `Drop`, which is of no use as a bound.
const NOT_HELD: &[&str] = &["Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone", "Drop"];

/// The name that an elided lifetime gets where it needs one.
const ELIDED: &str = "'this";

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Check {
    /// The path or type that the check is about. It orders the output.
    subject: String,
    pub(super) code: String,
    /// An implemented trait. It is kept apart because each may need other features.
    pub(super) bound: String,
    /// What is checked, in the plural.
    pub(super) kind: &'static str,
}

/// The checks of every path into the crate and its inner crates, and of every item and implementation in them.
pub(super) fn all(docs: &Docs) -> BTreeSet<Check> {
    let checks = RefCell::default();
    for (definition, paths) in &docs.paths {
        for path in paths.iter().filter(|path| docs.covers(path)) {
            let (krate, item) = docs.item(definition).unzip();
            let spell = Speller::new(docs, krate.unwrap_or(&docs.crates[&docs.name]));
            let writer = Writer { spell, subject: path, checks: &checks };
            writer.push("paths", format!("use {path} as _;"));
            match item {
                Some(item) if *path == paths[0] => writer.item(item),
                Some(item) => writer.reexport(item, &paths[0]),
                None => {} // another project's
            }
        }
    }

    let crates = docs.crates.iter().filter(|(name, _)| docs.covers(name));
    for (krate, item) in crates.flat_map(|(_, it)| it.index.values().map(move |item| (it, item))) {
        let spell = Speller::new(docs, krate);
        // Rustdoc copies each blanket implementation to every type that it covers.
        if let ItemEnum::Impl(block @ Impl { blanket_impl: None, is_negative: false, .. }) =
            &item.inner
            && !docs.is_internal(krate, &block.for_)
        {
            let this = Speller { elided: Some(ELIDED), ..spell }.ty(&block.for_);
            let spell = Speller { this: &this, ..spell };
            Writer { spell, subject: &this, checks: &checks }.implementation(block);
        }
    }

    let mut checks: BTreeSet<Check> = checks.into_inner();
    checks.retain(|check| !is_unstable(&check.code) && !is_unstable(&check.bound));
    checks
}

/// Writes the checks of one subject.
#[derive(Clone, Copy)]
struct Writer<'a> {
    spell: Speller<'a>,
    subject: &'a str,
    checks: &'a RefCell<BTreeSet<Check>>,
}

/// The fields of a struct or a variant. A private field of a tuple is `None`.
enum Fields<'a> {
    Unit,
    Tuple(&'a [Option<Id>]),
    Named(&'a [Id], bool),
}

impl<'a> Writer<'a> {
    fn item(self, item: &Item) {
        let (path, none) = (self.subject, Params::default());
        match &item.inner {
            ItemEnum::Module(_) | ItemEnum::Macro(_) => {} // their paths are all there is to name
            ItemEnum::Function(function) => self.function("functions", path, &none, function),
            ItemEnum::Constant { type_, .. } => self.constant(path, &none, type_),
            ItemEnum::Static(inner) => {
                let body = format!("is::<&{}>(&{path})", self.spell.ty(&inner.type_));
                self.push("statics", function(&none, "()", &body));
            }

            ItemEnum::TypeAlias(alias) => {
                let mut params = self.generic_type(&alias.generics);
                let ty = self.spell.ty(&alias.type_);
                // An alias may use `<T as Trait>::Name` without the bound that a function needs for it.
                for name in params.types.clone() {
                    for rest in ty.split(&format!("<{name} as ")).skip(1) {
                        params.bound(&name, rest.split(">::").next().unwrap_or_default());
                    }
                }
                let own = format!("{path}{}", params.list());
                self.same_type("aliases", &params, &own, &ty);
            }

            ItemEnum::Struct(inner) => {
                let fields = match &inner.kind {
                    StructKind::Unit => Fields::Unit,
                    StructKind::Tuple(fields) => Fields::Tuple(fields),
                    StructKind::Plain { fields, has_stripped_fields } => {
                        Fields::Named(fields, *has_stripped_fields)
                    }
                };
                self.fields(item, path, &self.generic_type(&inner.generics), &fields);
            }
            ItemEnum::Enum(inner) => self.variants(item, inner),
            ItemEnum::Trait(inner) => self.trait_(inner),

            other => drop(self.spell.docs.fault((path, other))),
        }
    }

    /// The subject is the same item as `original`.
    fn reexport(self, item: &Item, original: &str) {
        const KIND: &str = "re-exports";
        let path = self.subject;
        if let Some(generics) = generics_of_type(item) {
            let params = self.spell.params(generics);
            let [one, other] = [path, original].map(|path| format!("{path}{}", params.list()));
            return self.same_type(KIND, &params, &one, &other);
        }
        match &item.inner {
            ItemEnum::Trait(inner) => {
                let mut params = self.spell.params(&inner.generics);
                let list = params.list();
                params.add("Z", &format!("{path}{list}"));
                let check = implements(&params, "Z");
                self.push(KIND, check.replace(BOUNDS, &format!("{original}{list}")));
            }
            ItemEnum::Function(inner) => self.function(KIND, path, &Params::default(), inner),
            _ => self.item(item),
        }
    }

    /// Checks the defaults of a type's parameters, and returns the parameters.
    fn generic_type(self, generics: &Generics) -> Params {
        let params = self.spell.params(generics);
        let (mut short, mut long) = (Vec::new(), Vec::new());
        for param in &generics.params {
            if let GenericParamDefKind::Type { default: Some(ty), .. } = &param.kind {
                long.push(self.spell.ty(ty));
            } else {
                short.push(param.name.clone());
                long.push(param.name.clone());
            }
        }
        if short != long {
            let [short, long] = [short, long].map(|list| self.subject.to_owned() + &angled(&list));
            self.same_type("defaults", &params, &short, &long);
        }
        params
    }

    fn same_type(self, kind: &'static str, params: &Params, one: &str, other: &str) {
        // A `*mut` has neither subtypes nor coercions by `Deref`.
        self.push(kind, function(params, &format!("(x: *mut {one}) -> *mut {other}"), "x"));
    }

    fn constant(self, path: &str, params: &Params, ty: &Type) {
        let body = format!("is::<{}>(const {{ {path} }})", self.spell.ty(ty));
        self.push("constants", function(params, "()", &body));
    }

    /// Checks the type of each public field of `item`, a struct or a variant at `path`, and builds it if users can.
    fn fields(self, item: &Item, path: &str, params: &Params, fields: &Fields<'_>) {
        let owner = format!("{}{}", self.subject, params.list());
        let (ids, has_private): (Vec<_>, _) = match fields {
            Fields::Unit => (Vec::new(), false),
            Fields::Tuple(ids) => (ids.iter().flatten().collect(), ids.contains(&None)),
            Fields::Named(ids, has_private) => (ids.iter().collect(), *has_private),
        };

        let mut values = Vec::new();
        for (name, field) in self.items(ids) {
            let ItemEnum::StructField(ty) = field else { unreachable!("a field is a field") };
            let ty = Speller { this: &owner, ..self.spell }.ty(ty);
            let body = format!("if let {path} {{ {name}: v, .. }} = x {{ is::<&{ty}>(v) }}");
            self.push("fields", function(params, &format!("(x: &{owner})"), &body));
            values.push(format!("{name}: any()"));
        }

        if !has_private && is_exhaustive(item) {
            let literal = match fields {
                Fields::Unit => path.to_owned(),
                Fields::Tuple(ids) => format!("{path}({})", vec!["any()"; ids.len()].join(", ")),
                Fields::Named(..) => format!("{path} {{ {} }}", values.join(", ")),
            };
            self.push("literals", function(params, &format!("() -> {owner}"), &literal));
        }
    }

    fn variants(self, item: &Item, inner: &Enum) {
        let params = self.generic_type(&inner.generics);
        let (mut arms, mut values, mut next) = (Vec::new(), Vec::new(), 0_i128);
        let mut can_be_cast = true;

        for item in inner.variants.iter().map(|id| &self.spell.krate.index[id]) {
            let ItemEnum::Variant(variant) = &item.inner else { unreachable!("a variant is one") };
            let path = format!("{}::{}", self.subject, name(item));
            let fields = match &variant.kind {
                VariantKind::Plain => Fields::Unit,
                VariantKind::Tuple(fields) => Fields::Tuple(fields),
                VariantKind::Struct { fields, has_stripped_fields } => {
                    Fields::Named(fields, *has_stripped_fields)
                }
            };

            self.push("variants", format!("use {path} as _;"));
            self.fields(item, &path, &params, &fields);

            can_be_cast &= matches!(fields, Fields::Unit) && is_exhaustive(item);
            if let Some(discriminant) = &variant.discriminant {
                next = discriminant.value.parse().expect("rustdoc writes a decimal number");
            }
            values.push(format!("const _: () = assert!({path} as i128 == {next});"));
            arms.push(format!("{path} {{ .. }} => {{}}"));
            next += 1;
        }

        for value in values.into_iter().filter(|_| can_be_cast) {
            self.push("discriminants", value);
        }

        if is_exhaustive(item) {
            let signature = format!("(x: {}{})", self.subject, params.list());
            let body = format!("match x {{ {} }}", arms.join(" "));
            self.push("matches", function(&params, &signature, &body));
        }
    }

    /// Checks the function at `path`. `outer` are the parameters of its `impl` or its trait.
    fn function(self, kind: &'static str, path: &str, outer: &Params, inner: &Function) {
        let Function { sig, generics, header, .. } = inner;
        if header.is_unsafe {
            self.spell.docs.fault((path, "is unsafe"));
        }

        let own = self.spell.params(generics);
        let turbofish = if own.types.is_empty() { "" } else { "::" };
        let path = format!("{path}{turbofish}{}", angled(&own.types));
        let params = RefCell::new(outer.clone().and(own));

        // Outside an `impl`, the result does not borrow from `&self` unless the lifetime has a name.
        let borrows_self = matches!(
            sig.inputs.first(),
            Some((name, Type::BorrowedRef { lifetime: None, .. })) if name == "self"
        );
        let result = Speller { elided: borrows_self.then_some(ELIDED), ..self.spell };
        let output = result.output(sig.output.as_ref());
        let inputs = sig.inputs.iter().map(|(name, ty)| {
            let elided = (name == "self" && output.contains(ELIDED)).then_some(ELIDED);
            Speller { elided: elided.filter(|_| borrows_self), named: Some(&params), ..self.spell }
                .ty(ty)
        });
        let inputs: Vec<_> = inputs.collect();
        let params = with_elided(params.into_inner(), &inputs.concat());

        let names: Vec<_> = (0..inputs.len()).map(|place| format!("a{place}")).collect();
        let arguments = names.iter().zip(&inputs).map(|(name, ty)| format!("{name}: {ty}"));
        let signature = format!("({}){output}", arguments.collect::<Vec<_>>().join(", "));
        let call = format!("{path}({})", names.join(", "));

        if header.is_const {
            self.push("const fns", format!("const {}", function(&params, &signature, &call)));
        }

        // A function pointer has the exact signature, but cannot spell an opaque result.
        let check = if header.is_async {
            format!("async {}", function(&params, &signature, &format!("{call}.await")))
        } else if output.contains("impl ") {
            function(&params, &signature, &call)
        } else {
            function(&params, &format!("() -> fn({}){output}", inputs.join(", ")), &path)
        };
        self.push(kind, check);
    }

    fn implementation(self, block: &Impl) {
        let this = self.subject;
        let items = self.items(&block.items);
        let Some(of) = &block.trait_ else {
            let params = with_elided(self.spell.params(&block.generics), this);
            for (name, item) in items {
                self.associated(&format!("<{this}>::{name}"), &params, item);
            }
            return;
        };

        if NOT_HELD.iter().any(|name| of.path.rsplit("::").next() == Some(name)) {
            return;
        }

        let types = items.iter().filter_map(|(name, item)| match item {
            ItemEnum::AssocType { type_: Some(ty), .. } => Some((name.as_str(), ty)),
            _ => None,
        });
        let types: Vec<_> = types.collect();
        let spell = Speller { associated: &types, elided: Some(ELIDED), ..self.spell };
        let bindings = types.iter().map(|(name, ty)| format!("{name} = {}", spell.ty(ty)));
        let bound = spell.path(of, &bindings.collect::<Vec<_>>());
        let mut params = with_elided(spell.params(&block.generics), &format!("{this} {bound}"));

        // Rustdoc's implementations of auto traits take the bounds of the type for granted.
        if let (true, Type::ResolvedPath(ty)) = (block.is_synthetic, &block.for_)
            && let Some(generics) = generics_of_type(&spell.krate.index[&ty.id])
        {
            params.predicates.extend(spell.params(generics).predicates);
        }

        let (subject, code) = (this.to_owned(), implements(&params, this));
        self.checks.borrow_mut().insert(Check { subject, code, bound, kind: "implementations" });
    }

    /// Checks an item of an `impl` or a trait as its users see it.
    fn associated(self, path: &str, params: &Params, item: &ItemEnum) {
        match item {
            ItemEnum::Function(function) => self.function("methods", path, params, function),
            ItemEnum::AssocConst { type_, .. } => self.constant(path, params, type_),
            other => drop(self.spell.docs.fault((path, other))),
        }
    }

    fn trait_(self, inner: &Trait) {
        let spell = Speller { this: "Z", ..self.spell };
        let own = spell.params(&inner.generics);
        let bound = format!("{}{}", self.subject, own.list());
        let mut params = own.clone();
        // The methods of a trait object must not come to need `Self: Sized`.
        params.add(
            "Z",
            &format!("{}{bound}", if inner.is_dyn_compatible { "?Sized + " } else { "" }),
        );

        if !inner.bounds.is_empty() {
            self.push(
                "bounds",
                implements(&params, "Z").replace(BOUNDS, &spell.bounds(&inner.bounds)),
            );
        }

        for (name, item) in self.items(&inner.items) {
            let path = format!("<Z as {bound}>::{name}");
            match item {
                ItemEnum::AssocType { bounds, .. } if !bounds.is_empty() => {
                    let (list, clause, bounds) =
                        (params.list(), params.clause(), spell.bounds(bounds));
                    let code = format!("fn f{list}(x: {path}) -> impl {bounds}{clause} {{ x }}");
                    self.push("bounds", code);
                }
                ItemEnum::AssocType { .. } => {}
                _ => Writer { spell, ..self }.associated(&path, &params, item),
            }
        }

        if inner.is_dyn_compatible {
            self.trait_object(inner, own);
        }
        self.implement(inner, false);
        self.implement(inner, true);
    }

    fn trait_object(self, inner: &Trait, mut params: Params) {
        let mut arguments = [&params.lifetimes[..], &params.types].concat();
        let supertraits = inner.bounds.iter().filter_map(|bound| {
            let GenericBound::TraitBound { trait_, .. } = bound else { return None };
            let summary = self.spell.krate.paths.get(&trait_.id)?;
            let (krate, item) = self.spell.docs.item(&definition(summary))?;
            let ItemEnum::Trait(it) = &item.inner else { return None };
            Some((Speller { krate, ..self.spell }, it))
        });
        for (spell, it) in supertraits.chain([(self.spell, inner)]) {
            for (name, item) in (Writer { spell, ..self }).items(&it.items) {
                if let ItemEnum::AssocType { bounds, .. } = item {
                    params.add(&name, &spell.bounds(bounds));
                    arguments.push(format!("{name} = {name}"));
                }
            }
        }
        let signature = format!("(x: &dyn {}{})", self.subject, angled(&arguments));
        self.push("trait objects", function(&params, &signature, ""));
    }

    /// Implements the trait for a type of which only the supertraits are known, so that a further bound fails too.
    fn implement(self, inner: &Trait, with_provided: bool) {
        let spell = self.spell;
        let mut params = spell.params(&inner.generics);
        let bound = format!("{}{}", self.subject, params.list());
        let (mut unknown, mut items) = (vec!["Z".to_owned()], Vec::new());
        params.add("Z", "");
        params.bound("Self", &spell.bounds(&inner.bounds));

        for (name, item) in self.items(&inner.items) {
            match item {
                ItemEnum::AssocType { bounds, .. } => {
                    params.add(&format!("Z{name}"), &spell.bounds(bounds));
                    unknown.push(format!("Z{name}"));
                    items.push(format!("type {name} = Z{name};"));
                }
                ItemEnum::AssocConst { value: Some(_), .. }
                | ItemEnum::Function(Function { has_body: true, .. })
                    if !with_provided => {}
                ItemEnum::AssocConst { type_, .. } => {
                    items.push(format!("const {name}: {} = any();", spell.ty(type_)));
                }
                ItemEnum::Function(Function { sig, generics, header, .. }) => {
                    let inputs = sig.inputs.iter().map(|(name, ty)| {
                        format!("{}: {}", if name == "self" { name } else { "_" }, spell.ty(ty))
                    });
                    let (inputs, own) =
                        (inputs.collect::<Vec<_>>().join(", "), spell.params(generics));
                    let (list, clause) = (own.list(), own.clause());
                    let output = spell.output(sig.output.as_ref());
                    let keyword = if header.is_async { "async fn" } else { "fn" };
                    items.push(format!(
                        "{keyword} {name}{list}({inputs}){output}{clause} {{ any() }}"
                    ));
                }
                other => drop(spell.docs.fault(other)),
            }
        }

        let (list, clause, unknown) = (params.list(), params.clause(), unknown.join(", "));
        let block =
            format!("impl{list} {bound} for S<{unknown}>{clause} {{ {} }}", items.join(" "));
        self.push("implementers", format!("fn f() {{ struct S<{unknown}>({unknown}); {block} }}"));
    }

    fn items<'i>(self, ids: impl IntoIterator<Item = &'i Id>) -> Vec<(String, &'a ItemEnum)> {
        let items = ids.into_iter().map(|id| &self.spell.krate.index[id]);
        items.map(|item| (name(item), &item.inner)).collect()
    }

    fn push(self, kind: &'static str, code: String) {
        let subject = self.subject.to_owned();
        self.checks.borrow_mut().insert(Check { subject, code, bound: String::new(), kind });
    }
}

fn function(params: &Params, signature: &str, body: &str) -> String {
    format!("fn f{}{signature}{} {{ {body} }}", params.list(), params.clause())
}

/// Demands [`BOUNDS`] of `ty`, for all `params`.
fn implements(params: &Params, ty: &str) -> String {
    let (list, clause) = (params.list(), params.clause());
    // The compiler would assume a `where` clause, but it checks the supertraits of an implementation.
    format!(
        "fn f() {{ trait H{list}: {BOUNDS}{clause} {{}} impl{list} H{list} for {ty}{clause} {{}} }}"
    )
}

/// Declares [`ELIDED`] if `code` uses it.
fn with_elided(mut params: Params, code: &str) -> Params {
    let mut words = code.split(|c: char| c != '\'' && !c.is_alphanumeric());
    if words.any(|word| word == ELIDED) && !params.lifetimes.iter().any(|name| name == ELIDED) {
        params.lifetimes.push(ELIDED.to_owned());
    }
    params
}

fn generics_of_type(item: &Item) -> Option<&Generics> {
    match &item.inner {
        ItemEnum::Struct(inner) => Some(&inner.generics),
        ItemEnum::Enum(inner) => Some(&inner.generics),
        ItemEnum::TypeAlias(inner) => Some(&inner.generics),
        _ => None,
    }
}

fn name(item: &Item) -> String {
    identifier(item.name.as_deref().expect("fields, variants and associated items have names"))
}

fn is_exhaustive(item: &Item) -> bool {
    !item.attrs.contains(&Attribute::NonExhaustive)
}
