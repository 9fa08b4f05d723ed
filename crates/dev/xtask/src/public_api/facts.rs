//! Lists the facts about each path that a library exports.

use std::collections::BTreeMap;

use quote::{ToTokens, quote};
use syn::{
    Attribute, Fields, FnArg, ImplItem, Item, ItemImpl, ItemMacro, ItemTrait, Signature, TraitItem, Type,
};

use super::modules::{Definition, Modules, has, head, imports, is_hidden, is_public};
use super::{EXHAUSTIVE, IMPLEMENTS, Listing, Result};
use crate::tidy::File;

/// Lists all libraries that can be published.
pub(super) fn list(files: &[File]) -> Result<Listing> {
    let (mut modules, mut listing) = (Modules::default(), Listing::default());
    for manifest in files.iter().filter(|file| !file.text.contains("\npublish = false")) {
        let Some((folder, name)) = manifest.path.strip_suffix("/Cargo.toml").zip(manifest.crate_name())
        else {
            continue;
        };
        let name = &name.replace('-', "_");
        modules.read(files, name, &format!("{folder}/src/lib.rs"), &format!("{folder}/src"))?;
        let table = manifest.text.lines().skip_while(|line| *line != "[features]").skip(1);
        let features =
            table.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(" = ["));
        listing.add(name, features.map(|(feature, _)| format!("feature {feature}")));
        listing.add(name, [format!("folder {folder}")]);
    }
    let mut exports = Exports { modules: &modules, implemented: BTreeMap::new(), listing };
    for (module, items) in &modules.0 {
        for item in items {
            match item {
                Item::Impl(block) => exports.implementation(module, block),
                Item::Macro(definition) => exports.table(module, definition, items),
                _ => {}
            }
        }
    }
    modules.0.keys().filter(|module| !module.contains("::")).for_each(|name| exports.module(name, name));
    Ok(exports.listing)
}

struct Exports<'a> {
    modules: &'a Modules,
    /// The methods and traits of each type, by the path of its definition.
    implemented: BTreeMap<String, Vec<String>>,
    listing: Listing,
}

