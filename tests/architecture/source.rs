//! Parses Rust sources with `syn` and collects the names that the rules look at.
//!
//! Paths that start with `crate`, `self` or `super` are resolved. A name that a `use` brought in is not followed: the
//! `use` itself is what counts.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Item, UseTree};

use crate::files::{files, read};

/// The names in a piece of code. Comments and strings contribute none.
#[derive(Default)]
pub(crate) struct Names {
    /// Imports and qualified paths. Those into this crate start with `crate::`.
    pub(crate) paths: BTreeSet<String>,
    /// Identifiers, and the keywords `async` and `await`.
    pub(crate) words: BTreeSet<String>,
    /// The types, traits, functions and constants that it defines.
    pub(crate) defined: BTreeSet<String>,
    /// The modules that it declares, by their path from the crate root.
    pub(crate) modules: BTreeSet<String>,
}

impl Names {
    /// The paths into this crate, without `crate::`.
    pub(crate) fn imports(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().filter_map(|path| path.strip_prefix("crate::"))
    }

    pub(crate) fn uses_crate(&self, name: &str) -> bool {
        self.paths.iter().any(|path| is_within(path, name))
    }
}

/// One parsed file.
#[derive(Default)]
pub(crate) struct Source {
    /// For example `replication::quorum::link`; empty for the crate root.
    pub(crate) module: String,
    pub(crate) all: Names,
    /// Leaves out what is marked `#[cfg(test)]`.
    pub(crate) production: Names,
}

impl Source {
    pub(crate) fn parse(module: &str, text: &str) -> Self {
        let file = syn::parse_file(text).unwrap_or_else(|error| panic!("{module}: {error}"));
        let mut collector = Collector {
            source: Self { module: module.to_owned(), ..Self::default() },
            scope: module.split_terminator("::").map(str::to_owned).collect(),
            in_test: false,
        };
        collector.visit_file(&file);
        collector.source
    }
}

/// Every file of `src/`.
pub(crate) fn sources() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| {
        files("src", ".rs").iter().map(|path| Source::parse(&module_of(path), &read(path))).collect()
    });
    &SOURCES
}

/// Every name that `src/` or `tests/` defines.
pub(crate) fn defined() -> &'static BTreeSet<String> {
    static DEFINED: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let tests =
            files("tests", ".rs").into_iter().map(|path| Source::parse(&module_of(&path), &read(path)));
        let in_src = sources().iter().flat_map(|source| source.all.defined.clone());
        tests.flat_map(|source| source.all.defined).chain(in_src).collect()
    });
    &DEFINED
}

pub(crate) fn module_of(path: &Path) -> String {
    let path = path.with_extension("");
    let mut parts: Vec<&str> = path.iter().skip(1).map(|part| part.to_str().unwrap()).collect();
    parts.pop_if(|last| ["mod", "lib"].contains(last));
    parts.join("::")
}

pub(crate) fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

struct Collector {
    source: Source,
    /// The module being visited, inline modules included.
    scope: Vec<String>,
    /// Set by `#[cfg(test)]` until the node that carries it ends. `syn` visits a node's attributes first.
    in_test: bool,
}

impl Collector {
    fn record(&mut self, set: fn(&mut Names) -> &mut BTreeSet<String>, name: impl ToString) {
        set(&mut self.source.all).insert(name.to_string());
        if !self.in_test {
            set(&mut self.source.production).insert(name.to_string());
        }
    }

    fn path(&mut self, segments: &[String]) {
        let mut path: Vec<&str> = Vec::new();
        if ["self", "super"].contains(&segments[0].as_str()) {
            path.push("crate");
            path.extend(self.scope.iter().map(String::as_str));
        }
        for segment in segments {
            match segment.as_str() {
                "self" => {}
                "super" => _ = path.pop(),
                "quorate" if path.is_empty() => path.push("crate"),
                name => path.push(name),
            }
        }
        self.record(|names| &mut names.paths, path.join("::"));
    }

    fn import(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |ident: &Ident| [prefix, &[ident.to_string()]].concat();
        match tree {
            UseTree::Path(path) => self.import(&with(&path.ident), &path.tree),
            UseTree::Name(name) => self.path(&with(&name.ident)),
            UseTree::Rename(rename) => self.path(&with(&rename.ident)),
            UseTree::Glob(_) => self.path(prefix),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.import(prefix, tree)),
        }
    }
}

/// Visits nodes that may carry `#[cfg(test)]`, and ends its effect with the node.
macro_rules! scope_of_cfg {
    ($($method:ident: $node:ident),*) => {$(
        fn $method(&mut self, node: &syn::$node) {
            let outer = self.in_test;
            visit::$method(self, node);
            self.in_test = outer;
        }
    )*};
}

