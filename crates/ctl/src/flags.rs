//! The flag parser, compatible with etcdctl.
//!
//! etcdctl uses pflag, and scripts depend on its grammar and error messages: flags may come anywhere among
//! the arguments, booleans are `--b` or `--b=false`, `-wjson` equals `-w=json`, and keys are arbitrary bytes.
//! clap has another grammar and other messages, and adapting it would take more code than this parser.
//!
//! The parser also reads the operations of transactions and the lines of interactive watches.

use std::collections::BTreeMap;

use crate::go::{self, ParseError};

/// The definition of a flag.
#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: Kind,
    /// The default value, as text.
    pub default: &'static str,
    pub help: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Int,
    /// An unsigned integer.
    Uint,
    Duration,
    String,
    /// A comma-separated list; repeated flags append to it.
    List,
}

impl Flag {
    pub const fn new(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Self {
        Self { name, short: None, kind, default, help }
    }

    pub const fn bool(name: &'static str, help: &'static str) -> Self {
        Self::new(name, Kind::Bool, "false", help)
    }

    pub const fn int(name: &'static str, help: &'static str) -> Self {
        Self::new(name, Kind::Int, "0", help)
    }

    pub const fn uint(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(name, Kind::Uint, default, help)
    }

    pub const fn string(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(name, Kind::String, default, help)
    }

    pub const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }

    /// Checks that `value` has the type of the flag. The error is Go's message.
    pub fn check(&self, value: &str) -> Result<(), ParseError> {
        match self.kind {
            Kind::Bool => go::parse_bool(value).map(drop),
            Kind::Int => go::parse_flag_int(value).map(drop).map_err(ParseError),
            Kind::Uint => go::parse_flag_uint(value).map(drop).map_err(ParseError),
            Kind::Duration => {
                go::Duration::parse(value).map(drop).map_err(|error| ParseError(error.to_string()))
            }
            Kind::String | Kind::List => Ok(()),
        }
    }

