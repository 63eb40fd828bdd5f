//! Writes rustdoc's types, bounds and generics as Rust, with public paths only.

use super::docs::{Docs, definition};
use super::is_unstable;
use rustdoc_types::{
    AssocItemConstraintKind, Crate, GenericArg, GenericArgs, GenericBound, GenericParamDef,
    GenericParamDefKind, Generics, Path, PreciseCapturingArg, Term, TraitBoundModifier, Type,
    WherePredicate,
};
use std::cell::RefCell;

/// Names that need no path.
const PRELUDE: &str = "AsMut AsRef Box Clone Copy Default DoubleEndedIterator Eq ExactSizeIterator Extend Fn FnMut \
    FnOnce From FromIterator Future Into IntoIterator Iterator Ord PartialEq PartialOrd Send Sized String Sync TryFrom \
    Unpin Vec Option";

/// Rustdoc names a foreign item by the module that defines it, which may be private. These are the modules, by prefix,
/// whose items are public elsewhere than in `std::MODULE` or at the root of their crate. The first match counts, and a
/// wrong path does not compile.
const FOREIGN: &[(&str, &str)] = &[
    ("prost::encoding", "prost::encoding"),
    ("prometheus::metrics", "prometheus::core"),
    ("raft_proto", "raft::eraftpb"),
    ("serde_core::de", "serde::de"),
    ("serde_core", "serde"),
    ("rustls_pki_types", "rustls::pki_types"),
    ("http", "tonic::codegen::http"),
    ("http_body", "tonic::codegen"),
    ("tower_service", "tonic::codegen"),
    ("tonic::body", "tonic::body"),
    ("tonic::client", "tonic::client"),
    ("tonic::codec::compression", "tonic::codec"),
    ("tonic::codegen", "tonic::codegen"),
    ("tonic::server", "tonic::server"),
    ("tonic::service::interceptor", "tonic::service::interceptor"),
    ("tonic::transport", "tonic::transport"),
];

/// Generic parameters. All their bounds are written as predicates.
#[derive(Clone, Default)]
pub(super) struct Params {
    pub(super) lifetimes: Vec<String>,
    pub(super) types: Vec<String>,
    pub(super) predicates: Vec<String>,
}

impl Params {
    /// `<'a, T>`, which both declares and passes the parameters.
    pub(super) fn list(&self) -> String {
        angled(&[&self.lifetimes[..], &self.types].concat())
    }

    /// ` where T: Send`.
    pub(super) fn clause(&self) -> String {
        if self.predicates.is_empty() {
            return String::new();
        }
        format!(" where {}", self.predicates.join(", "))
    }

    pub(super) fn and(mut self, other: Self) -> Self {
        self.lifetimes.extend(other.lifetimes);
        self.types.extend(other.types);
        self.predicates.extend(other.predicates);
        self
    }

    /// Adds a type parameter.
    pub(super) fn add(&mut self, name: &str, bounds: &str) {
        self.types.push(name.to_owned());
        self.bound(name, bounds);
    }

    pub(super) fn bound(&mut self, subject: &str, bounds: &str) {
        let predicate = format!("{subject}: {bounds}");
        if !bounds.is_empty() && !self.predicates.contains(&predicate) {
            self.predicates.push(predicate);
        }
    }
}

pub(super) fn angled(items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("<{}>", items.join(", ")) }
}

/// Spells the types of one crate's JSON.
#[derive(Clone, Copy)]
pub(super) struct Speller<'a> {
    pub(super) docs: &'a Docs,
    pub(super) krate: &'a Crate,
    /// Stands for `Self`.
    pub(super) this: &'a str,
    /// Stands for an elided lifetime.
    pub(super) elided: Option<&'a str>,
    /// What `Self::NAME` stands for.
    pub(super) associated: &'a [(&'a str, &'a Type)],
    /// The `where` clause that is being spelled.
    pub(super) scope: &'a [WherePredicate],
    /// If set, each `impl Trait` becomes a named parameter in here.
    pub(super) named: Option<&'a RefCell<Params>>,
}

impl<'a> Speller<'a> {
    pub(super) fn new(docs: &'a Docs, krate: &'a Crate) -> Self {
        Self { docs, krate, this: "Self", elided: None, associated: &[], scope: &[], named: None }
    }

