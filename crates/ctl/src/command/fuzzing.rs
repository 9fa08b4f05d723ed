//! Fuzz targets for the lines of transactions and interactive watches, and for the input of `import`.

use super::key_files::{FileEntry, json};
use super::{Flag, del, first_word, get, put, tokens, txn, watch};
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

/// Parses the input of `import`, and exports the same bytes as a key and a value, which must come back.
pub fn import(bytes: &[u8]) {
    drop(json::read(bytes, &mut |_| Ok(())));
    let exported = json::start(bytes, 1) + &json::line(bytes, bytes, true) + json::END;
    let mut found = Vec::new();
    let mut add = |entry| {
        found.push(entry);
        Ok(())
    };
    json::read(exported.as_bytes(), &mut add).expect("an export is valid");
    assert_eq!(found, [FileEntry { key: bytes.to_vec(), value: Some(bytes.to_vec()) }]);
}
