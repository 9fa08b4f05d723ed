//! A relative link in a Markdown file must lead to a file, and to a heading if it names one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::tidy::File;

pub(crate) fn check(root: &Path, files: &[File], violations: &mut Vec<String>) {
    let pages = || files.iter().filter(|file| file.path.ends_with(".md"));
    let headings: BTreeMap<_, _> = pages().map(|page| (&*page.path, anchors(&page.text))).collect();
    for page in pages() {
        for (event, place) in Parser::new_ext(&page.text, Options::ENABLE_TABLES).into_offset_iter() {
            let Event::Start(Tag::Link { dest_url: link, .. } | Tag::Image { dest_url: link, .. }) = event
            else {
                continue;
            };
            if link.contains([':', '@']) {
                continue;
            }
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let exists = resolve(&page.path, path).is_some_and(|target| match headings.get(&*target) {
                Some(anchors) => anchor.is_empty() || anchors.contains(anchor),
                None => root.join(target).exists(),
            });
            if !exists {
                let line = page.text[..place.start].matches('\n').count();
                violations
                    .push(page.violation(line, &format!("the target of the link {link} does not exist")));
            }
        }
    }
}

/// The target's path from the root of the workspace; `None` if it is outside.
fn resolve(page: &str, link: &str) -> Option<String> {
    let mut parts: Vec<_> = page.split('/').collect();
    if !link.is_empty() {
        parts.pop();
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// The anchors that GitHub gives to the headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut words = String::new();
    for event in Parser::new(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => words.clear(),
            Event::Text(text) | Event::Code(text) => words += &text,
            Event::End(TagEnd::Heading(_)) => {
                let mut first = words.to_lowercase().replace(' ', "-");
                first.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
                let mut anchor = first.clone();
                let mut repeats = 0;
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{first}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_reported(text: &str) -> bool {
        let file = |path: &str, text: &str| File { path: path.to_owned(), text: text.to_owned() };
        let target = file("b.md", "# The `Db`'s size\n## Twice\n## Twice\n```\n# comment\n```\n");
        let files = [file("docs/a.md", &format!("# Own\n{text}")), target];
        let mut violations = Vec::new();
        check(Path::new(env!("CARGO_MANIFEST_DIR")), &files, &mut violations);
        !violations.is_empty()
    }

    #[test]
    fn only_a_link_without_a_target_is_reported() {
        for link in
            ["#own", "./a.md", "../b.md#the-dbs-size", "../b.md#twice-1", "../src/", "https://a.example/#b"]
        {
            assert!(!is_reported(&format!("[text]({link})")), "{link}");
        }
        for link in ["#twice", "b.md", "../b.md#comment", "../b.md#twice-2", "../../b.md"] {
            assert!(is_reported(&format!("[text]({link})")), "{link}");
            assert!(!is_reported(&format!("`[code]({link})`")), "{link}");
        }
    }
}