    pub(super) fn ty(self, ty: &Type) -> String {
        match ty {
            Type::ResolvedPath(path) => self.path(path, &[]),
            Type::Generic(name) if name == "Self" => self.this.to_owned(),
            Type::Generic(name) => name.clone(),
            Type::Primitive(name) if name == "never" => "!".to_owned(),
            Type::Primitive(name) => name.clone(),

            Type::Tuple(types) if types.len() == 1 => format!("({},)", self.ty(&types[0])),
            Type::Tuple(types) => format!("({})", self.types(types)),
            Type::Slice(ty) => format!("[{}]", self.ty(ty)),
            Type::Array { type_, len } => format!("[{}; {len}]", self.ty(type_)),
            Type::BorrowedRef { lifetime, is_mutable, type_ } => {
                let lifetime = lifetime.as_deref().or(self.elided);
                let lifetime = lifetime.map_or_else(String::new, |name| self.lifetime(name) + " ");
                let (mutable, ty) = (if *is_mutable { "mut " } else { "" }, self.ty(type_));
                let is_sum = matches!(**type_, Type::DynTrait(_) | Type::ImplTrait(_));
                format!("&{lifetime}{mutable}{}", if is_sum { format!("({ty})") } else { ty })
            }

            Type::DynTrait(object) => {
                let traits = object.traits.iter();
                let traits =
                    traits.map(|it| binder(&it.generic_params) + &self.path(&it.trait_, &[]));
                let lifetime = object.lifetime.iter().map(|name| self.lifetime(name));
                format!("dyn {}", traits.chain(lifetime).collect::<Vec<_>>().join(" + "))
            }
            Type::ImplTrait(bounds) => {
                let bounds = self.bounds(bounds);
                let Some(params) = self.named else { return format!("impl {bounds}") };
                let name = format!("Impl{}", params.borrow().types.len());
                params.borrow_mut().add(&name, &bounds);
                name
            }
            Type::FunctionPointer(pointer) if !pointer.header.is_unsafe => {
                let inputs = pointer.sig.inputs.iter().map(|(_, ty)| ty);
                let call = self.call(inputs, pointer.sig.output.as_ref());
                format!("{}fn{call}", binder(&pointer.generic_params))
            }

            Type::QualifiedPath { name, args: None, self_type, trait_: Some(of) } => {
                let is_own = matches!(&**self_type, Type::Generic(name) if name == "Self");
                if let Some((_, ty)) = self.associated.iter().find(|it| is_own && it.0 == name) {
                    return self.ty(ty);
                }
                // Where the source has `T::Name`, rustdoc leaves out the arguments of the trait.
                let of = if of.path.is_empty() { self.bound_on(self_type, of) } else { Some(of) };
                match of {
                    Some(of) => {
                        format!("<{} as {}>::{name}", self.ty(self_type), self.path(of, &[]))
                    }
                    None => format!("{}::{name}", self.ty(self_type)),
                }
            }

            _ => self.docs.fault(ty),
        }
    }

    /// ` -> T`, or nothing.
    pub(super) fn output(self, ty: Option<&Type>) -> String {
        ty.map_or_else(String::new, |ty| format!(" -> {}", self.ty(ty)))
    }

    /// A type or a trait with its arguments, followed by `bindings` such as `Item = u64`.
    pub(super) fn path(self, path: &Path, bindings: &[String]) -> String {
        self.name(path) + &self.arguments(path.args.as_deref(), bindings)
    }

    pub(super) fn bounds(self, bounds: &[GenericBound]) -> String {
        let bounds = bounds.iter().map(|bound| match bound {
            GenericBound::TraitBound { trait_, generic_params, modifier } => {
                let maybe = if *modifier == TraitBoundModifier::Maybe { "?" } else { "" };
                format!("{}{maybe}{}", binder(generic_params), self.path(trait_, &[]))
            }
            GenericBound::Outlives(lifetime) => self.lifetime(lifetime),
            GenericBound::Use(captured) => {
                let names = captured.iter().map(|captured| match captured {
                    PreciseCapturingArg::Lifetime(name) => self.lifetime(name),
                    PreciseCapturingArg::Param(name) => name.clone(),
                });
                format!("use<{}>", names.collect::<Vec<_>>().join(", "))
            }
        });
        bounds.collect::<Vec<_>>().join(" + ")
    }

    pub(super) fn params(self, generics: &Generics) -> Params {
        let mut params = Params::default();
        for GenericParamDef { name, kind } in &generics.params {
            match kind {
                GenericParamDefKind::Lifetime { outlives } => {
                    params.lifetimes.push(name.clone());
                    params.bound(name, &outlives.join(" + "));
                }
                // An `impl Trait` among the arguments, which is spelled there.
                GenericParamDefKind::Type { is_synthetic: true, .. } => {}
                GenericParamDefKind::Type { bounds, .. } => params.add(name, &self.bounds(bounds)),
                GenericParamDefKind::Const { .. } => drop(self.docs.fault(kind)),
            }
        }

        for predicate in &generics.where_predicates {
            match predicate {
                WherePredicate::BoundPredicate { type_, bounds, generic_params } => {
                    let inner = Speller { scope: &generics.where_predicates, ..self };
                    params
                        .bound(&(binder(generic_params) + &inner.ty(type_)), &inner.bounds(bounds));
                }
                WherePredicate::LifetimePredicate { lifetime, outlives } => {
                    params.bound(lifetime, &outlives.join(" + "));
                }
                WherePredicate::EqPredicate { .. } => drop(self.docs.fault(predicate)),
            }
        }
        params
    }

