//! One line of the audit log. It has no field for a value, a password, a token or a header.

use std::cell::Cell;
use std::io::Write as _;

use api::internal::Author;

/// Longer keys and names are cut, and end with [`CUT_MARK`].
pub(super) const TEXT_BYTES_MAX: usize = 1024;
const CUT_MARK: &str = "...[cut]";
const GROWS: &str = "a vector grows as needed";

/// What a line is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditEvent {
    Put,
    Delete,
    Read,
    /// A login, or a change of something else than keys.
    Call,
    Refusal,
    Start,
    Stop,
    Gap,
}

/// Empty fields and zeros are left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AuditRecord<'a> {
    pub(crate) event: AuditEvent,
    pub(crate) author: &'a Author,
    /// The user, unless the author names one.
    pub(crate) user: &'a [u8],
    pub(crate) operation: &'a str,
    pub(crate) key: &'a [u8],
    pub(crate) range_end: &'a [u8],
    pub(crate) lease: i64,
    pub(crate) revision: i64,
    /// The summary of the request.
    pub(crate) request: &'a str,
    pub(crate) result: &'a str,
    /// A gap lacks the revisions from this one to `revision`, and this many other records.
    pub(crate) first_revision: i64,
    pub(crate) records: i64,
}

impl AuditEvent {
    fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Read => "read",
            Self::Call => "call",
            Self::Refusal => "refusal",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Gap => "gap",
        }
    }
}

impl<'a> AuditRecord<'a> {
    pub(crate) fn new(event: AuditEvent, author: &'a Author) -> Self {
        Self {
            event,
            author,
            user: b"",
            operation: "",
            key: b"",
            range_end: b"",
            lease: 0,
            revision: 0,
            request: "",
            result: "",
            first_revision: 0,
            records: 0,
        }
    }

    /// Appends the line. The Applier does this for each change, so it allocates nothing.
    pub(super) fn write(&self, member: &str, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"time\":\"");
        time(out, self.author.time);
        text(out, ",\"event\":\"", self.event.name().as_bytes());
        text(out, ",\"key\":\"", self.key);
        text(out, ",\"range_end\":\"", self.range_end);
        number(out, ",\"first_revision\":", self.first_revision);
        number(out, ",\"revision\":", self.revision);
        number(out, ",\"records\":", self.records);
        if self.lease != 0 {
            write!(out, ",\"lease\":\"{:016x}\"", self.lease).expect(GROWS);
        }
        text(out, ",\"operation\":\"", self.operation.as_bytes());
        text(out, ",\"request\":\"", self.request.as_bytes());
        text(out, ",\"user\":\"", self.author.user.as_deref().unwrap_or(self.user));
        text(out, ",\"certificate\":\"", &self.author.certificate);
        text(out, ",\"address\":\"", &self.author.address);
        text(out, ",\"via\":\"", &self.author.via);
        text(out, ",\"result\":\"", self.result.as_bytes());
        text(out, ",\"member\":\"", member.as_bytes());
        out.extend_from_slice(b"}\n");
    }
}

/// Appends a time in the form of RFC 3339, and a quote.
fn time(out: &mut Vec<u8>, micros: u64) {
    thread_local! {
        /// The last second with its text.
        static LAST: Cell<(u64, [u8; 19])> = const { Cell::new((0, *b"1970-01-01T00:00:00")) };
    }
    let second = micros / 1_000_000;
    let (last, mut date) = LAST.get();
    if second != last {
        let at = time::UtcDateTime::from_unix_timestamp(second.cast_signed())
            .unwrap_or(time::UtcDateTime::UNIX_EPOCH);
        let text = format!("{}T{:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second());
        date = text.as_bytes().try_into().unwrap_or(date);
        LAST.set((second, date));
    }
    out.extend_from_slice(&date);
    write!(out, ".{:06}Z\"", micros % 1_000_000).expect(GROWS);
}

#[inline]
fn number(out: &mut Vec<u8>, name: &str, value: i64) {
    if value != 0 {
        out.extend_from_slice(name.as_bytes());
        write!(out, "{value}").expect(GROWS);
    }
}

#[inline]
fn text(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    if value.is_empty() {
        return;
    }
    let (shown, cut) = value.split_at(value.len().min(TEXT_BYTES_MAX));
    out.extend_from_slice(name.as_bytes());
    // Without an early exit, the compiler checks many bytes at once.
    if shown
        .iter()
        .fold(true, |all, byte| all & (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\'))
    {
        out.extend_from_slice(shown);
    } else {
        escape(out, shown);
    }
    if !cut.is_empty() {
        out.extend_from_slice(CUT_MARK.as_bytes());
    }
    out.push(b'"');
}

/// Letters of any language stay as they are, so that `grep` finds them. A byte that is not UTF-8 becomes the text `\xff`.
fn escape(out: &mut Vec<u8>, value: &[u8]) {
    for chunk in value.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => write!(out, "\\{c}"),
                // These control a terminal, break a line, or change the direction of the text.
                ..' ' | '\u{7f}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    write!(out, "\\u{:04x}", u32::from(c))
                }
                _ => write!(out, "{c}"),
            }
            .expect(GROWS);
        }
        for byte in chunk.invalid() {
            write!(out, "\\\\x{byte:02x}").expect(GROWS);
        }
    }
}