impl Exports<'_> {
    /// Lists the public names of `module` below the path `public`.
    fn module(&mut self, module: &str, public: &str) {
        for item in self.modules.0.get(module).into_iter().flatten() {
            let Some((name, true, _)) = head(item) else { continue };
            for (name, source) in if name.is_empty() { imports(item) } else { vec![(name.clone(), name)] } {
                let path = format!("{public}::{name}");
                self.listing.add(&path, []);
                for definition in self.modules.resolve(module, source.trim_end_matches("::*")) {
                    match definition {
                        Definition::Module(inner) if name == "*" => self.module(&inner, public),
                        Definition::Module(inner)
                            if self.is_public(&inner) && crate_of(&inner) == crate_of(module) =>
                        {
                            self.module(&inner, &path);
                        }
                        Definition::Module(_) => {}
                        Definition::Item(defined, item) => {
                            self.listing.add(&path, of_item(item));
                            self.listing
                                .add(&path, self.implemented.get(&defined).cloned().unwrap_or_default());
                        }
                    }
                }
            }
        }
    }

    /// A private module may have the name of a public function.
    fn is_public(&self, module: &str) -> bool {
        module.rsplit_once("::").is_some_and(|(parent, name)| {
            let declares = |item: &Item| matches!(item, Item::Mod(child) if child.ident == name && is_public(&child.vis));
            self.modules.0[parent].iter().any(declares)
        })
    }

    /// The paths at which a type or a trait is defined, and whether it is public there.
    fn definitions(&self, module: &str, path: &syn::Path) -> Vec<(String, bool)> {
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let path = format!("{}{}", if path.leading_colon.is_some() { "::" } else { "" }, names.join("::"));
        let defined = |definition| match definition {
            Definition::Item(path, item) => Some((path, head(item)?.1)),
            Definition::Module(_) => None,
        };
        self.modules.resolve(module, &path).into_iter().filter_map(defined).collect()
    }

    fn implementation(&mut self, module: &str, block: &ItemImpl) {
        let Type::Path(own) = &*block.self_ty else { return };
        let mut facts = Vec::new();
        if let Some((_, name, _)) = &block.trait_ {
            // Programs cannot use a private trait, or a conversion from a private type.
            let words = name.to_token_stream().to_string();
            let paths = words.split(['<', '>', '&', ',']).filter_map(|path| syn::parse_str(path).ok());
            if paths.flat_map(|path| self.definitions(module, &path)).any(|(_, is_public)| !is_public) {
                return;
            }
            facts.push(format!("{IMPLEMENTS}{}", text(name)));
        }
        for item in &block.items {
            match item {
                ImplItem::Fn(item) if is_public(&item.vis) && !is_hidden(&item.attrs) => {
                    facts.extend(of_function(&item.sig));
                }
                ImplItem::Const(item) if is_public(&item.vis) => {
                    facts.push(format!("const {}: {}", item.ident, text(&item.ty)));
                }
                ImplItem::Type(item) => facts.push(format!("type {} = {}", item.ident, text(&item.ty))),
                _ => {}
            }
        }
        for (path, _) in self.definitions(module, &own.path) {
            self.implemented.entry(path).or_default().extend(facts.clone());
        }
    }

    /// Lists a macro that makes public items from a table: its declarations, and the rows of its calls.
    fn table(&mut self, module: &str, definition: &ItemMacro, items: &[Item]) {
        let Some(name) = &definition.ident else { return };
        let body = text(&definition.mac.tokens);
        let declared = body.split("pub ").skip(1).filter_map(|rest| rest.split(['{', '=', ';']).next());
        let mut facts: Vec<String> = declared.map(|head| head.trim().to_owned()).collect();
        if facts.is_empty() {
            return;
        }
        for item in items {
            let Item::Macro(call) = item else { continue };
            let words = call.mac.tokens.clone().into_iter().map(|word| word.to_string());
            let words: Vec<String> = words.filter(|word| !word.starts_with(['#', '['])).collect();
            let end = if words.iter().any(|word| word == ";") { ";" } else { "," };
            let rows =
                words.split(|word| word == end).filter(|row| !row.is_empty() && call.mac.path.is_ident(name));
            facts.extend(rows.map(|row| row.concat().split_whitespace().collect::<Vec<_>>().join(" ")));
        }
        self.listing.add(&format!("{}::{name}!", crate_of(module)), facts);
    }
}

fn crate_of(path: &str) -> &str {
    path.split_once("::").map_or(path, |(name, _)| name)
}

fn of_item(item: &Item) -> Vec<String> {
    let (mut facts, generics) = match item {
        Item::Fn(item) => return of_function(&item.sig),
        Item::Const(item) => return vec![format!("const {}", text(&item.ty))],
        Item::Static(item) => return vec![format!("static {}", text(&item.ty))],
        Item::Type(item) => (vec![format!("type {}", text(&item.ty))], &item.generics),
        Item::Trait(item) => (of_trait(item), &item.generics),
        Item::Struct(item) => {
            let public: Vec<_> =
                item.fields.members().zip(&item.fields).filter(|(_, field)| is_public(&field.vis)).collect();
            let mut facts: Vec<_> =
                public.iter().map(|(name, field)| format!(".{}: {}", text(name), text(&field.ty))).collect();
            if public.len() == item.fields.len() && !matches!(item.fields, Fields::Unit) {
                facts.extend(exhaustive(&item.attrs, public.len(), "fields"));
            }
            ([facts, derived(&item.attrs)].concat(), &item.generics)
        }
        Item::Enum(item) => {
            let mut facts = derived(&item.attrs);
            facts.extend(exhaustive(&item.attrs, item.variants.len(), "variants"));
            for variant in &item.variants {
                let (name, fields) = (&variant.ident, variant.fields.members().zip(&variant.fields));
                let fields: Vec<_> =
                    fields.map(|(name, field)| format!(" .{}: {}", text(&name), text(&field.ty))).collect();
                if has(&variant.attrs, "non_exhaustive") {
                    facts.extend(
                        fields.iter().chain([&String::new()]).map(|field| format!("::{name}{field} ..")),
                    );
                } else {
                    let value = variant.discriminant.as_ref().map(|(_, value)| format!(" = {}", text(value)));
                    facts.push(format!("::{name}{}{}", fields.concat(), value.unwrap_or_default()));
                }
            }
            (facts, &item.generics)
        }
        _ => return Vec::new(),
    };
    facts.extend((!generics.params.is_empty()).then(|| text(generics)));
    facts
}

