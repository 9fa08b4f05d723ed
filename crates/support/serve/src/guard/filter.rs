//! Rewrites requests of gRPC clients that h2 would refuse but etcd accepts.
//!
//! **Invalid `:authority` values.** gRPC clients send the target that they were given as `:authority`. With
//! several addresses, the C core (C++, Python, Ruby, PHP) sends the whole list; for a Unix socket, it sends
//! the path. Go clients of etcd send a URL or `#initially=[URL;..]`. h2 resets a call if the value is not the
//! authority of a URI, although gRPC calls do not use it. So the field is removed from every header block:
//!
//! ```text
//!             :method  :scheme  :path                          :authority            content-type
//! first call  83       86       44 14 /etcdserverpb.KV/Put     41 0b unix:/tmp/x..   5f 10 application/grpc
//!     for h2  83       86       44 14 /etcdserverpb.KV/Put                           5f 10 application/grpc
//! next call   83       86       c0                             bf                    be
//!     for h2  83       86       bf                                                   be
//! ```
//!
//! In HPACK (RFC 7541) both sides keep a table of earlier fields, with index 62 for the newest. h2's table
//! does not get the `:authority` fields, so the indexes of older fields are reduced accordingly. Apart from
//! them, h2's table contains all fields of the client's table. It may also contain older ones that the client
//! has dropped and no longer refers to.
//!
//! **Bursts of small messages.** A client that renews 30,000 leases or creates 30,000 watchers sends the
//! messages faster than they are handled. If 17,000 small DATA frames are waiting, h2 treats the client as an
//! attacker and closes the connection. So adjacent frames of one stream are joined, and flow control slows
//! the client down instead.
//!
//! The first part can be removed when h2 accepts any `:authority` (hyperium/h2, pull request 487), the second
//! when hyper can set h2's `data_frame_budget`.

use std::borrow::Cow;

use bytes::Bytes;
use tokio::io::ReadBuf;

/// The connection preface of HTTP/2.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame header.
const FRAME_HEAD: usize = 9;
// Frame types and flags.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// The largest payload of a frame, as in h2's settings.
const PAYLOAD_MAX: usize = 16 * 1024;
/// Longer header blocks are passed on unchanged, and h2 refuses them.
const HEADERS_MAX: usize = 256 * 1024;

/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
/// The index of the newest field in the dynamic table.
const NEWEST: usize = 62;
/// `:authority` as a literal name with its length, in plain text and in Huffman code.
const NAMES: [&[u8]; 2] = [b"\x0a:authority", b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];

/// Filters the frames from a client.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// Whether the frames are changed. If not, this only recognizes HTTP/2.
    is_on: bool,
    /// How many bytes of the preface have arrived.
    preface: usize,
    /// How many bytes of the current frame are still to be passed on.
    passing: usize,
    /// An incomplete frame header or header block.
    partial: Vec<u8>,
    /// Filtered data that did not fit in place, because it begins with earlier bytes. It is passed on next.
    filtered: Bytes,
    fields: Fields,
    /// Whether the data is not valid HTTP/2, and is passed on unchanged from here.
    is_over: bool,
}