    /// The trait `of` with the arguments that the `where` clause gives it for `ty`, unless it also binds types there.
    fn bound_on(self, ty: &Type, of: &Path) -> Option<&'a Path> {
        let bounds = self.scope.iter().flat_map(|predicate| match predicate {
            WherePredicate::BoundPredicate { type_, bounds, .. } if type_ == ty => &bounds[..],
            _ => &[],
        });
        let mut traits = bounds.filter_map(|bound| match bound {
            GenericBound::TraitBound { trait_, .. } if trait_.id == of.id => Some(trait_),
            _ => None,
        });
        traits.find(|path| match path.args.as_deref() {
            Some(GenericArgs::AngleBracketed { constraints, .. }) => constraints.is_empty(),
            _ => true,
        })
    }

    fn name(self, path: &Path) -> String {
        let Some(summary) = self.krate.paths.get(&path.id) else { return self.docs.fault(path) };
        if !self.docs.crates.contains_key(&summary.path[0]) {
            return foreign(&summary.path);
        }
        let defined = summary.path.join("::");
        match self.docs.paths.get(&definition(summary)) {
            Some(paths) => paths[0].clone(),
            None if is_unstable(&defined) => defined, // a check that names it is dropped
            None => self.docs.fault((defined, "has no public path")),
        }
    }

    fn arguments(self, arguments: Option<&GenericArgs>, bindings: &[String]) -> String {
        match arguments {
            None => angled(bindings),
            Some(GenericArgs::Parenthesized { inputs, output }) => {
                self.call(inputs, output.as_ref())
            }
            Some(GenericArgs::AngleBracketed { args, constraints }) => {
                let args = args.iter().map(|arg| match arg {
                    GenericArg::Lifetime(name) => self.lifetime(name),
                    GenericArg::Type(ty) => self.ty(ty),
                    _ => self.docs.fault(arg),
                });
                let constraints = constraints.iter().map(|it| match (&it.binding, &it.args) {
                    (AssocItemConstraintKind::Equality(Term::Type(ty)), None) => {
                        format!("{} = {}", it.name, self.ty(ty))
                    }
                    (AssocItemConstraintKind::Constraint(bounds), None) => {
                        format!("{}: {}", it.name, self.bounds(bounds))
                    }
                    _ => self.docs.fault(it),
                });
                angled(&args.chain(constraints).chain(bindings.to_vec()).collect::<Vec<_>>())
            }
            Some(other) => self.docs.fault(other),
        }
    }

    /// `(A, B) -> C`, of a closure or a function pointer. Lifetimes that are elided in it are its own.
    fn call<'t>(self, inputs: impl IntoIterator<Item = &'t Type>, output: Option<&Type>) -> String {
        let inner = Self { elided: None, ..self };
        format!("({}){}", inner.types(inputs), inner.output(output))
    }

    fn types<'t>(self, types: impl IntoIterator<Item = &'t Type>) -> String {
        types.into_iter().map(|ty| self.ty(ty)).collect::<Vec<_>>().join(", ")
    }

    fn lifetime(self, name: &str) -> String {
        self.elided.filter(|_| name == "'_").unwrap_or(name).to_owned()
    }
}

/// `for<'a> `, or nothing.
fn binder(params: &[GenericParamDef]) -> String {
    let names: Vec<_> = params.iter().map(|param| param.name.clone()).collect();
    if names.is_empty() { String::new() } else { format!("for{} ", angled(&names)) }
}

/// The public path of an item that is defined at `path`, outside the workspace.
fn foreign(path: &[String]) -> String {
    let (krate, name, whole) = (path[0].as_str(), &path[path.len() - 1], path.join("::"));
    let is_std = ["core", "alloc", "std"].contains(&krate);
    match FOREIGN.iter().find(|(module, _)| whole.starts_with(&format!("{module}::"))) {
        Some((_, public)) => format!("{public}::{name}"),
        None if whole == "core::result::Result" => name.clone(),
        None if is_std && PRELUDE.split(' ').any(|known| known == name) => name.clone(),
        None if is_std => format!("std::{}::{name}", path[1]),
        None => format!("{krate}::{name}"),
    }
}
