//! Fuzz targets for command lines, the lines of transactions and interactive watches, and the input of `import`.

use super::key_files::{FileEntry, json};
use super::{Flag, ROOT, del, find, first_word, flags_of, get, put, tokens, txn, watch};
use crate::flags;

/// Parses a line as a comparison and an operation of a transaction, and as an interactive watch.
pub fn line(bytes: &[u8]) {
    drop(txn::compare(bytes));
    let Ok(words) = tokens::split(bytes) else { return };
    assert!(words.iter().map(Vec::len).sum::<usize>() <= bytes.len().saturating_mul(3));
    let quoted: Vec<String> = words.iter().map(|word| crate::go::quote(word)).collect();
    assert_eq!(tokens::split(quoted.join(" ").as_bytes()).as_ref(), Ok(&words), "a quoted word stays a word");
    for command in [&put::COMMAND, &get::COMMAND, &del::COMMAND] {
        let known: Vec<&'static Flag> = command.flags.iter().collect();
        first_word(&known, &words);
        let Ok(parsed) = flags::parse(&known, &words) else { continue };
        assert!(parsed.positionals.len() <= words.len());
        drop(put::request(&parsed, Vec::new));
        drop(get::request(&parsed));
        drop(del::request(&parsed));
    }
    let known: Vec<&'static Flag> = watch::COMMAND.flags.iter().collect();
    if let Ok(parsed) = flags::parse(&known, &words) {
        drop(watch::Plan::new(&parsed, &watch::Named::default()).and_then(|plan| plan.check()));
    }
}

/// Parses a command line with one argument per line.
pub fn flags(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    for root in [&ROOT, &crate::utl::ROOT] {
        let Ok((path, rest)) = find(root, words.clone()) else { continue };
        let Ok(parsed) = flags::parse(&flags_of(&path), &rest) else { continue };
        assert!(parsed.positionals.len() <= rest.len());
        assert!(parsed.before_dashes.is_none_or(|before| before <= parsed.positionals.len()));
    }
}

/// Parses the input of `import`, and exports the same bytes as a key and a value, which must come back.
pub fn import(bytes: &[u8]) {
    drop(json::read(bytes, &mut |_| Ok(())));
    let (exported, mut found) =
        (json::start(bytes, 1) + &json::line(bytes, bytes, true) + json::END, Vec::new());
    let mut add = |entry| {
        found.push(entry);
        Ok(())
    };
    json::read(exported.as_bytes(), &mut add).expect("an export is valid");
    assert_eq!(found, [FileEntry { key: bytes.to_vec(), value: Some(bytes.to_vec()) }]);
}