impl Filter {
    pub(super) fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }

    /// Whether the data began with the preface of HTTP/2.
    pub(super) fn is_http2(&self) -> bool {
        self.preface == PREFACE.len()
    }

    /// Whether all further data is passed on unchanged.
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Moves filtered data to `buf`. Returns whether there was any.
    pub(super) fn take(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        let part = self.filtered.len().min(buf.remaining());
        buf.put_slice(&self.filtered.split_to(part));
        part > 0
    }

    /// Filters received bytes in place. Returns how many remain in `bytes`; more follow from
    /// [`take`](Self::take).
    pub(super) fn receive(&mut self, bytes: &mut [u8]) -> usize {
        if self.partial.is_empty() {
            let (read, kept) = self.filter(bytes);
            self.partial.extend_from_slice(&bytes[read..]);
            return kept;
        }
        let mut all = std::mem::take(&mut self.partial);
        all.extend_from_slice(bytes);
        let (read, kept) = self.filter(&mut all);
        if read == 0 {
            self.partial = all;
        } else {
            self.partial.extend_from_slice(&all[read..]);
            all.truncate(kept);
            self.filtered = all.into();
        }
        0
    }

    /// Moves the bytes to pass on to the front. Returns how many bytes were read, and how many of them
    /// remain.
    fn filter(&mut self, bytes: &mut [u8]) -> (usize, usize) {
        let mut read = 0;
        let mut kept = 0;
        // The start of the last frame, if the frame is complete in `bytes`.
        let mut last = None;
        while read < bytes.len() {
            if self.passing == 0 {
                match self.next(&bytes[read..]) {
                    Next::Pass(length) => {
                        self.passing = length;
                        if length > bytes.len() - read {
                            last = None;
                        } else if last.is_some_and(|last| join(bytes, last, read)) {
                            self.passing -= FRAME_HEAD;
                            read += FRAME_HEAD;
                        } else {
                            last = Some(kept);
                        }
                    }
                    Next::Headers { length, frames } => {
                        bytes[kept..kept + frames.len()].copy_from_slice(&frames);
                        read += length;
                        kept += frames.len();
                        last = None;
                        continue;
                    }
                    Next::Partial => break,
                }
            }
            let part = self.passing.min(bytes.len() - read);
            if kept < read {
                bytes.copy_within(read..read + part, kept);
            }
            self.passing -= part;
            read += part;
            kept += part;
        }
        (read, kept)
    }

    /// Decides what to do with the next bytes. `bytes` must not be empty.
    fn next(&mut self, bytes: &[u8]) -> Next {
        if self.preface < PREFACE.len() {
            let preface = &PREFACE[self.preface..];
            let arrived = preface.len().min(bytes.len());
            if bytes[..arrived] == preface[..arrived] {
                self.preface += arrived;
                return Next::Pass(arrived);
            }
            self.is_over = true;
        }
        if self.is_over || !self.is_on {
            self.is_over = true;
            return Next::Pass(usize::MAX);
        }
        match Frame::read(bytes) {
            Some(Frame { kind: HEADERS, .. }) => {}
            Some(frame) => return Next::Pass(FRAME_HEAD + frame.length),
            None => return Next::Partial,
        }
        let headers = match HeaderBlock::read(bytes) {
            Ok(None) if bytes.len() <= HEADERS_MAX => return Next::Partial,
            Ok(headers) => headers.filter(|headers| headers.length <= HEADERS_MAX),
            Err(Malformed) => None,
        };
        let filtered = headers.and_then(|headers| {
            let block = self.fields.without_authority(&headers.block)?;
            Some(Next::Headers { length: headers.length, frames: headers.with(&block) })
        });
        filtered.unwrap_or_else(|| {
            // h2 refuses such a header block, too, and closes the connection.
            self.is_over = true;
            Next::Pass(usize::MAX)
        })
    }
}

/// Joins the frames that begin at these offsets, if both are DATA of the same stream. This changes only the
/// header of the first frame; the caller then appends the payload of the second.
fn join(bytes: &mut [u8], first: usize, second: usize) -> bool {
    let (Some(one), Some(two)) = (Frame::read(&bytes[first..]), Frame::read(&bytes[second..])) else {
        return false;
    };
    let length = one.length + two.length;
    let is_data = (one.kind, two.kind, one.flags, two.flags & !END_STREAM) == (DATA, DATA, 0, 0);
    if !is_data || one.stream != two.stream || length > PAYLOAD_MAX {
        return false;
    }
    bytes[first..first + FRAME_HEAD].copy_from_slice(&Frame { length, ..two }.bytes());
    true
}

/// What to do with the next bytes.
enum Next {
    /// This number of bytes is passed on unchanged.
    Pass(usize),
    /// A header block of `length` bytes is replaced by `frames`, which are never longer.
    Headers { length: usize, frames: Vec<u8> },
    /// More data is needed.
    Partial,
}

/// A frame header.
struct Frame {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Frame {
    /// Returns `None` if the header is incomplete.
    fn read(bytes: &[u8]) -> Option<Self> {
        let [a, b, c, kind, flags, stream @ ..] = *bytes.first_chunk::<FRAME_HEAD>()?;
        Some(Self { length: u32::from_be_bytes([0, a, b, c]) as usize, kind, flags, stream })
    }