impl Visit<'_> for Collector {
    scope_of_cfg!(visit_impl_item: ImplItem, visit_trait_item: TraitItem, visit_fn_arg: FnArg);
    scope_of_cfg!(visit_variant: Variant, visit_field: Field, visit_generic_param: GenericParam);
    scope_of_cfg!(visit_stmt: Stmt, visit_expr: Expr, visit_arm: Arm);
    scope_of_cfg!(visit_field_value: FieldValue, visit_field_pat: FieldPat, visit_pat: Pat);

    fn visit_attribute(&mut self, attribute: &syn::Attribute) {
        self.in_test |= attribute.path().is_ident("cfg")
            && attribute.parse_args::<Ident>().is_ok_and(|name| name == "test");
        visit::visit_attribute(self, attribute);
    }

    fn visit_item(&mut self, item: &Item) {
        let outer = self.in_test;
        visit::visit_item(self, item);
        match item {
            Item::Use(item) => self.import(&[], &item.tree),
            Item::Const(syn::ItemConst { ident, .. })
            | Item::Enum(syn::ItemEnum { ident, .. })
            | Item::Static(syn::ItemStatic { ident, .. })
            | Item::Struct(syn::ItemStruct { ident, .. })
            | Item::Trait(syn::ItemTrait { ident, .. })
            | Item::Type(syn::ItemType { ident, .. }) => self.record(|names| &mut names.defined, ident),
            _ => {}
        }
        self.in_test = outer;
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.scope.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.record(|names| &mut names.modules, self.scope.join("::"));
        self.scope.pop();
    }

    fn visit_impl_item_const(&mut self, constant: &syn::ImplItemConst) {
        visit::visit_impl_item_const(self, constant);
        self.record(|names| &mut names.defined, &constant.ident);
    }

    fn visit_signature(&mut self, signature: &syn::Signature) {
        self.record(|names| &mut names.defined, &signature.ident);
        if signature.asyncness.is_some() {
            self.record(|names| &mut names.words, "async");
        }
        visit::visit_signature(self, signature);
    }

    fn visit_expr_async(&mut self, block: &syn::ExprAsync) {
        visit::visit_expr_async(self, block);
        self.record(|names| &mut names.words, "async");
    }

    fn visit_expr_closure(&mut self, closure: &syn::ExprClosure) {
        visit::visit_expr_closure(self, closure);
        if closure.asyncness.is_some() {
            self.record(|names| &mut names.words, "async");
        }
    }

    fn visit_expr_await(&mut self, expression: &syn::ExprAwait) {
        visit::visit_expr_await(self, expression);
        self.record(|names| &mut names.words, "await");
    }

    fn visit_ident(&mut self, ident: &Ident) {
        self.record(|names| &mut names.words, ident);
    }

    /// `pub(in crate::x)` imports nothing.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}

    fn visit_path(&mut self, path: &syn::Path) {
        if path.segments.len() > 1 {
            self.path(&path.segments.iter().map(|segment| segment.ident.to_string()).collect::<Vec<_>>());
        }
        visit::visit_path(self, path);
    }

    /// The arguments of macros and attributes have no fixed grammar, so their tokens are scanned.
    fn visit_token_stream(&mut self, stream: &TokenStream) {
        use TokenTree::{Group, Ident, Punct};
        let tokens: Vec<TokenTree> = stream.clone().into_iter().collect();
        let mut segments = Vec::new();
        for (index, token) in tokens.iter().enumerate() {
            if let Group(group) = token {
                self.visit_token_stream(&group.stream());
            }
            let Ident(ident) = token else { continue };
            self.visit_ident(ident);
            segments.push(ident.to_string());
            match &tokens[index + 1..] {
                [Punct(a), Punct(b), Ident(_), ..] if a.as_char() == ':' && b.as_char() == ':' => continue,
                [Ident(name), ..] if ident == "fn" => self.record(|names| &mut names.defined, name),
                _ if segments.len() > 1 => self.path(&segments),
                _ => {}
            }
            segments.clear();
        }
    }
}

#[test]
fn paths_are_resolved_in_imports_code_macros_and_attributes() {
    let text = r#"
        use crate::{store::{Entry, Key as K}, wire::*};
        use super::leader::{self, Core}; // use crate::http;
        pub(in crate::replication) const A: &str = "crate::http";
        #[derive(serde::Serialize)] struct B;
        mod inner { use super::super::link; mod deeper { use super::super::x::Y; } }
        fn f() { tokio::select! { _ = g(super::read::f()) => {} } quorate::config::parse() }
    "#;
    let expected = [
        "crate::config::parse",
        "crate::quorum::leader",
        "crate::quorum::leader::Core",
        "crate::quorum::link",
        "crate::quorum::node::x::Y",
        "crate::quorum::read::f",
        "crate::store::Entry",
        "crate::store::Key",
        "crate::wire",
        "serde::Serialize",
        "tokio::select",
    ];
    assert_eq!(Vec::from_iter(Source::parse("quorum::node", text).all.paths), expected);
}

#[test]
fn cfg_test_hides_only_the_node_that_carries_it() {
    let text = r#"
        #[cfg(test)] mod tests;
        use shown::a;
        #[cfg(test)] use hidden::a;
        #[cfg(test)] mod inline { use hidden::b; }
        impl A { #[cfg(test)] fn f() { hidden::c() } fn g() { shown::b() } }
        enum B { #[cfg(test)] X(hidden::d), Y(shown::c) }
        fn h() { match x { #[cfg(test)] X => hidden::e(), Y => shown::d() } }
        #[cfg(any(test, feature = "bench"))] use shown::e;
    "#;
    let source = Source::parse("store", text);
    assert_eq!(
        Vec::from_iter(source.production.paths),
        ["shown::a", "shown::b", "shown::c", "shown::d", "shown::e"]
    );
    assert_eq!(source.all.paths.len(), 10);
}