fn exhaustive(attributes: &[Attribute], count: usize, parts: &str) -> Option<String> {
    (!has(attributes, "non_exhaustive")).then(|| format!("{EXHAUSTIVE}{count} {parts}"))
}

fn derived(attributes: &[Attribute]) -> Vec<String> {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    let names: Vec<String> =
        lists.filter(|list| list.path.is_ident("derive")).map(|list| text(&list.tokens)).collect();
    let names = names.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|name| !name.is_empty());
    names.map(|name| format!("{IMPLEMENTS}{name}")).collect()
}

/// A new item without a default breaks the implementations in other programs.
fn of_trait(item: &ItemTrait) -> Vec<String> {
    let (mut facts, mut required) = (Vec::new(), Vec::new());
    for item in &item.items {
        let (name, has_default, own) = match item {
            TraitItem::Fn(item) => (&item.sig.ident, item.default.is_some(), of_function(&item.sig)),
            TraitItem::Type(item) => {
                (&item.ident, false, vec![format!("type {}({})", item.ident, text(&item.bounds))])
            }
            TraitItem::Const(item) => (
                &item.ident,
                item.default.is_some(),
                vec![format!("const {}: {}", item.ident, text(&item.ty))],
            ),
            _ => continue,
        };
        facts.extend(own);
        required.extend((!has_default).then(|| name.to_string()));
    }
    required.extend(item.supertraits.iter().map(text));
    required.sort();
    facts.push(format!("requires only ({})", required.join(", ")));
    facts
}

/// The signature without the names of the arguments. A function may become `const`, so that is a fact of its own.
fn of_function(signature: &Signature) -> Vec<String> {
    let Signature { constness, asyncness, unsafety, ident, generics, inputs, output, .. } = signature;
    let types = inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => &receiver.ty,
        FnArg::Typed(argument) => &argument.ty,
    });
    let bounds = &generics.where_clause;
    let fact = text(&quote!(#asyncness #unsafety fn #ident #generics(#(#types),*) #output #bounds));
    constness.map(|_| format!("fn {ident} is const")).into_iter().chain([fact]).collect()
}

/// The text of some tokens without the modules of names, so that it depends neither on imports nor on line breaks.
/// `io` stays, because every crate has its own `Error` and `Result`.
fn text(tokens: &impl ToTokens) -> String {
    let spaced = tokens.to_token_stream().to_string().replace('(', "( ").replace('[', "[ ");
    let mut words: Vec<&str> = Vec::new();
    for word in spaced.split_whitespace() {
        match words.last().filter(|_| word == "::") {
            Some(&("impl" | "dyn" | "mut" | "as")) => {}
            Some(last) if last.starts_with(char::is_uppercase) || ["io", ">"].contains(last) => {
                words.push(word);
            }
            Some(last) if last.starts_with(char::is_lowercase) => _ = words.pop(),
            _ => words.extend((word != "::").then_some(word)),
        }
    }
    let mut text = words.join(" ");
    for loose in [" :: ", " <", "< ", " >", " (", "( ", " )", "[ ", " ,", " :", " ;", "& "] {
        text = text.replace(loose, loose.trim());
    }
    text.replace(",>", ">").replace(",)", ")").trim_end_matches(',').to_owned()
}