    fn bytes(&self) -> [u8; FRAME_HEAD] {
        let [.., a, b, c] = self.length.to_be_bytes();
        let [s0, s1, s2, s3] = self.stream;
        [a, b, c, self.kind, self.flags, s0, s1, s2, s3]
    }
}

/// The data violates the HTTP/2 protocol.
struct Malformed;

/// A header block: a HEADERS frame and its CONTINUATION frames.
struct HeaderBlock<'a> {
    first: Frame,
    /// The total size of these frames.
    length: usize,
    /// The priority fields, which most clients do not send.
    priority: &'a [u8],
    block: Cow<'a, [u8]>,
}

impl<'a> HeaderBlock<'a> {
    /// Returns `None` if the header block is incomplete.
    fn read(bytes: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let Some((first, payload)) = Self::frame(bytes)? else { return Ok(None) };
        let mut payload = payload;
        let mut length = FRAME_HEAD + first.length;
        if first.flags & PADDED != 0 {
            let (padding, rest) = payload.split_first().ok_or(Malformed)?;
            let fields = rest.len().checked_sub(usize::from(*padding)).ok_or(Malformed)?;
            payload = &rest[..fields];
        }
        let priority = if first.flags & PRIORITY == 0 { 0 } else { 5 };
        let (priority, payload) = payload.split_at_checked(priority).ok_or(Malformed)?;
        let mut block = Cow::Borrowed(payload);
        let mut is_whole = first.flags & END_HEADERS != 0;
        let mut frames = 0;
        while !is_whole {
            let Some((more, payload)) = Self::frame(&bytes[length..])? else { return Ok(None) };
            frames += 1;
            // Each read parses the block from its start, so the number of frames is limited. h2 allows fewer.
            if more.kind != CONTINUATION || more.stream != first.stream || frames > HEADERS_MAX / PAYLOAD_MAX
            {
                return Err(Malformed);
            }
            block.to_mut().extend_from_slice(payload);
            length += FRAME_HEAD + more.length;
            is_whole = more.flags & END_HEADERS != 0;
        }
        Ok(Some(Self { first, length, priority, block }))
    }

    /// Returns the next frame and its payload.
    fn frame(bytes: &[u8]) -> Result<Option<(Frame, &[u8])>, Malformed> {
        let Some(frame) = Frame::read(bytes) else { return Ok(None) };
        if frame.length > PAYLOAD_MAX {
            return Err(Malformed);
        }
        let payload = bytes.get(FRAME_HEAD..FRAME_HEAD + frame.length);
        Ok(payload.map(|payload| (frame, payload)))
    }

    /// Returns frames with the given fields instead.
    fn with(&self, mut block: &[u8]) -> Vec<u8> {
        let mut frames = Vec::with_capacity(FRAME_HEAD + self.priority.len() + block.len());
        let mut kind = HEADERS;
        let mut flags = self.first.flags & !(PADDED | END_HEADERS);
        let mut priority = self.priority;
        loop {
            let (part, rest) = block.split_at(block.len().min(PAYLOAD_MAX - priority.len()));
            if rest.is_empty() {
                flags |= END_HEADERS;
            }
            let length = priority.len() + part.len();
            frames.extend_from_slice(&Frame { length, kind, flags, stream: self.first.stream }.bytes());
            frames.extend_from_slice(priority);
            frames.extend_from_slice(part);
            if rest.is_empty() {
                return frames;
            }
            kind = CONTINUATION;
            flags = 0;
            priority = &[];
            block = rest;
        }
    }
}

/// Marks the `:authority` fields in the client's dynamic table, with one bit for each field and the newest in
/// the lowest bit. 128 bits suffice: the table has 4096 bytes, and a field takes more than 32.
#[derive(Debug, Default)]
struct Fields(u128);

impl Fields {
    /// Returns the header block without `:authority`, or `None` if it is malformed.
    fn without_authority(&mut self, mut block: &[u8]) -> Option<Vec<u8>> {
        let mut kept = Vec::with_capacity(block.len());
        while let Some(first) = block.first() {
            // The representation of the field (RFC 7541, section 6), and how many bits of the first byte
            // belong to the index.
            let (kind, bits) = match first {
                0x80.. => (0x80, 7),
                0x40.. => (0x40, 6),
                0x20.. => (0x20, 5),
                _ => (first & 0x10, 4),
            };
            let (index, texts) = integer(block, bits)?;
            let mut rest = texts;
            let is_size = kind == 0x20;
            let is_literal = kind < 0x80 && kind != 0x20;
            let mut is_authority = !is_size && self.is_authority(index);
            if is_literal {
                if index == 0 {
                    rest = behind_text(texts)?;
                    is_authority = NAMES.contains(&&texts[..texts.len() - rest.len()]);
                }
                rest = behind_text(rest)?;
            }
            if !is_authority {
                push_integer(&mut kept, kind, bits, if is_size { index } else { self.renumbered(index) });
                kept.extend_from_slice(&texts[..texts.len() - rest.len()]);
            }
            if kind == 0x40 {
                self.0 = self.0 << 1 | u128::from(is_authority);
            }
            block = rest;
        }
        Some(kept)
    }

