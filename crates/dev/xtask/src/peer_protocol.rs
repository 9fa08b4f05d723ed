//! Compares the peer protocol with that of the last release, which `released/peers.txt` lists.
//!
//! A line has a message, the name of a field, and its number and type on the wire. Paths, headers and refusals are listed
//! like the fields of their file. All of it is read from the source text, so no message needs a sample.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quote::ToTokens as _;
use syn::{Attribute, Expr, ExprLit, Item, Lit, Type};

use crate::tidy::{File, read_tracked};

const LISTING: &str = "released/peers.txt";
/// The messages below these paths in `crates/` pass between members, in calls, entries or snapshots.
const MESSAGES: &[&str] = &["api/src/generated/etcdrs.rs", "lease/src/", "raftlog/src/", "state/src/"];
/// Other members rely on the text constants of these files.
const TEXTS: &[&str] = &[
    "raftlog/src/network/headers.rs",
    "raftlog/src/network/refusals.rs",
    "raftlog/src/network/wire.rs",
    "server/src/cluster/join_call.rs",
    "server/src/cluster/peer/http.rs",
];

/// The message or file, the name, and what is sent.
type WireFacts = BTreeSet<[String; 3]>;

/// Returns the changes that a released member would misread.
pub(crate) fn check(root: &Path, files: &[File]) -> Result<Vec<String>, String> {
    let text = fs::read_to_string(root.join(LISTING)).map_err(|error| format!("read {LISTING}: {error}"))?;
    let parse = |line: &str| {
        Vec::from_iter(line.splitn(3, ' ').map(str::to_owned))
            .try_into()
            .map_err(|_| format!("{LISTING}: {line}"))
    };
    Ok(violations(&text.lines().map(parse).collect::<Result<_, _>>()?, &list(files)?))
}

/// Writes the listing from the checkout of a release.
pub(crate) fn record(root: &Path, checkout: &Path) -> Result<(), String> {
    let text: String = list(&read_tracked(checkout)?)?.iter().map(|fact| fact.join(" ") + "\n").collect();
    fs::write(root.join(LISTING), text).map_err(|error| format!("write {LISTING}: {error}"))
}

fn violations(released: &WireFacts, current: &WireFacts) -> Vec<String> {
    let is_broken = |[owner, name, wire]: &&[String; 3]| {
        let mut fields = current.iter().filter(|now| now[0] == *owner);
        // Otherwise the field was only renamed.
        fields.clone().any(|now| now[1] == *name) || !fields.any(|now| now[2] == *wire)
    };
    let broken = released.difference(current).filter(is_broken);
    broken.map(|[owner, name, wire]| format!("{owner} {name}: released members rely on `{wire}`")).collect()
}

fn list(files: &[File]) -> Result<WireFacts, String> {
    let mut facts = WireFacts::new();
    for file in files {
        let path = file.path.trim_start_matches("crates/");
        let has_texts = TEXTS.contains(&path);
        let has_messages =
            MESSAGES.iter().any(|start| path.starts_with(start)) && file.text.contains("prost");
        if !has_texts && !has_messages {
            continue;
        }
        let items = syn::parse_file(&file.text).map_err(|error| format!("{path}: {error}"))?.items;
        add_messages(path.split('/').next().unwrap_or(path), &items, &mut facts);
        for item in items.iter().filter(|_| has_texts) {
            if let Item::Const(constant) = item
                && let Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) = &*constant.expr
            {
                facts.insert([path.to_owned(), constant.ident.to_string(), text.token().to_string()]);
            }
        }
    }
    Ok(facts)
}

fn add_messages(scope: &str, items: &[Item], facts: &mut WireFacts) {
    for item in items {
        let (owner, fields): (_, Vec<_>) = match item {
            Item::Mod(module) if module.ident != "tests" => {
                let scope = format!("{scope}::{}", module.ident);
                module.content.iter().for_each(|(_, items)| add_messages(&scope, items, facts));
                continue;
            }
            Item::Struct(message) => {
                let fields = message.fields.iter();
                (
                    &message.ident,
                    fields
                        .filter_map(|field| field.ident.as_ref().zip(wire(&field.attrs, &field.ty)))
                        .collect(),
                )
            }
            Item::Enum(choice) => {
                let variants = choice.variants.iter().filter_map(|variant| {
                    let sent = match &variant.discriminant {
                        Some((_, number)) => number.to_token_stream().to_string(),
                        None => wire(&variant.attrs, &variant.fields.iter().next()?.ty)?,
                    };
                    Some((&variant.ident, sent))
                });
                (&choice.ident, variants.collect())
            }
            _ => continue,
        };
        facts.extend(
            fields.into_iter().map(|(name, sent)| [format!("{scope}::{owner}"), name.to_string(), sent]),
        );
    }
}

/// The number and the encoding of a field. A `oneof` has none, since its variants have their own.
fn wire(attributes: &[Attribute], of: &Type) -> Option<String> {
    let prost = attributes.iter().find(|attribute| attribute.path().is_ident("prost"))?;
    let arguments = prost.meta.require_list().ok()?.tokens.to_string();
    let of = of.to_token_stream().to_string();
    let arguments =
        arguments.replace([' ', '\n', '"'], "").replace("bytes=bytes", "bytes").replace("bytes=vec", "bytes");
    let message = of.rsplit(|c: char| !c.is_alphanumeric()).find(|word| !word.is_empty())?;
    (!arguments.starts_with("oneof")).then(|| arguments.replace("message", message).replace(",boxed", ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"
        const VOTE: &str = "/Vote";
        struct Vote {
            #[prost(bool, tag = "1")] pre: bool, #[prost(bool, tag = "2")] granted: bool,
            #[prost(message, optional, tag = "3")] last: Option<LogId>,
            #[prost(oneof = "Kind", tags = "4")] kind: Option<Kind>,
        }
        mod vote { enum Kind { #[prost(uint64, tag = "4")] Term(u64) } enum Phase { First = 0 } }"#;

    #[test]
    fn only_changes_of_what_is_sent_are_violations() {
        let facts =
            |text| list(&[File { path: "crates/raftlog/src/network/wire.rs".to_owned(), text }]).unwrap();
        for (old, new, expected) in [
            ("pre:", "is_pre:", 0),
            ("VOTE", "VOTE_PATH", 0),
            ("granted: bool,", r#"granted: bool, #[prost(bool, tag = "9")] new: bool,"#, 0),
            (r#"tags = "4""#, r#"tags = "4, 5""#, 0),
            (r#""1""#, r#""9""#, 1),
            (r#""1")] pre:"#, r#""9")] is_pre:"#, 1),
            (r#""1")] pre: bool, #[prost(bool, tag = "2""#, r#""2")] pre: bool, #[prost(bool, tag = "1""#, 2),
            ("LogId", "Other", 1),
            ("uint64", "fixed64", 1),
            ("= 0", "= 1", 1),
            ("/Vote", "/Elect", 1),
        ] {
            assert!(SOURCE.contains(old));
            assert_eq!(
                violations(&facts(SOURCE.to_owned()), &facts(SOURCE.replace(old, new))).len(),
                expected,
                "{new}"
            );
        }
    }
}