    fn shown(&self) -> String {
        match self.short {
            Some(short) => format!("-{short}, --{}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

/// A parsed command line.
#[derive(Clone, Debug, Default)]
pub struct Parsed {
    /// The given flags with their last value; lists have all values.
    values: BTreeMap<&'static str, String>,
    /// Each value of a long flag as it was typed, because a key may have commas and any bytes.
    typed: Vec<(&'static str, Vec<u8>)>,
    pub positionals: Vec<Vec<u8>>,
    /// The number of positional arguments before `--`, if it was given.
    pub before_dashes: Option<usize>,
}

/// Parses arguments. The error is pflag's message.
pub fn parse(flags: &[&'static Flag], args: &[Vec<u8>]) -> Result<Parsed, ParseError> {
    let mut parsed = Parsed::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_slice() {
            b"--" => {
                parsed.before_dashes = Some(parsed.positionals.len());
                parsed.positionals.extend(args.by_ref().cloned());
            }
            [b'-', b'-', long @ ..] => parsed.long(flags, long, &mut args).map_err(ParseError)?,
            [b'-', shorts @ ..] if !shorts.is_empty() => {
                parsed.shorts(flags, &text(shorts), &mut args).map_err(ParseError)?;
            }
            _ => parsed.positionals.push(arg.clone()),
        }
    }
    Ok(parsed)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

type Rest<'a> = std::slice::Iter<'a, Vec<u8>>;

impl Parsed {
    fn long(&mut self, flags: &[&'static Flag], arg: &[u8], rest: &mut Rest<'_>) -> Result<(), String> {
        if let [b'-' | b'=', ..] = arg {
            return Err(format!("bad flag syntax: --{}", text(arg)));
        }
        let mut parts = arg.splitn(2, |byte| *byte == b'=');
        let name = text(parts.next().unwrap_or_default());
        let value = parts.next();
        let flag =
            flags.iter().find(|flag| flag.name == name).ok_or_else(|| format!("unknown flag: --{name}"))?;
        let value = match value {
            Some(value) => value,
            None if flag.kind == Kind::Bool => b"true",
            None => rest.next().ok_or_else(|| format!("flag needs an argument: --{name}"))?,
        };
        self.typed.push((flag.name, value.to_vec()));
        self.set(flag, text(value))
    }

    /// Parses `-abc`: several booleans, or a flag with its value.
    fn shorts(&mut self, flags: &[&'static Flag], arg: &str, rest: &mut Rest<'_>) -> Result<(), String> {
        let mut letters = arg.chars();
        while let Some(letter) = letters.next() {
            let flag = flags
                .iter()
                .find(|flag| flag.short == Some(letter))
                .ok_or_else(|| unknown_shorthand(letter, arg, letters.as_str()))?;
            let after = letters.as_str();
            let value = match after.strip_prefix('=') {
                Some(value) => value.as_bytes(),
                None if flag.kind == Kind::Bool => {
                    self.set(flag, "true".to_owned())?;
                    continue;
                }
                None if !after.is_empty() => after.as_bytes(),
                None => rest
                    .next()
                    .ok_or_else(|| format!("flag needs an argument: {} in -{arg}", go::quote_char(letter)))?,
            };
            self.typed.push((flag.name, value.to_vec()));
            return self.set(flag, text(value));
        }
        Ok(())
    }

    fn set(&mut self, flag: &'static Flag, value: String) -> Result<(), String> {
        flag.check(&value).map_err(|why| {
            let value = go::quote(value.as_bytes());
            let name = go::quote(flag.shown().as_bytes());
            format!("invalid argument {value} for {name} flag: {why}")
        })?;
        match self.values.get_mut(flag.name) {
            Some(list) if flag.kind == Kind::List => {
                list.push(',');
                list.push_str(&value);
            }
            _ => {
                self.values.insert(flag.name, value);
            }
        }
        Ok(())
    }

    /// Sets a flag from another source than the command line.
    pub(crate) fn adopt(&mut self, flag: &'static Flag, value: String) {
        self.values.insert(flag.name, value);
    }

    /// Whether the flag was given.
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The value of the flag, if it was given.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The values of a flag that may be repeated.
    pub fn all(&self, name: &str) -> Vec<Vec<u8>> {
        self.typed.iter().filter(|(flag, _)| *flag == name).map(|(_, value)| value.clone()).collect()
    }

    /// Whether a boolean flag is true; false if it was not given.
    pub fn on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| go::parse_bool(value) == Ok(true))
    }

    /// The value of an integer flag; 0 if it was not given.
    pub fn int(&self, name: &str) -> i64 {
        self.get(name).and_then(|value| go::parse_flag_int(value).ok()).unwrap_or(0)
    }

    /// The value of an unsigned flag; 0 if it was not given.
    pub fn uint(&self, name: &str) -> u64 {
        self.get(name).and_then(|value| go::parse_flag_uint(value).ok()).unwrap_or(0)
    }
}
/// pflag's message, without the text after the letter. Other tools take a password there, as in `-pSECRET`.
fn unknown_shorthand(letter: char, arg: &str, after: &str) -> String {
    let is_harmless = after.is_empty() || arg.parse::<f64>().is_ok();
    let before = &arg[..arg.len() - after.len()];
    let after = if is_harmless { after } else { crate::secrets::HIDDEN };
    format!("unknown shorthand flag: {} in -{before}{after}", go::quote_char(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    static PREFIX: Flag = Flag::bool("prefix", "");
    static INTERACTIVE: Flag = Flag::bool("interactive", "").short('i');
    static REV: Flag = Flag::int("rev", "");
    static WRITE_OUT: Flag = Flag::string("write-out", "simple", "").short('w');
    static ENDPOINTS: Flag = Flag::new("endpoints", Kind::List, "127.0.0.1:2379", "");
    static TIMEOUT: Flag = Flag::new("dial-timeout", Kind::Duration, "2s", "");
    static FLAGS: [&Flag; 6] = [&PREFIX, &INTERACTIVE, &REV, &WRITE_OUT, &ENDPOINTS, &TIMEOUT];

    fn read(line: &str) -> Result<Parsed, String> {
        let args: Vec<Vec<u8>> = line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        parse(&FLAGS, &args).map_err(|error| error.to_string())
    }

    fn positionals(parsed: &Parsed) -> String {
        parsed.positionals.iter().map(|arg| text(arg)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn flags_may_come_anywhere_before_two_dashes() {
        let parsed = read("a --prefix b --rev 5 -- --rev c").unwrap();
        assert_eq!(positionals(&parsed), "a b --rev c");
        assert_eq!(parsed.before_dashes, Some(2));
        assert!(parsed.on("prefix"));
        assert_eq!(parsed.int("rev"), 5);
    }

    #[test]
    fn booleans_take_a_value_only_after_an_equals_sign() {
        assert!(!read("--prefix=false").unwrap().on("prefix"));
        let parsed = read("--prefix false").unwrap();
        assert!(parsed.on("prefix"));
        assert_eq!(positionals(&parsed), "false");
    }

    #[test]
    fn short_flags_accept_every_form_of_value() {
        for line in ["-w json", "-w=json", "-wjson", "-iw json", "--write-out=json"] {
            assert_eq!(read(line).unwrap().get("write-out"), Some("json"), "{line}");
        }
        assert!(read("-i=false -w x").is_ok_and(|parsed| !parsed.on("interactive")));
    }

    #[test]
    fn repeated_list_flags_append() {
        assert_eq!(read("--endpoints a,b --endpoints c").unwrap().get("endpoints"), Some("a,b,c"));
    }

    #[test]
    fn a_single_dash_is_an_argument() {
        assert_eq!(positionals(&read("- x").unwrap()), "- x");
    }

    #[test]
    fn errors_are_pflags_messages() {
        let cases = [
            ("--bad", "unknown flag: --bad"),
            ("--bad=1", "unknown flag: --bad"),
            ("k -1", "unknown shorthand flag: '1' in -1"),
            ("-ix", "unknown shorthand flag: 'x' in -ix"),
            ("k -12.5", "unknown shorthand flag: '1' in -12.5"),
            // Regression: the password was quoted.
            ("-uroot:secret", "unknown shorthand flag: 'u' in -u<hidden>"),
            ("-i1secret", "unknown shorthand flag: '1' in -i1<hidden>"),
            ("--rev", "flag needs an argument: --rev"),
            ("-w", "flag needs an argument: 'w' in -w"),
            ("--=x", "bad flag syntax: --=x"),
            ("---x", "bad flag syntax: ---x"),
            (
                "--rev x",
                "invalid argument \"x\" for \"--rev\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                "--prefix=maybe",
                "invalid argument \"maybe\" for \"--prefix\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (
                "-i=maybe",
                "invalid argument \"maybe\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (
                "--dial-timeout bad",
                "invalid argument \"bad\" for \"--dial-timeout\" flag: time: invalid duration \"bad\"",
            ),
        ];
        for (line, error) in cases {
            assert_eq!(read(line).unwrap_err(), error, "{line}");
        }
    }
}