    fn is_authority(&self, index: usize) -> bool {
        let is_own = |age: usize| age < 128 && self.0 >> age & 1 == 1;
        index == AUTHORITY || index.checked_sub(NEWEST).is_some_and(is_own)
    }

    /// Converts an index of the client's table to the index in h2's table.
    fn renumbered(&self, index: usize) -> usize {
        match index.checked_sub(NEWEST) {
            Some(age @ 0..128) => index - (self.0 & ((1 << age) - 1)).count_ones() as usize,
            _ => index,
        }
    }
}

/// Reads an integer that begins with the last `bits` bits of the first byte (RFC 7541, section 5.1). Like h2,
/// it accepts at most five bytes.
fn integer(bytes: &[u8], bits: u32) -> Option<(usize, &[u8])> {
    let (first, mut rest) = bytes.split_first()?;
    let most = (1 << bits) - 1;
    let mut value = usize::from(*first) & most;
    if value < most {
        return Some((value, rest));
    }
    for shift in [0, 7, 14, 21] {
        let (byte, behind) = rest.split_first()?;
        rest = behind;
        value += usize::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some((value, rest));
        }
    }
    None
}

/// Appends an integer whose first byte also contains the representation `kind`.
fn push_integer(bytes: &mut Vec<u8>, kind: u8, bits: u32, value: usize) {
    let most = (1 << bits) - 1;
    let low = |value: usize| value.to_le_bytes()[0];
    if value < most {
        return bytes.push(kind | low(value));
    }
    bytes.push(kind | low(most));
    let mut rest = value - most;
    while rest >= 0x80 {
        bytes.push(low(rest) | 0x80);
        rest >>= 7;
    }
    bytes.push(low(rest));
}

/// Returns what follows a string with its length.
fn behind_text(bytes: &[u8]) -> Option<&[u8]> {
    let (length, text) = integer(bytes, 7)?;
    text.get(length..)
}

/// Checks that the result does not depend on how the data is split, except for frames that could not be
/// joined, and that filtering it again changes nothing. The first byte is the size of the pieces.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    let Some((piece, sent)) = bytes.split_first() else { return };
    let sent = [PREFACE, sent].concat();
    let filtered = filter(&sent, usize::MAX);
    assert_eq!(filter(&filtered, usize::MAX), filtered);
    assert_eq!(filter(&filter(&sent, usize::from(*piece).max(1)), usize::MAX), filtered);
}

/// Filters data that arrives in pieces of this size.
#[cfg(any(test, feature = "fuzzing"))]
fn filter(sent: &[u8], piece: usize) -> Vec<u8> {
    let mut filter = Filter::new(true);
    let mut filtered = Vec::new();
    for piece in sent.to_vec().chunks_mut(piece) {
        let kept = filter.receive(piece);
        filtered.extend_from_slice(&piece[..kept]);
        filtered.extend(std::mem::take(&mut filter.filtered));
    }
    filtered
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use http::{HeaderMap, Response};
    use tokio::io::AsyncWriteExt as _;

    use super::super::Guarded;
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Filters consecutive header blocks of one connection.
    fn blocks(blocks: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut fields = Fields::default();
        blocks.iter().map(|block| fields.without_authority(block).unwrap()).collect()
    }

    #[test]
    fn authority_is_removed_in_every_encoding() {
        let huffman = b"\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f";
        let named = [&b"\x40"[..], NAMES[1], b"\x01,"].concat();
        for authority in [
            &b"\x81"[..],
            b"\x41\x00",
            b"\x41\x0b/tmp/socket",
            b"\x01\x03a,b",
            b"\x11\x03a b",
            b"\x41\x01\xff",
            b"\x40\x0a:authority\x07a:1,b:2",
            b"\x00\x0a:authority\x00",
            b"\x10\x0a:authority\x03%2C",
            huffman,
            &named,
        ] {
            let block = [&[0x83][..], authority, &[0x86, 0x44, 1, b'/']].concat();
            assert_eq!(blocks(&[&block]), [b"\x83\x86\x44\x01/"], "{authority:02x?}");
        }
    }

    #[test]
    fn indexes_of_other_fields_are_adjusted() {
        let first = b"\x40\x01a\x011\x41\x02,,\x40\x01b\x012";
        // Index 62 is `b`, 63 the authority and 64 `a`. A later authority may refer to the name at 63.
        let second = b"\xbe\xbf\xc0\x7f\x00\x01;";
        let third = b"\xbe\xbf\xc0\xc1\x0f\x32\x013";
        let left = blocks(&[first, second, third]);
        assert_eq!(left[1..], [&b"\xbe\xbf"[..], b"\xbe\xbf\x0f\x30\x013"]);
    }

    #[test]
    fn header_blocks_are_reassembled_without_padding() {
        let fields = b"\x83\x41\x03a,b\x86\x44\x01/";
        let priority = [0, 0, 0, 3, 16];
        let first = [&[2][..], &priority, &fields[..3], &[0, 0]].concat();
        let data = frame(0, 0, b"\x41\x03a,b");
        let sent = [
            PREFACE.to_vec(),
            frame(HEADERS, PADDED | PRIORITY, &first),
            frame(CONTINUATION, 0, &[]),
            frame(CONTINUATION, END_HEADERS, &fields[3..]),
            data.clone(),
        ];
        let call = frame(HEADERS, PRIORITY | END_HEADERS, &[&priority[..], b"\x83\x86\x44\x01/"].concat());
        for piece in 1..80 {
            assert_eq!(filter(&sent.concat(), piece), [PREFACE, &call, &data].concat());
        }
    }

    #[test]
    fn adjacent_data_frames_of_a_stream_are_joined() {
        let on = |stream: u8, mut frame: Vec<u8>| {
            frame[8] = stream;
            frame
        };
        let call = frame(HEADERS, END_HEADERS, b"\x83");
        let sent = [
            frame(DATA, 0, b"a"),
            frame(DATA, 0, b"bc"),
            on(3, frame(DATA, 0, b"d")),
            on(3, frame(DATA, END_STREAM, b"e")),
            on(3, frame(DATA, 0, b"late")),
            call.clone(),
            frame(DATA, 0, b""),
            frame(DATA, PADDED, b"\x01f\0"),
            frame(DATA, 0, &[b'x'; PAYLOAD_MAX]),
            frame(DATA, 0, b"g"),
        ];
        let left = [
            frame(DATA, 0, b"abc"),
            on(3, frame(DATA, END_STREAM, b"de")),
            on(3, frame(DATA, 0, b"late")),
            call,
            frame(DATA, 0, b""),
            frame(DATA, PADDED, b"\x01f\0"),
            frame(DATA, 0, &[b'x'; PAYLOAD_MAX]),
            frame(DATA, 0, b"g"),
        ];
        let sent = [PREFACE, &sent.concat()].concat();
        assert!(filter(&sent, usize::MAX) == [PREFACE, &left.concat()].concat());
        assert!(filter(&sent, 1) == sent, "single bytes are never joined");
    }

    #[test]
    fn large_header_blocks_are_split_into_frames() {
        let token = [&b"\x00\x01t"[..], b"\x7f\xa1\x9b\x01", &[b'x'; 20_000]].concat();
        let block = [&b"\x41\x03a,b"[..], &token].concat();
        let (one, two) = block.split_at(PAYLOAD_MAX);
        let sent = [PREFACE, &frame(HEADERS, 0, one), &frame(CONTINUATION, END_HEADERS, two)].concat();
        let (one, two) = token.split_at(PAYLOAD_MAX);
        let left = [PREFACE, &frame(HEADERS, 0, one), &frame(CONTINUATION, END_HEADERS, two)].concat();
        assert!(filter(&sent, usize::MAX) == left);
        assert!(filter(&sent, 1000) == left);
    }

    /// The filter parses a header block again with each of its frames, so the time grows with their square.
    #[test]
    fn header_blocks_in_too_many_frames_are_left_to_h2() {
        let sent = |frames: usize| {
            let mut sent = [PREFACE, &frame(HEADERS, 0, b"\x41\x03a,b")].concat();
            (1..frames).for_each(|_| sent.extend(frame(CONTINUATION, 0, b"\x83")));
            sent.extend(frame(CONTINUATION, END_HEADERS, b"\x86"));
            sent
        };
        let most = HEADERS_MAX / PAYLOAD_MAX;
        let block = [vec![0x83; most - 1], vec![0x86]].concat();
        assert_eq!(filter(&sent(most), 1), [PREFACE, &frame(HEADERS, END_HEADERS, &block)].concat());
        assert_eq!(filter(&sent(most + 1), 1), sent(most + 1));
    }

    #[test]
    fn http1_and_malformed_data_pass_unchanged() {
        let request = b"PRINT / HTTP/1.1\r\nhost: a,b\r\n\r\n";
        assert_eq!(filter(request, 1), request);
        let authority = frame(HEADERS, END_HEADERS, b"\x41\x03a,b");
        for malformed in [
            frame(HEADERS, END_HEADERS, b"\x41\x7fa,b"),
            frame(HEADERS, END_HEADERS | PADDED, b"\x04a,b"),
            [frame(HEADERS, 0, b"\x83"), frame(0, 0, b"")].concat(),
            vec![0xff; 20],
        ] {
            let sent = [PREFACE, &malformed, &authority].concat();
            assert_eq!(filter(&sent, usize::MAX), sent);
        }
    }

    /// The HPACK encoder of a client that uses all representations.
    #[derive(Default)]
    struct Client {
        table: VecDeque<(&'static str, String)>,
        random: u64,
    }

    impl Client {
        fn below(&mut self, end: usize) -> usize {
            // Knuth's constants for a linear congruential generator.
            self.random =
                self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(self.random >> 33).unwrap() % end
        }

        fn encode(&mut self, name: &'static str, value: &str, block: &mut Vec<u8>) {
            let known = self.table.iter().position(|field| *field == (name, value.to_owned()));
            if let Some(age) = known {
                return push_integer(block, 0x80, 7, NEWEST + age);
            }
            let (kind, bits) = [(0x40, 6), (0x40, 6), (0, 4), (0x10, 4)][self.below(4)];
            let named = self.table.iter().position(|field| field.0 == name);
            if let Some(age) = named
                && self.below(2) == 0
            {
                push_integer(block, kind, bits, NEWEST + age);
            } else {
                block.push(kind);
                push_integer(block, 0, 7, name.len());
                block.extend_from_slice(name.as_bytes());
            }
            push_integer(block, 0, 7, value.len());
            block.extend_from_slice(value.as_bytes());
            if kind == 0x40 {
                self.table.push_front((name, value.to_owned()));
                while self.table.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>()
                    > 4096
                {
                    self.table.pop_back();
                }
            }
        }
    }

    /// The client's table drops fields all the time; h2's table drops them later.
    #[tokio::test]
    async fn h2_decodes_the_fields_that_the_client_encoded() {
        let (client, server) = tokio::io::duplex(1024 * 1024);
        let (mut answers, mut requests) = tokio::io::split(client);
        tokio::spawn(async move { tokio::io::copy(&mut answers, &mut tokio::io::sink()).await });
        requests.write_all(&[PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat()).await.unwrap();
        let mut server = h2::server::handshake(Guarded::new(server, true, || true)).await.unwrap();
        let mut client = Client::default();
        for number in 0..5000_u32 {
            let path = format!("/{}", client.below(30));
            let authority =
                ["a,b", "", "/tmp/x", "%2C", "#initially=[http://a:1;http://b:2]"][client.below(5)];
            let values = ["te-a", "te-b", "te-c"].map(|name| (name, "v".repeat(client.below(200))));
            let mut block = vec![0x83, 0x86];
            client.encode(":authority", authority, &mut block);
            client.encode(":path", &path, &mut block);
            for (name, value) in &values {
                client.encode(name, value, &mut block);
            }
            let mut call = frame(HEADERS, END_HEADERS | 1, &block);
            call[5..9].copy_from_slice(&(2 * number + 1).to_be_bytes());
            requests.write_all(&call).await.unwrap();
            let (request, mut answer) = server.accept().await.expect("the connection stays open").unwrap();
            assert_eq!((request.uri().path(), request.uri().authority()), (&path[..], None));
            let expected = values.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            assert_eq!(*request.headers(), expected.collect::<HeaderMap>());
            answer.send_response(Response::new(()), true).unwrap();
        }
    }
}
